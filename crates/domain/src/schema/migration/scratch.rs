//! Scratch tenants, which exist only during a trial or the build of a template. Chooses their group, and removes those
//! of a lost group.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::cluster::version::RELEASE_0_4;
use crate::group::{self, Group};
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::{self, Operation};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::tenant::{self, Create};
use crate::values::Name;

pub(crate) fn is_scratch(state: &State, id: &TenantId) -> bool {
    state.holder(id).is_some_and(Operation::is_on_scratch_tenant)
}

/// Removes the scratch tenants of a lost group, whose operations cannot do that any more.
pub(crate) fn remove_lost(state: &mut State, at: Stamp, group: &Name) {
    let placed = state.placed.get(group).into_iter().flatten();
    let lost: Vec<TenantId> = placed.filter(|id| is_scratch(state, id)).cloned().collect();
    for id in lost {
        operation::abandon(state, at, "its group was lost", |operation| operation.tenant == id);
        state.remove_tenant(&id, at);
    }
}

/// Reserves a scratch tenant for `channel`. If `create` lists regions, the first one is the tenant's home.
pub(super) fn reserve(state: &mut State, at: Stamp, create: Create, channel: &Name) -> Result<(), Refusal> {
    if let Some(group) = preferred_group(state, &create, channel) {
        let (order, group) = (at_home(state, &create, &group.region), group.name.clone());
        return tenant::reserve_on(state, at, order, group);
    }
    let order = at_home(state, &create, &home_region(state, &create, channel)?);
    tenant::reserve(state, at, order, None)
}

/// The group that is most likely to have what the channel's files need. Returns `None` if no group can take the
/// tenant, and before cluster version 12.
fn preferred_group<'a>(state: &'a State, create: &Create, channel: &Name) -> Option<&'a Group> {
    if state.cluster.version < RELEASE_0_4 {
        return None;
    }
    let tenants = state.tenants.values().filter(|tenant| tenant.schema.channel == *channel);
    let hosts: BTreeSet<&Name> = tenants.map(|tenant| &tenant.placement.group).collect();
    let used_regions: BTreeSet<&Name> =
        hosts.iter().filter_map(|host| state.groups.get(*host)).map(|host| &host.region).collect();
    // The registry does not read the files, so it does not know which extensions they need.
    let preference = |group: &Group| {
        let software = group.primary_member().and_then(|primary| primary.facts.software.as_ref());
        (
            !hosts.contains(&group.name),
            state.is_shared(&group.name),
            !used_regions.contains(&group.region),
            Reverse(software.map_or(0, |software| software.extensions.len())),
        )
    };
    let homes =
        state.regions.keys().filter(|region| create.regions.first().is_none_or(|home| home == *region));
    let best_of_each = homes.filter_map(|home| {
        group::place_preferring(state, home, &at_home(state, create, home), preference).ok()
    });
    best_of_each.min_by_key(|group| preference(group))
}

/// Chooses a home region with free capacity. Regions that already have tenants of the channel are preferred.
fn home_region(state: &State, create: &Create, channel: &Name) -> Result<Name, Refusal> {
    let anywhere = Create { regions: state.regions.keys().cloned().collect(), ..create.clone() };
    let all = &anywhere.regions;
    let is_used = |region: &&Name| {
        let mut tenants = state.tenants.values();
        tenants.any(|t| t.schema.channel == *channel && t.regions.first() == Some(*region))
    };
    let mut candidates = all.iter().filter(is_used).chain(all);
    let fitting = candidates.find(|region| group::place(state, region, &anywhere).is_ok());
    let home = create.regions.first().or(fitting).or(all.first());
    home.cloned().ok_or_else(|| Refusal::field("region", "there is none yet; add a database host"))
}

/// The order with this home region. All other regions are allowed too, because the chosen group may have a standby in
/// any region.
fn at_home(state: &State, create: &Create, home: &Name) -> Create {
    let others = state.regions.keys().filter(|region| *region != home);
    Create { regions: std::iter::once(home).chain(others).cloned().collect(), ..create.clone() }
}
