//! Finds the agents that a dry run must ask about tenants' profiles, and describes their answers.

use std::collections::{BTreeMap, BTreeSet};

use crate::backup::restore::{Purpose, Source};
use crate::cluster::version::RELEASE_0_5;
use crate::consequence::{Consequence, Kind, some_names};
use crate::ids::TenantId;
use crate::machine::operation::{Operation, Task};
use crate::machine::state::State;
use crate::relocation::evacuation::{Evacuation, Plan};
use crate::relocation::server_settings::keeps_profiles;
use crate::values::Name;

/// Tenants whose live databases are on one group, and whose profiles another group, or the same, must take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    pub tenants: Vec<TenantId>,
    pub from: Name,
    pub to: Name,
    /// The new databases replace the tenants' databases where they are.
    pub is_in_place: bool,
}

/// The route of a move, a copy or a restore. Empty if there is no live database to ask about, or nothing to lose.
pub fn of_operation(state: &State, operation: &Operation) -> Vec<Route> {
    let route = || {
        let tenant = state.tenant(&operation.tenant).ok()?;
        let here = &tenant.placement.group;
        let (original, to, is_in_place) = match operation.task.as_deref()? {
            Task::Move(task) => (tenant, &task.to, false),
            Task::Restore(restore) => match (&restore.purpose, &restore.source) {
                (_, Source::Kept(_)) => return None,
                (Purpose::NewTenant(Some(original)), _) => (state.tenant(original).ok()?, here, false),
                // Any other database has only what Reeve has been able to give it.
                (Purpose::Replace, _) if state.adoption_of(tenant).is_some() => (tenant, here, true),
                _ => return None,
            },
            _ => return None,
        };
        let from = original.placement.group.clone();
        Some(Route { tenants: vec![original.id.clone()], from, to: to.clone(), is_in_place })
    };
    route().into_iter().filter(|route| can_ask(state, route)).collect()
}

/// The routes of a drain or an upgrade, from its preview.
pub fn of_evacuation(state: &State, group: &Name, preview: &Evacuation) -> Vec<Route> {
    if matches!(preview.plan, Plan::Recover(_)) {
        return Vec::new();
    }
    let mut by_target: BTreeMap<&Name, Vec<TenantId>> = BTreeMap::new();
    for entry in &preview.tenants {
        if let Some(to) = &entry.to {
            by_target.entry(to).or_default().push(entry.tenant.clone());
        }
    }
    let routes = by_target.into_iter().map(|(to, tenants)| Route {
        tenants,
        from: group.clone(),
        to: to.clone(),
        is_in_place: false,
    });
    routes.filter(|route| can_ask(state, route)).collect()
}

/// `relocation::server_settings` covers older agents.
fn can_ask(state: &State, route: &Route) -> bool {
    state.cluster.version >= RELEASE_0_5
        && [&route.from, &route.to].into_iter().all(|name| state.groups.get(name).is_some_and(keeps_profiles))
}

/// `found` has the obstacles by tenant id, and lacks the tenants that were not checked.
pub fn consequences(
    state: &State,
    route: &Route,
    found: &BTreeMap<String, BTreeSet<String>>,
) -> Vec<Consequence> {
    let (mut affected, mut unchecked) = (BTreeMap::<&String, Vec<&str>>::new(), Vec::new());
    for tenant in route.tenants.iter().filter_map(|id| state.tenants.get(id)) {
        let Some(obstacles) = found.get(tenant.id.as_str()) else {
            unchecked.push(tenant.slug.as_str());
            continue;
        };
        for obstacle in obstacles {
            affected.entry(obstacle).or_default().push(tenant.slug.as_str());
        }
    }
    let to = &route.to;
    let mut all: Vec<Consequence> = affected
        .into_iter()
        .map(|(why, slugs)| {
            Kind::OtherSettings.because(format!("{}: on group {to}, {why}", some_names(slugs)))
        })
        .collect();
    if !unchecked.is_empty() {
        all.push(Kind::OtherSettings.perhaps(format!(
            "{}: the agents did not say in time whether group {to} can take the locale and the settings; the load \
             checks that",
            some_names(unchecked)
        )));
    }
    all
}
