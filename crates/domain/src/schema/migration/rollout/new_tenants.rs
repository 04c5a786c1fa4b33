//! Withholds a failed rollout's versions from new tenants, until a rollout of those versions succeeds.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Rollout, Status};
use crate::cluster::version::RELEASE_0_3;
use crate::machine::state::State;
use crate::schema::code_migrations;
use crate::schema::migration::migrate::is_in_use;
use crate::tenant::Tenant;

/// If the rollout's status has changed, updates the highest version that new tenants may get. Call this function
/// before storing the rollout, because it detects the change by comparing with the stored status.
pub(super) fn follow(state: &mut State, rollout: &Rollout) {
    let before = state.migrations.rollouts.get(&rollout.id).map(|known| known.status);
    if before == Some(rollout.status)
        || state.cluster.version < RELEASE_0_3
        || code_migrations::is_exec(state, &rollout.channel)
    {
        return;
    }
    let Some(mut channel) = state.schemas.get(&rollout.channel).cloned() else {
        return;
    };
    match rollout.status {
        Status::Halted | Status::Aborted | Status::RolledBack => {
            let had = |tenant: &Tenant| {
                rollout.members.get(&tenant.id).map_or(tenant.schema.applied, |one| one.from)
            };
            if let Some(from) = most_common(state, rollout, had).filter(|from| *from < rollout.to) {
                Arc::make_mut(&mut channel).hold_back_after(from);
            }
        }
        Status::Done if channel.new_tenant_limit.is_some_and(|limit| limit < rollout.to) => {
            // Lift the limit only if the rollout's version is now the most common one. A rollout that reached few
            // tenants does not show that the version is safe.
            let reached = most_common(state, rollout, |tenant| tenant.schema.applied.min(rollout.to));
            if reached.is_none_or(|reached| reached == rollout.to) {
                let channel = Arc::make_mut(&mut channel);
                channel.new_tenant_limit = None;
                channel.hold_back_after(rollout.to);
            }
        }
        Status::Done | Status::Running | Status::Paused => {}
    }
    state.schemas.insert(rollout.channel.clone(), channel);
}

/// The most common version among the channel's unpinned tenants. A tie normally goes to the earlier version. It goes
/// to the later version if the rollout covered all tenants and is done.
fn most_common(state: &State, rollout: &Rollout, version: impl Fn(&Tenant) -> u32) -> Option<u32> {
    let mut counts: BTreeMap<u32, usize> = BTreeMap::new();
    for tenant in state.tenants.values().filter(|tenant| !state.migrations.leaves_out(&tenant.id)) {
        if tenant.schema.channel == rollout.channel && tenant.schema.target == 0 && is_in_use(tenant) {
            *counts.entry(version(tenant)).or_default() += 1;
        }
    }
    let most = counts.values().max()?;
    let mut tied = counts.iter().filter(|(_, count)| *count == most).map(|(version, _)| *version);
    match rollout.status == Status::Done && rollout.selection.is_everything() {
        true => tied.next_back(),
        false => tied.next(),
    }
}
