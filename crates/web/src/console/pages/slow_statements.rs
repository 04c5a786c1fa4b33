//! The slow statements that a tenant's group has logged.

use std::cmp::Reverse;

use reeve_proto::v1;

use super::activity::{not_checked, statement};
use crate::console::markup::{self, Markup, Tone, badge, join, nothing, text};
use crate::console::visit::Visit;

/// Builds a section of the tenant's page from the responses of the group's members. The section is omitted while the
/// slow statement log is off.
pub(super) fn section(visit: &Visit, members: &[v1::MemberActivity]) -> Markup {
    let logs: Vec<(&v1::MemberActivity, &v1::SlowStatementLog)> =
        members.iter().filter_map(|member| Some((member, member.slow_log.as_ref()?))).collect();
    let Some((_, first)) = logs.first() else {
        return nothing();
    };
    let notices = logs.iter().map(|(member, log)| not_checked(visit, member, &log.not_checked));
    let mut statements: Vec<(&str, &v1::SlowStatement)> = logs
        .iter()
        .flat_map(|&(member, log)| log.statements.iter().map(move |one| (member.member.as_str(), one)))
        .collect();
    statements.sort_by_key(|(_, one)| Reverse(one.start_time.map(|at| (at.seconds, at.nanos))));
    let headings = [visit.t("Started"), visit.t("Ran at least"), visit.t("Member"), visit.t("Statement")];
    let rows: Vec<_> = statements.iter().map(|(member, one)| row(visit, member, one)).collect();
    let table = markup::table(headings, rows, visit.t("No slow statement was logged."));
    markup::section(
        visit.fill("Latest statements over {} ms", &[&visit.count(first.threshold_ms)]),
        nothing(),
        join(notices.chain([table])),
    )
}

fn row(visit: &Visit, member: &str, one: &v1::SlowStatement) -> [Markup; 4] {
    let lock = match one.waited_for_lock {
        true => badge(Tone::Warning, visit.t("waited for a lock")),
        false => nothing(),
    };
    [
        visit.relative(one.start_time),
        join([text(format!("{} ms", visit.count(one.duration_ms))), lock]),
        text(member),
        statement(&one.statement),
    ]
}
