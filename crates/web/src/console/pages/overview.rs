//! The overview: what needs attention, most urgent first.

use std::cmp::Reverse;

use reeve_domain::policy::Action;
use reeve_proto::v1;
use reeve_proto::v1::alert::Severity;
use reeve_proto::v1::alert_service_client::AlertServiceClient;
use reeve_proto::v1::backup_service_client::BackupServiceClient;
use reeve_proto::v1::operation::State;
use tonic::Status;

use super::{groups, operations};
use crate::console::format::path;
use crate::console::markup::{
    self, Markup, Tone, badge, join, lines, link, message, muted, nothing, table, text,
};
use crate::console::page::Page;
use crate::console::visit::{Visit, local, read};

/// The most rows of one section.
const ROWS_MAX: usize = 20;

/// A section's rows, and how many things it found.
struct Findings {
    count: usize,
    /// There are more than `count`.
    has_more: bool,
    body: Markup,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Status> {
    let sees_alerts = visit.may(Action::ReadAlert) && visit.sees_fleet();
    let alerts = if sees_alerts {
        open_alerts(visit).await
    } else {
        Ok(Vec::new())
    };
    let mut sections = Vec::new();
    if sees_alerts {
        let found = alerts
            .as_deref()
            .map(|alerts| alert_rows(visit, alerts))
            .map_err(Status::clone);
        let is_critical = alerts
            .iter()
            .flatten()
            .any(|alert| alert.severity() == Severity::Critical);
        let tone = if is_critical { Tone::Bad } else { Tone::Warning };
        sections.push((visit.t("Open alerts"), tone, found));
    }
    if visit.may(Action::ReadGroup) {
        let found = groups_at_risk(visit, alerts.as_deref().unwrap_or_default()).await;
        sections.push((visit.t("Groups at risk"), Tone::Bad, found));
    }
    if visit.may(Action::ReadTenant) {
        sections.push((
            visit.t("Overdue backups"),
            Tone::Warning,
            overdue_backups(visit).await,
        ));
    }
    if visit.may(Action::ReadOperation) {
        sections.push((
            visit.t("Running operations"),
            Tone::Busy,
            open_operations(visit).await,
        ));
    }
    Ok(Page {
        subtitle: match visit.cluster.as_ref().filter(|_| visit.sees_fleet()) {
            Some(cluster) => muted(visit.fill("Tenants: {}", &[&visit.count(cluster.tenants)])),
            None => nothing(),
        },
        refresh_ms: 5_000,
        ..Page::live(visit.t("Overview"), arrange(visit, sections))
    })
}

/// A figure for each section, and then the sections. Those that found nothing come last.
fn arrange(visit: &Visit, sections: Vec<(String, Tone, Result<Findings, Status>)>) -> Vec<Markup> {
    if sections.is_empty() {
        return vec![markup::empty(
            visit.t("Your role allows none of the console's pages."),
        )];
    }
    let (mut figures, mut first, mut last) = (Vec::new(), Vec::new(), Vec::new());
    for (title, tone, found) in sections {
        let figure = match &found {
            Ok(Findings { count: 0, .. }) => badge(Tone::Good, "0"),
            Ok(found) => badge(
                tone,
                format!("{}{}", found.count, if found.has_more { "+" } else { "" }),
            ),
            Err(_) => badge(Tone::Neutral, "?"),
        };
        figures.push((title.clone(), figure));
        match found {
            Ok(Findings { count: 0, body, .. }) => last.push(markup::half_section(title, nothing(), body)),
            found => first.push(markup::section(
                title,
                nothing(),
                visit.checked(found.map(|found| found.body)),
            )),
        }
    }
    [
        vec![markup::block("summary", markup::figures(figures))],
        first,
        last,
    ]
    .concat()
}

/// Critical ones first, then the newest.
async fn open_alerts(visit: &Visit) -> Result<Vec<v1::Alert>, Status> {
    let mut client = AlertServiceClient::new(visit.channel());
    let (mut alerts, mut page_token) = (Vec::new(), String::new());
    loop {
        let request = v1::ListAlertsRequest {
            page_size: 1000,
            page_token,
            read: local(),
            ..Default::default()
        };
        let page = client.list_alerts(read(request)).await?.into_inner();
        alerts.extend(page.alerts);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            alerts.sort_by_key(|alert| Reverse((alert.severity, alert.raise_time.map(|time| time.seconds))));
            return Ok(alerts);
        }
    }
}

fn alert_rows(visit: &Visit, alerts: &[v1::Alert]) -> Findings {
    let row = |alert: &v1::Alert| {
        let tone = if alert.severity() == Severity::Critical {
            Tone::Bad
        } else {
            Tone::Warning
        };
        let handler = alert
            .acknowledgement
            .as_ref()
            .map(|acknowledged| visit.name(&acknowledged.principal));
        let handler = handler
            .map(|name| visit.fill("Acknowledged by {}", &[&name]))
            .unwrap_or_default();
        [
            badge(tone, visit.word(alert.severity().as_str_name())),
            lines([markup::strong(&alert.kind), muted(&alert.subject)]),
            lines([
                message(&alert.summary),
                markup::block("muted", message(&alert.detail)),
                muted(handler),
            ]),
            visit.relative(alert.raise_time),
        ]
    };
    let headings = [
        visit.t("Severity"),
        visit.t("Alert"),
        visit.t("Details"),
        visit.t("Raised"),
    ];
    let rows = table(
        headings,
        alerts.iter().take(ROWS_MAX).map(row),
        visit.t("No alert is open."),
    );
    Findings {
        count: alerts.len(),
        has_more: false,
        body: join([rows, rest(visit, alerts.len() > ROWS_MAX, "reeve alert ls")]),
    }
}

fn rest(visit: &Visit, has_more: bool, command: &str) -> Markup {
    match has_more {
        true => markup::empty(visit.fill("There are more. {} lists all.", &[command])),
        false => nothing(),
    }
}

async fn groups_at_risk(visit: &Visit, alerts: &[v1::Alert]) -> Result<Findings, Status> {
    // Only the leader knows when an agent last reported.
    visit.require_leader()?;
    let mut rows = Vec::new();
    for group in groups::list_all(visit).await? {
        let risks = groups::risks(visit, &group, alerts);
        if !risks.is_empty() {
            rows.push([
                link(path(&["groups", &group.name]), &group.name),
                text(&group.region),
                text(visit.count(group.databases)),
                lines(risks.iter().map(text)),
            ]);
        }
    }
    let count = rows.len();
    let headings = [
        visit.t("Group"),
        visit.t("Region"),
        visit.t("Tenants"),
        visit.t("Risk"),
    ];
    let rows = table(
        headings,
        rows.into_iter().take(ROWS_MAX),
        visit.t("No group is at risk."),
    );
    Ok(Findings {
        count,
        has_more: false,
        body: join([rows, rest(visit, count > ROWS_MAX, "reeve group ls")]),
    })
}

async fn overdue_backups(visit: &Visit) -> Result<Findings, Status> {
    let request = v1::ListSummariesRequest {
        page_size: ROWS_MAX as u32,
        read: local(),
        overdue_only: true,
        ..Default::default()
    };
    let page = BackupServiceClient::new(visit.channel())
        .list_summaries(read(request))
        .await?
        .into_inner();
    let row = |summary: &v1::BackupSummary| {
        let latest = summary.latest.as_ref();
        [
            link(path(&["tenants", &summary.slug]), &summary.slug),
            latest.map_or_else(
                || text(visit.t("never")),
                |backup| visit.relative(backup.data_time),
            ),
            message(&summary.backup_error),
        ]
    };
    let headings = [visit.t("Tenant"), visit.t("Last backup"), visit.t("Error")];
    let rows = table(
        headings,
        page.summaries.iter().map(row),
        visit.t("No backup is overdue."),
    );
    let has_more = !page.next_page_token.is_empty();
    Ok(Findings {
        count: page.summaries.len(),
        has_more,
        body: join([rows, rest(visit, has_more, "reeve backup ls")]),
    })
}

async fn open_operations(visit: &Visit) -> Result<Findings, Status> {
    let (mut open, mut has_more) = (Vec::new(), false);
    for state in [State::Stuck, State::Undoing, State::Running, State::Queued] {
        let page = operations::list(visit, "", state, ROWS_MAX as u32, "").await?;
        has_more |= !page.next_page_token.is_empty();
        open.extend(page.operations);
    }
    let count = open.len();
    open.truncate(ROWS_MAX);
    let rows = operations::rows(visit, &open, visit.t("No operation is running."));
    Ok(Findings {
        count,
        has_more,
        body: join([rows, rest(visit, has_more || count > ROWS_MAX, "reeve op ls")]),
    })
}

#[cfg(test)]
mod tests {
    use reeve_domain::policy::Role;

    use super::*;

    #[test]
    fn sections_with_findings_or_errors_come_before_empty_ones() {
        let visit = Visit::with_role(Role::Auditor, "");
        let alert = v1::Alert {
            severity: Severity::Critical.into(),
            acknowledgement: Some(v1::Acknowledgement::default()),
            ..Default::default()
        };
        let mut alerts = vec![v1::Alert::default(); ROWS_MAX];
        alerts.insert(0, alert);
        let sections = vec![
            ("quiet".to_owned(), Tone::Bad, Ok(alert_rows(&visit, &[]))),
            (
                "failed".to_owned(),
                Tone::Bad,
                Err(Status::unavailable("no answer")),
            ),
            ("busy".to_owned(), Tone::Bad, Ok(alert_rows(&visit, &alerts))),
        ];
        let shown: Vec<String> = arrange(&visit, sections).iter().map(Markup::to_string).collect();
        assert!(
            shown[0].contains(">21<") && shown[0].contains(">?<"),
            "{}",
            shown[0]
        );
        assert!(shown[1].contains("not checked") && shown[1].contains("no answer"));
        assert!(shown[2].contains("Acknowledged by") && shown[2].contains("reeve alert ls lists all"));
        assert!(shown[3].contains("No alert is open."));
        assert!(
            arrange(&visit, Vec::new())[0]
                .to_string()
                .contains("none of the console")
        );
    }
}
