//! Starts a new tenant's streams before the tenant's first write.
//!
//! A snapshot lacks the rows that were deleted before it, such as the events of an outbox table. So the step `audit`,
//! which is the last one before the tenant is activated, creates each stream's slot and opens its snapshot. The stream
//! sends that snapshot once the tenant is active.

use super::status::{self, View};
use super::{Stream, handover};
use crate::cluster::version::RELEASE_0_4;
use crate::ids::TenantId;
use crate::machine::operation::{Kind, Operation};
use crate::machine::state::State;
use crate::tenant::Status;
use crate::values::Name;

/// The streams whose first snapshot the operation opens. Empty unless the operation creates its tenant's database.
pub fn candidates<'a>(state: &'a State, operation: &Operation) -> Vec<View<'a>> {
    let Ok(tenant) = state.tenant(&operation.tenant) else {
        return Vec::new();
    };
    if operation.kind != Kind::Onboard || !handover::is_supported_by(state, &tenant.placement.group) {
        return Vec::new();
    }
    let mut views = status::views(state, Some(&tenant.placement.group));
    views.retain(|view| view.stream.tenant == tenant.id && view.sends_once_active(state));
    views
}

/// The streams for which the onboarding of their tenant may have created a slot in `group`.
pub fn starting<'a>(state: &'a State, group: &Name) -> Vec<&'a Stream> {
    let is_starting = |stream: &&Stream| {
        state
            .tenant(&stream.tenant)
            .is_ok_and(|tenant| tenant.status == Status::Provisioning && tenant.placement.group == *group)
    };
    state.cdc.streams.values().filter(is_starting).collect()
}

/// The warning for a stream that takes its snapshot only after the tenant has begun to write.
pub fn warning(stream: &str) -> String {
    format!(
        "change stream {stream} starts with a snapshot, and never sends a row that is deleted before it; write to an \
         outbox table only once `reeve cdc status {stream}` shows streaming"
    )
}

/// The warnings for an operation that activates its tenant. The agent warns about the [`candidates`] itself, if it
/// cannot open their snapshots.
pub(crate) fn activation_warnings(state: &State, operation: &Operation) -> Vec<String> {
    let opened = candidates(state, operation);
    warnings(state, &operation.tenant, |stream| {
        stream.position.is_none() && opened.iter().all(|view| view.stream.id != stream.id)
    })
}

/// A [`warning`] for each of the tenant's streams that `is_late` selects.
pub(crate) fn warnings(state: &State, tenant: &TenantId, is_late: impl Fn(&Stream) -> bool) -> Vec<String> {
    if state.cluster.version < RELEASE_0_4 {
        return Vec::new();
    }
    let late = state.cdc.streams.values().filter(|stream| stream.tenant == *tenant && is_late(stream));
    late.map(|stream| warning(stream.id.as_str())).collect()
}
