//! Draws SVG charts of the load on a tenant or a group over the last 24 hours. The charts also mark events, such as
//! failovers and rollouts, that may explain changes in the load.

mod plot;

use std::time::Duration;

use askama::Template;
use reeve_convert::{history as convert, time};
use reeve_domain::Stamp;
use reeve_domain::monitoring::history::{INTERVAL_MS, INTERVALS, Metric, Point, clock};
use reeve_proto::v1::usage_service_client::UsageServiceClient;
use reeve_proto::v1::{self, load_mark::Kind};
use tonic::{Request, Status};

use self::plot::Plot;
use crate::console::format;
use crate::console::markup::{self, Markup, Tone, badge, block, join, message, muted, text};
use crate::console::visit::Visit;

/// How long the page waits for the agents' load samples. The registry caches samples that arrive later, so the page's
/// next refresh can show them.
const TIMEOUT: Duration = Duration::from_secs(2);
const EVENTS_LISTED: usize = 10;

/// The charts section of a tenant's page.
pub async fn of_tenant(visit: &Visit, tenant: &v1::Tenant) -> Markup {
    section(visit, &tenant.id, "").await
}

/// The charts section of a group's page.
pub async fn of_group(visit: &Visit, group: &v1::Group) -> Markup {
    section(visit, "", &group.name).await
}

async fn section(visit: &Visit, tenant: &str, group: &str) -> Markup {
    let body = fetch(visit, tenant, group).await.map(|history| show(visit, &history));
    markup::section(visit.t("Last 24 hours"), muted(visit.t("Times are in UTC")), visit.checked(body))
}

async fn fetch(visit: &Visit, tenant: &str, group: &str) -> Result<v1::GetLoadHistoryResponse, Status> {
    visit.require_leader()?;
    let mut request =
        Request::new(v1::GetLoadHistoryRequest { tenant: tenant.to_owned(), group: group.to_owned() });
    request.set_timeout(TIMEOUT);
    let mut usage = UsageServiceClient::new(visit.channel());
    Ok(usage.get_load_history(request).await?.into_inner())
}

fn show(visit: &Visit, history: &v1::GetLoadHistoryResponse) -> Markup {
    let points = convert::points_from_wire(&history.points, true);
    let start = convert::stamp(history.start_time).unwrap_or_default();
    let unchecked = history.members_not_checked.iter().map(|member| {
        let missing = text(visit.fill("The samples of {} are missing:", &[&member.member]));
        markup::notice(Tone::Warning, join([missing, message(&member.reason)]))
    });
    let mut parts: Vec<Markup> = unchecked.collect();
    if points.is_empty() {
        parts.push(markup::empty(visit.t("No samples were found.")));
    } else {
        let marks: Vec<MarkLine> =
            history.marks.iter().filter_map(|mark| MarkLine::of(mark, start)).collect();
        let charts = Metric::ALL.map(|metric| chart(visit, metric, &points, start, &marks));
        let key = visit.t("Each step is five minutes. The line is the mean, and the shaded area reaches the peak. Size and lag show only the peak. Grey times have no samples.");
        parts.extend([block("charts", join(charts)), markup::empty(key)]);
    }
    if !history.marks.is_empty() {
        parts.push(events(visit, &history.marks));
    }
    join(parts)
}

#[derive(Template)]
#[template(path = "console/chart.html")]
struct Chart<'a> {
    title: String,
    caption: String,
    /// The text that a screen reader announces instead of the chart.
    label: String,
    top: String,
    plot: Plot,
    marks: &'a [MarkLine],
    times: [String; 5],
}

fn chart(visit: &Visit, metric: Metric, points: &[Point], start: Stamp, marks: &[MarkLine]) -> Markup {
    let title = match metric {
        Metric::QueryTime => visit.t("Load"),
        Metric::Transactions => visit.t("Transactions a second"),
        Metric::Connections => visit.t("Connections"),
        Metric::LockWaits => visit.t("Waiting for a lock"),
        Metric::Size => visit.t("Size"),
        Metric::Lag => visit.t("Replication lag"),
    };
    let latest = points.iter().rev().find_map(|point| Some((metric.of(point)?, point.last)));
    let Some(((peak, peak_at), (latest, latest_at))) = metric.peak(points).zip(latest) else {
        let why = match metric {
            Metric::Lag => {
                visit.t("No samples were found. The lag is measured only while a standby that Reeve manages is streaming.")
            }
            _ => visit.t("No samples were found."),
        };
        return block("chart", join([markup::subheading(text(title)), markup::empty(why)]));
    };
    let value = |value: f32| metric.text(value, format::bytes);
    let (series, top) = (metric.series(points, start), plot::top(metric, peak));
    let caption = visit.fill("Peak {} at {}", &[&value(peak), &clock(peak_at)]);
    let details = visit.fill(
        "The line ends at {}, at {}. {} of {} steps have samples.",
        &[
            &value(latest.mean),
            &clock(latest_at),
            &series.iter().flatten().count().to_string(),
            &series.len().to_string(),
        ],
    );
    Markup::of(&Chart {
        label: format!("{title}. {caption}. {details}"),
        title,
        caption,
        top: value(top),
        plot: Plot::of(&series, top),
        marks,
        times: [0, 1, 2, 3, 4].map(|quarter| clock(start.plus_millis(quarter * INTERVALS * INTERVAL_MS / 4))),
    })
}

/// Marks an event on a chart. A vertical line shows when the event began, and a bar along the upper edge shows how
/// long it lasted.
struct MarkLine {
    class: &'static str,
    path: String,
    title: String,
}

impl MarkLine {
    fn of(mark: &v1::LoadMark, start: Stamp) -> Option<MarkLine> {
        let (began, ended) = (convert::stamp(mark.start_time)?, convert::stamp(mark.end_time)?);
        let x = |at: Stamp| (at.millis_since(start) as f64 / INTERVAL_MS as f64).min(INTERVALS as f64);
        Some(MarkLine {
            class: tone(mark.kind()).class(),
            path: format!("M{:.1} 100V0H{:.1}", x(began), x(ended)),
            title: format!("{} {}", clock(began), mark.description),
        })
    }
}

fn tone(kind: Kind) -> Tone {
    match kind {
        Kind::Rollout => Tone::Busy,
        Kind::Failover => Tone::Bad,
        Kind::Switchover | Kind::Restore => Tone::Warning,
        Kind::Move | Kind::Unspecified => Tone::Neutral,
    }
}

/// Lists the newest events in a table. The table also serves as the legend for the events' colours on the charts.
fn events(visit: &Visit, marks: &[v1::LoadMark]) -> Markup {
    let rows = marks.iter().rev().take(EVENTS_LISTED).map(|mark| {
        [
            format::date(convert::stamp(mark.start_time).map(time::timestamp)),
            badge(tone(mark.kind()), visit.word(mark.kind().as_str_name())),
            message(&mark.description),
        ]
    });
    let headings = [visit.t("Time"), visit.t("Mark"), visit.t("What happened")];
    let earlier = match marks.len().saturating_sub(EVENTS_LISTED) {
        0 => String::new(),
        count => visit.fill("Earlier marks that are not listed: {}", &[&count.to_string()]),
    };
    join([markup::table(headings, rows, ""), markup::empty(earlier)])
}

#[cfg(test)]
mod tests {
    use reeve_domain::access::role::Role;
    use reeve_domain::group::usage::Load;

    use super::*;

    #[test]
    fn a_chart_has_a_text_description_and_names_missing_data() {
        let visit = Visit::with_role(Role::Operator, "");
        let noon = Stamp(12 * 3_600_000);
        let mut history = v1::GetLoadHistoryResponse {
            start_time: Some(time::timestamp(Stamp(0))),
            marks: vec![v1::LoadMark {
                kind: Kind::Failover.into(),
                start_time: Some(time::timestamp(noon)),
                end_time: Some(time::timestamp(noon.plus_millis(INTERVAL_MS))),
                description: "</title><script>".to_owned(),
            }],
            members_not_checked: vec![v1::UncheckedMember {
                member: "vn-2".to_owned(),
                reason: "it is silent".to_owned(),
            }],
            ..Default::default()
        };
        let empty = show(&visit, &history).to_string();
        assert!(empty.contains("No samples were found") && !empty.contains("<svg"), "{empty}");

        let mut point = Point::default();
        for connections in [30, 10] {
            let load = Load { connections, ..Load::default() };
            point.add(noon, &load, true, None);
        }
        history.points.push(convert::point(&point));
        let html = show(&visit, &history).to_string();
        for expected in [
            "Connections. Peak 30 at 12:00. The line ends at 20, at 12:00. 1 of 288 steps have samples.",
            r#"class="chart-mark bad" d="M144.0 100V0H145.0""#,
            "The samples of vn-2 are missing",
            "The lag is measured only while",
            "<span>18:00</span>",
        ] {
            assert!(html.contains(expected), "{expected} in {html}");
        }
        assert_eq!(html.matches("<svg").count(), 4, "size and lag were not measured");
        assert!(!html.contains("<script"), "{html}");
    }
}
