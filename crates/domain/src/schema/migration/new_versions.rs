//! Withholds a pushed version from new tenants until it has run in the channel's existing tenants.

use std::sync::Arc;

use super::rollout;
use crate::cluster::version::RELEASE_0_5;
use crate::machine::state::State;
use crate::schema::Channel;
use crate::values::Name;

/// Whether new tenants have to wait for the versions that a push adds. `channel` is the channel after the push.
pub(crate) fn are_held_back(state: &State, name: &Name, channel: &Channel) -> bool {
    match channel.options() {
        Some(options) if options.hold_until_rollout => true,
        Some(options) if options.new_tenants_at_once => false,
        _ => state.cluster.version >= RELEASE_0_5 && lowest_version(state, name).is_some(),
    }
}

/// Lets new tenants have the versions that no existing tenant lacks. Call it when a tenant has been migrated outside a
/// rollout, or has been removed. While a rollout is open, its result decides instead.
pub(crate) fn release(state: &mut State, name: &Name) {
    let Some(channel) = state.schemas.get(name).filter(|_| state.cluster.version >= RELEASE_0_5) else {
        return;
    };
    let Some(limit) = channel.new_tenant_limit.filter(|_| rollout::open(state, name).is_none()) else {
        return;
    };
    let reached = match lowest_version(state, name) {
        Some(lowest) => lowest,
        None if are_held_back(state, name, channel) => return,
        None => u32::MAX,
    };
    if let Some(channel) = state.schemas.get_mut(name).filter(|_| reached > limit).map(Arc::make_mut) {
        channel.new_tenant_limit = None;
        channel.hold_back_after(reached);
    }
}

/// The lowest version among the tenants that have a schema, and are neither pinned nor copies.
fn lowest_version(state: &State, name: &Name) -> Option<u32> {
    let tenants = state.tenants.values().filter(|tenant| !state.migrations.leaves_out(&tenant.id));
    let schemas = tenants.map(|tenant| &tenant.schema);
    let following =
        schemas.filter(|schema| schema.channel == *name && schema.target == 0 && schema.applied > 0);
    following.map(|schema| schema.applied).min()
}
