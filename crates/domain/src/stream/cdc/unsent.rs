//! Finds the change streams that would lose unsent changes if their tenant were deleted.

use super::report::Observations;
use super::status::{self, Hold, Phase, View};
use crate::consequence::{Consequence, Kind, some_names};
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;

/// A running stream with less lag than this keeps up with its tenant.
const LAG_SECONDS: u64 = 10;

/// The consequence of deleting a tenant whose streams are not known to keep up. Only the leader has `observations`.
pub fn of_deletion(
    state: &State,
    tenant: &TenantId,
    observations: &Observations,
    now: Stamp,
) -> Option<Consequence> {
    let tenant = state.tenants.get(tenant)?;
    let views = status::views(state, Some(&tenant.placement.group));
    let own = views.iter().filter(|view| view.stream.tenant == tenant.id && view.stream.accepted);
    let behind: Vec<String> = own.filter_map(|view| why_behind(view, observations, now)).collect();
    (!behind.is_empty()).then(|| {
        let streams = some_names(behind);
        Kind::DataLoss
            .because(format!("the unsent changes of {} never reach their sink: {streams}", tenant.slug))
    })
}

fn why_behind(view: &View<'_>, observations: &Observations, now: Stamp) -> Option<String> {
    let is_paused_by_user = view.stream.paused || view.definition.paused;
    // A stopped stream has lost its changes already, and a suspended tenant makes no new ones.
    let has_slot_and_writes = match view.hold {
        None => true,
        Some(Hold::Paused(_)) => is_paused_by_user,
        Some(Hold::NoDatabase | Hold::Stopped(_)) => false,
    };
    if !has_slot_and_writes {
        return None;
    }
    let (id, status) = (&view.stream.id, view.status(observations, now));
    let lag = status.observed.map_or(0, |seen| seen.lag_seconds);
    match status.phase {
        Phase::Streaming => (lag >= LAG_SECONDS).then(|| format!("stream {id} is {lag} s behind")),
        phase => Some(format!("stream {id} is {}", phase.as_str())),
    }
}
