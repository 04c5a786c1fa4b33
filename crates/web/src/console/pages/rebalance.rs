//! The rebalance page. It proposes tenant moves that would even out size and load across the groups.

use reeve_domain::access::role::Action;
use reeve_proto::v1;
use reeve_proto::v1::usage_service_client::UsageServiceClient;
use tonic::Status;

use super::groups;
use crate::console::form::{self, Field};
use crate::console::format::{self, path, with_query};
use crate::console::markup::{
    self, Emphasis, Markup, Tone, join, lines, link, message, muted, nothing, text,
};
use crate::console::page::Page;
use crate::console::visit::{Visit, read};

/// The button that links to this page. It appears on the list of groups.
pub(super) fn button(visit: &Visit) -> Markup {
    match visit.may(Action::ReadTenant) && visit.sees_fleet() {
        true => markup::button(Emphasis::Plain, "/rebalance", visit.t("Rebalance")),
        false => nothing(),
    }
}

/// The page does not refresh itself, because a plan is expensive for the leader to compute. Also, the plan should not
/// change while the user is reading it.
pub(super) async fn page(visit: &Visit) -> Result<Page, Status> {
    visit.require_leader()?;
    let region = visit.field("region");
    let request = v1::GetRebalancePlanRequest {
        region: region.to_owned(),
        tolerance_percent: number(visit, "tolerance")?,
        min_size_gap_bytes: u64::from(number(visit, "min_size_gap_mib")?) << 20,
        ..Default::default()
    };
    let plan = UsageServiceClient::new(visit.channel()).get_rebalance_plan(read(request)).await?.into_inner();
    let mut choices = groups::region_choices(visit).await?;
    choices.insert(0, (String::new(), visit.t("All")));
    let filters = [
        Field::select("region", visit.t("Region"), region, choices),
        Field::text("tolerance", visit.t("Tolerance in %"), visit.field("tolerance")),
        Field::text(
            "min_size_gap_mib",
            visit.t("Minimum difference in MiB"),
            visit.field("min_size_gap_mib"),
        ),
    ];
    let mut body = vec![form::filters("/rebalance", &filters, &visit.t("Show"))];
    if !plan.staying.is_empty() {
        let staying = plan.staying.iter().map(|it| format!("{} stays: {}", it.slug, it.why));
        let staying: Vec<String> = staying.collect();
        body.push(markup::notice(Tone::Warning, lines(staying.iter().map(message))));
    }
    if !plan.uneven.is_empty() {
        let title = markup::strong(visit.t("Still uneven"));
        let sentences = lines([title, lines(plan.uneven.iter().map(message))]);
        body.push(markup::notice(Tone::Warning, sentences));
    }
    body.push(markup::section(visit.t("Proposed moves"), nothing(), moves(visit, &plan)));
    body.push(markup::section(visit.t("Groups before and after"), nothing(), balances(visit, &plan)));
    let tolerance = visit.fill(
        "Groups that differ by at most {} % or {} count as balanced.",
        &[&plan.tolerance_percent.to_string(), &format::bytes(plan.min_size_gap_bytes)],
    );
    Ok(Page {
        title: visit.t("Rebalance"),
        parent: link("/groups", visit.t("Groups")),
        subtitle: text(tolerance),
        body,
        ..Page::default()
    })
}

/// Parses a numeric field. An empty field gives 0, which selects the default.
fn number(visit: &Visit, field: &str) -> Result<u32, Status> {
    match visit.field(field).trim_end_matches(['%', ' ']) {
        "" => Ok(0),
        typed => typed.parse().ok().filter(|number| *number > 0).ok_or_else(|| {
            Status::invalid_argument(visit.fill("{} is not a whole number above 0.", &[typed]))
        }),
    }
}

fn moves(visit: &Visit, plan: &v1::GetRebalancePlanResponse) -> Markup {
    let rows = plan.moves.iter().map(|step| {
        let route = format!("{} → {}", step.from_group, step.to_group);
        let form = with_query(
            &path(&["tenants", &step.slug, "move"]),
            &[("to", &step.to_group), ("mode", "online")],
        );
        let action = match visit.may(Action::ChangeTenant) {
            true => link(form, visit.fill("Move {}", &[&step.slug])),
            false => nothing(),
        };
        let unbroken = |figure: String| text(figure.replace(' ', "\u{a0}"));
        [
            link(path(&["tenants", &step.slug]), &step.slug),
            lines([text(route), muted(&step.reason), action]),
            unbroken(format::bytes(step.size_bytes)),
            unbroken(percent(step.query_seconds_per_second)),
        ]
    });
    let headings = [visit.t("Tenant"), visit.t("Group"), visit.t("Size"), visit.t("Load")];
    let table = markup::table(headings, rows, visit.t("No move is proposed."));
    if plan.moves.is_empty() {
        return table;
    }
    let mut command = vec!["reeve".to_owned(), "rebalance".to_owned()];
    for (field, flag, unit) in [
        ("region", "--region", ""),
        ("tolerance", "--tolerance", ""),
        ("min_size_gap_mib", "--min-size-gap", "MB"),
    ] {
        if !visit.field(field).is_empty() {
            command.extend([flag.to_owned(), format!("{}{unit}", visit.field(field))]);
        }
    }
    let limited = match plan.limited {
        true => markup::paragraph(visit.t("More moves would help. Come back when these are done.")),
        false => nothing(),
    };
    let how = visit.t("The console did not check whether each database can move online. This command checks that, and runs the moves one at a time:");
    join([table, limited, markup::paragraph(how), markup::command(&command)])
}

fn balances(visit: &Visit, plan: &v1::GetRebalancePlanResponse) -> Markup {
    let rows = plan.groups.iter().map(|group| {
        let change =
            |show: fn(v1::RebalanceTotals) -> String| match (group.before.map(show), group.after.map(show)) {
                (Some(before), Some(after)) if before != after => text(format!("{before} → {after}")),
                (Some(before), _) => text(before),
                (None, _) => muted(visit.t("left out")),
            };
        let window = group.load_window.map(|window| match group.load_settled {
            true => muted(visit.fill("mean over {}", &[&visit.duration(window)])),
            false => muted(visit.t("not measured long enough to justify a move")),
        });
        [
            lines([link(path(&["groups", &group.group]), &group.group), message(&group.left_out)]),
            change(|totals| totals.tenants.to_string()),
            change(|totals| format::bytes(totals.size_bytes)),
            match group.disk_bytes {
                Some(bytes) => text(format::bytes(bytes)),
                None => muted(visit.t("not checked")),
            },
            lines([change(|totals| percent(totals.query_seconds_per_second)), window.unwrap_or_default()]),
        ]
    });
    let headings = [visit.t("Group"), visit.t("Tenants"), visit.t("Size"), visit.t("Disk"), visit.t("Load")];
    markup::table(headings, rows, visit.t("No group was found."))
}

fn percent(query_seconds_per_second: f64) -> String {
    format!("{:.0} %", query_seconds_per_second * 100.0)
}
