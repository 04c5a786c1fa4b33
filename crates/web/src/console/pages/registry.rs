//! The registry's nodes and its leader.

use reeve_proto::v1;
use reeve_proto::v1::node::Role;
use tonic::Status;

use crate::console::format;
use crate::console::markup::{self, Markup, Tone, badge, code, join, muted, nothing, text};
use crate::console::page::Page;
use crate::console::visit::Visit;

pub(super) async fn page(visit: &Visit) -> Result<Page, Status> {
    let cluster = visit.cluster.as_ref().ok_or_else(|| {
        Status::unavailable(visit.t("This node returned no information about its cluster."))
    })?;
    let own = cluster.freshness.map_or(0, |freshness| freshness.node_id);
    let leader = match cluster.leader_id {
        id if id > 0 && visit.has_quorum => visit.fill("Node {}", &[&id.to_string()]),
        _ => visit.t("none"),
    };
    let figures = markup::figures(vec![
        (visit.t("Leader"), text(leader)),
        (visit.t("Term"), text(visit.count(cluster.term))),
        (visit.t("Revision"), text(visit.count(cluster.freshness.map_or(0, |freshness| freshness.revision)))),
        (visit.t("Cluster version"), text(cluster.cluster_version.to_string())),
    ]);
    let headings =
        [visit.t("Node"), visit.t("Role"), visit.t("Address"), visit.t("Last answered the leader")];
    let nodes = markup::table(headings, cluster.nodes.iter().map(|node| node_row(visit, node, own)), "");
    let body = vec![
        markup::block("summary", figures),
        markup::section(visit.t("Nodes"), nothing(), nodes),
        markup::section(
            visit.t("This node"),
            nothing(),
            own_status(visit, &cluster.vitals.clone().unwrap_or_default()),
        ),
    ];
    Ok(Page::live(visit.t("Registry"), body))
}

fn node_row(visit: &Visit, node: &v1::Node, own: u64) -> [Markup; 4] {
    let role = match node.role() {
        _ if !visit.has_quorum => badge(Tone::Neutral, visit.t("not checked")),
        Role::Leader => badge(Tone::Busy, visit.t("leader")),
        role => badge(Tone::Neutral, visit.word(role.as_str_name())),
    };
    let answered = match node.last_heard {
        _ if node.role() == Role::Leader => nothing(),
        Some(age) if age.seconds >= 5 => badge(Tone::Bad, visit.fill("{} ago", &[&visit.duration(age)])),
        Some(age) => text(visit.fill("{} ago", &[&visit.duration(age)])),
        None => muted(visit.t("shown only by the leader")),
    };
    let this_node = if node.id == own { muted(visit.t("serves this page")) } else { nothing() };
    let name = markup::strong(visit.fill("Node {}", &[&node.id.to_string()]));
    [join([name, this_node]), role, code(&node.api_address), answered]
}

fn own_status(visit: &Visit, vitals: &v1::Vitals) -> Markup {
    let problems = [
        (vitals.disk_full, visit.t("Its disk is full.")),
        (vitals.disk_slow, visit.t("Its disk is slow.")),
        (!vitals.archive_whole, visit.t("Its archive is not complete.")),
        (!vitals.audit_chains_whole, visit.t("It found a broken audit chain.")),
        (
            vitals.backup_store_needed,
            visit.t("None of the backup stores is allowed to hold the registry's backups."),
        ),
        (vitals.registry_backups.iter().any(|one| one.overdue), visit.t("The registry's backup is overdue.")),
    ];
    let notices = problems
        .into_iter()
        .filter_map(|(is_so, problem)| is_so.then(|| markup::notice(Tone::Bad, text(problem))));
    let failure = vitals.backup_trouble.iter().map(|trouble| {
        markup::notice(Tone::Bad, text(visit.fill("It cannot back up the registry: {}", &[&trouble.what])))
    });
    let is_unknown =
        vitals.backup_time_unknown || vitals.registry_backups.first().is_some_and(|one| !one.listed);
    let backup = match vitals.backup_time {
        Some(time) => visit.relative(Some(time)),
        None if is_unknown => muted(visit.t("unknown")),
        None => muted(visit.t("never")),
    };
    let facts = markup::facts(vec![
        (visit.t("Version"), text(&vitals.program_version)),
        (visit.t("Data disk"), text(visit.fill("{} free", &[&format::bytes(vitals.disk_free_bytes)]))),
        (visit.t("Last scheduled backup"), backup),
    ]);
    join(notices.chain(failure).chain([facts]))
}
