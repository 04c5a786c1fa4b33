//! Decides where a rebalance may take a tenant: where a move may, and only if the tenant loses nothing by it.

use std::collections::{BTreeMap, BTreeSet};

use crate::backup::store;
use crate::group::Group;
use crate::ids::TenantId;
use crate::integrity::guard;
use crate::relocation::online::plan;
use crate::relocation::relocate;
use crate::state::State;
use crate::tenant::{Status, Tenant};
use crate::values::Name;

pub(super) struct Rules<'a> {
    state: &'a State,
    excluded: &'a BTreeSet<TenantId>,
    /// By source and target. The answer is the same for every tenant.
    routes: BTreeMap<(&'a Name, &'a Name), Option<String>>,
}

impl<'a> Rules<'a> {
    pub fn new(state: &'a State, excluded: &'a BTreeSet<TenantId>) -> Rules<'a> {
        Rules {
            state,
            excluded,
            routes: BTreeMap::new(),
        }
    }

    /// The error says why the tenant may not move.
    pub fn check(&mut self, tenant: &Tenant, from: &'a Group, to: &'a Group) -> Result<(), String> {
        if tenant.placement.group != from.name {
            return Err("a move to it has not finished".to_owned());
        }
        let route = self.routes.entry((&from.name, &to.name));
        if let Some(why) = route.or_insert_with(|| route_obstacle(self.state, from, to)) {
            return Err(why.clone());
        }
        if let Some(why) = self.tenant_obstacle(tenant) {
            return Err(format!("tenant {} {why}", tenant.slug));
        }
        store::require(self.state, tenant).map_err(|refusal| refusal.to_string())?;
        relocate::check_target(self.state, tenant, to)
    }

    fn tenant_obstacle(&self, tenant: &Tenant) -> Option<String> {
        Some(match &tenant.operation {
            _ if self.excluded.contains(&tenant.id) => "is excluded".to_owned(),
            _ if tenant.status != Status::Active => format!("is {}", tenant.status.as_str()),
            Some(operation) => format!("is busy with operation {operation}"),
            None if tenant.dispute.is_some() || tenant.unready.is_some() => "is not healthy".to_owned(),
            None if guard::is_damaged(self.state, &tenant.id) => "has a damaged database".to_owned(),
            None => return None,
        })
    }
}

fn route_obstacle(state: &State, from: &Group, to: &Group) -> Option<String> {
    let (source, target) = (&from.name, &to.name);
    let has_standby = |group: &Group| group.servers(state).count() > 1;
    // A move to a newer version cannot be moved back, so it is for an upgrade to make.
    if from.major_version() != to.major_version() {
        return Some(format!(
            "groups {source} and {target} run different major versions of PostgreSQL"
        ));
    }
    if has_standby(from) && !has_standby(to) {
        return Some(format!(
            "group {source} has a standby, and group {target} has none"
        ));
    }
    if from.spans_zones() && !to.spans_zones() {
        return Some(format!("group {source} spans zones, and group {target} does not"));
    }
    let obstacle = plan::obstacles(state, source, target).into_iter().next()?;
    Some(format!("a move would not be online: {obstacle}"))
}
