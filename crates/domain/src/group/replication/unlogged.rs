//! Decides about unlogged tables, whose rows exist only on the primary and are lost when another member replaces it.

use super::{Cause, Observation, Report, Role, Transition};
use crate::cluster::version::RELEASE_0_5;
use crate::consequence::{Consequence, Kind};
use crate::group::Group;
use crate::ids::TenantId;
use crate::machine::state::State;

/// A report names at most this many tenants. The rest count even if they have been deleted.
pub const NAMED_MAX: usize = 100;
/// A consequence names at most this many tenants.
const SHOWN_MAX: usize = 5;
/// An older scan counts as none.
const AGE_MAX_MS: u64 = 60_000;

/// What a member found when it last scanned its data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// How long ago the scan began.
    pub age_ms: u64,
    /// Whether any database has an unlogged table or sequence, even an empty one.
    pub exists: bool,
    /// How many tenants have rows in unlogged tables, or unlogged sequences in use.
    pub tenant_count: u32,
    /// The first of those tenants.
    pub tenants: Vec<TenantId>,
}

fn recent(report: &Report) -> Option<&Scan> {
    report.unlogged.as_ref().filter(|scan| scan.age_ms <= AGE_MAX_MS)
}

/// Whether the primary is known to have no unlogged relation. An empty table counts, because it could get rows before
/// an automatic switchover ends.
pub fn is_absent(group: &Group, seen: &Observation) -> bool {
    exists(group, seen) == Some(false)
}

/// Whether the primary has any unlogged relation. `None` if that is not known.
pub fn exists(group: &Group, seen: &Observation) -> Option<bool> {
    seen.reports.get(&group.primary).and_then(recent).map(|scan| scan.exists)
}

/// The primary's report, if an operator who replaces that primary must decide about its unlogged rows. A primary that is
/// down or unhealthy cannot keep them anyway. Before release 0.5, a node cannot forward the operator's acceptance.
pub fn working_primary<'a>(state: &State, group: &Group, seen: &'a Observation) -> Option<&'a Report> {
    let has_successor =
        state.is_steady(&group.name) && group.members.len() > 1 && !state.is_external(&group.name);
    let report = seen.reports.get(&group.primary)?;
    let is_working = report.role == Role::Primary && !report.is_unhealthy;
    (state.cluster.version >= RELEASE_0_5 && has_successor && is_working).then_some(report)
}

/// The consequence of a switchover, or of a failover that an operator requests.
pub fn consequence(state: &State, group: &Group, seen: &Observation) -> Option<Consequence> {
    let primary = &group.primary;
    let Some(scan) = recent(working_primary(state, group, seen)?) else {
        return Some(Kind::UnloggedRows.because(format!(
            "a new primary starts with empty unlogged tables, and the agent {primary} has not reported whether they \
             have rows"
        )));
    };
    let tenants = tenants_of(state, scan)?;
    Some(Kind::UnloggedRows.because(format!(
        "the unlogged tables or sequences of {tenants} are in use on {primary}; on a new primary, the tables are \
         empty and the sequences start over"
    )))
}

/// Describes what is lost if `transition` replaces a primary whose agent or host was stopped. Nobody can be asked then,
/// and waiting for the primary's return would be an outage of every tenant, of unknown length.
pub fn lost_by_stop(
    state: &State,
    group: &Group,
    seen: &Observation,
    transition: &Transition,
) -> Option<String> {
    let is_stop = matches!(transition, Transition::Elect(election)
        if election.cause == Cause::PrimaryStopped && election.shutdown_lsn.is_some());
    if !is_stop || !state.is_steady(&group.name) || state.cluster.version < RELEASE_0_5 {
        return None;
    }
    // The last scan is from before the shutdown, however long that took.
    let tenants = tenants_of(state, seen.reports.get(&group.primary)?.unlogged.as_ref()?)?;
    Some(format!("the unlogged tables and sequences of {tenants} were reset"))
}

/// Names the tenants that a scan has found. `None` if there are none.
fn tenants_of(state: &State, scan: &Scan) -> Option<String> {
    // A deleted tenant may still have a database that a move left here.
    let existing = scan.tenants.iter().filter_map(|id| state.tenants.get(id));
    let slugs: Vec<&str> = existing.map(|tenant| tenant.slug.as_str()).collect();
    let count = slugs.len() + (scan.tenant_count as usize).saturating_sub(scan.tenants.len());
    let shown = slugs.len().min(SHOWN_MAX);
    let named = slugs[..shown].join(", ");
    let tenants = match count - shown {
        more if shown == 0 => format!("up to {more} tenants"),
        0 => named,
        more => format!("{named} and {more} more"),
    };
    (count > 0).then_some(tenants)
}
