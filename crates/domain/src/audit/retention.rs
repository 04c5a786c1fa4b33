//! Finds the changes that would delete stored audit records.
//!
//! State does not list the records, so these functions assume that there are some for each day since the cluster was
//! `founded`. Without a checkpoint, no record can expire.

use crate::backup::{DAY_MS, counted, policy};
use crate::consequence::{Consequence, Kind};
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;

/// What a retention of `days` would delete.
pub fn shortened(state: &State, days: u32, founded: Stamp, now: Stamp) -> Option<Consequence> {
    let stored_ms = now.millis_since(founded).min(state.checkpoints.retention_ms());
    older_than(state, days, stored_ms)
}

/// What lifting the tenant's legal hold would delete. A hold also keeps the records of the fleet and of whole servers.
pub fn unheld(state: &State, tenant: &TenantId, founded: Stamp, now: Stamp) -> Option<Consequence> {
    let days = state.checkpoints.settings().retention_days;
    older_than(state, days, now.millis_since(founded)).filter(|_| policy::is_held(state, tenant))
}

fn older_than(state: &State, days: u32, stored_ms: u64) -> Option<Consequence> {
    let lost_days = stored_ms.div_ceil(DAY_MS).saturating_sub(u64::from(days));
    (lost_days > 0 && state.checkpoints.last.is_some()).then(|| {
        let (lost, kept) = (counted(lost_days as usize, "day"), counted(days as usize, "day"));
        Kind::AuditLoss
            .because(format!("up to {lost} of audit records would be deleted, which are older than {kept}"))
    })
}
