//! Adds a warning to a stream's status for each standby that could not continue the stream after a failover. The
//! warnings are based on the standbys' last reports.

use reeve_domain::group::external::features::{self, Feature};
use reeve_domain::group::replication::Role;
use reeve_domain::stream::cdc::readiness;
use reeve_domain::stream::cdc::status::{Phase, Status, View};
use reeve_domain::values::Name;

use crate::api::context::HandlerContext;

pub(super) fn amend<'a>(ctx: &HandlerContext, view: &View<'_>, mut status: Status<'a>) -> Status<'a> {
    // A stream that is waiting for PostgreSQL to restart needs no warning, because the standbys will restart too.
    if view.group.members.len() == 1 || !view.is_ordered() || status.phase == Phase::AwaitingRestart {
        return status;
    }
    if features::lacks(&ctx.state(), &view.group.name, Feature::Failover) {
        return status;
    }
    let leader = ctx.node.replication.view(view.group).unwrap_or_default();
    let synced_slots = |name: &Name| {
        let is_standby = leader.seen.reports.get(name)?.role == Role::Standby;
        let details = leader.details.get(name).filter(|_| is_standby)?;
        Some(&details.synced_slots)
    };
    for warning in readiness::warnings(view.group, view.stream, synced_slots) {
        let separator = if status.detail.is_empty() { "" } else { "; " };
        status.detail += &format!("{separator}{warning}");
    }
    status
}
