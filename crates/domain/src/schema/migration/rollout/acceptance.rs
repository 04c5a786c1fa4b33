//! Records for which tenants a rollout may drop values.

use std::sync::Arc;

use super::{Rollout, Stage};
use crate::ids::RolloutId;
use crate::machine::state::State;
use crate::schema::Channel;
use crate::schema::migration::migrate::is_in_use;
use crate::tenant::Tenant;
use crate::values::Name;

impl Rollout {
    /// Whether the rollout may drop this tenant's values.
    pub fn accepts_data_loss(&self, tenant: &Tenant) -> bool {
        self.data_loss_accepted_from.is_some_and(|lowest| tenant.schema.applied >= lowest)
    }
}

/// Accepts the losses of the files that the rollout has to run now. A tenant that joins later at a lower version, for
/// example after a restore, runs other files too, and needs an acceptance of its own.
pub(in crate::schema::migration) fn accept(state: &mut State, id: &RolloutId) {
    let Some(rollout) = state.migrations.rollouts.get(id) else {
        return;
    };
    let waiting =
        rollout.tenants(state).filter(|(tenant, _, stage)| *stage == Stage::Waiting && is_in_use(tenant));
    let lowest =
        waiting.map(|(tenant, ..)| tenant.schema.applied).chain(rollout.data_loss_accepted_from).min();
    let lowest = if rollout.is_rolling_back { Some(0) } else { lowest };
    set(state, id, lowest);
}

/// Withdraws the open rollout's acceptance if a push has changed a file that the rollout runs.
pub(crate) fn files_pushed(state: &mut State, name: &Name, before: &Channel) {
    let (Some(open), Some(after)) = (super::open(state, name), state.schemas.get(name)) else {
        return;
    };
    let mut due = before.versions.iter().zip(&after.versions).take(open.to as usize);
    let has_changed = due.any(|(old, new)| old.file != new.file) || before.repeatables != after.repeatables;
    if has_changed && !open.is_rolling_back {
        let id = open.id.clone();
        set(state, &id, None);
    }
}

fn set(state: &mut State, id: &RolloutId, lowest: Option<u32>) {
    if let Some(rollout) = state.migrations.rollouts.get_mut(id) {
        Arc::make_mut(rollout).data_loss_accepted_from = lowest;
    }
}
