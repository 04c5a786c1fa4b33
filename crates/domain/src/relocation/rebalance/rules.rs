//! Decides to which groups a rebalance may move a tenant. The move must be allowed, and must not leave the tenant
//! worse off, for example without a standby.

use std::collections::BTreeMap;

use super::Request;
use crate::backup::store;
use crate::group::Group;
use crate::group::integrity::guard;
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::{self, CANCELLED, Goal, Kind, Operation, PREEMPTED};
use crate::machine::state::State;
use crate::relocation::online::plan;
use crate::relocation::{consequences, move_tenant, server_settings};
use crate::stream::cdc::handover;
use crate::tenant::{Status, Tenant};
use crate::values::Name;

/// After a tenant's move has failed, rebalances skip that tenant for this long.
const FAILURE_HOURS: u64 = 24;
const STAYING_MAX: usize = 100;

pub(super) struct Rules<'a> {
    state: &'a State,
    request: &'a Request,
    failed_moves: BTreeMap<&'a TenantId, &'a Operation>,
    /// The tenants that must stay, by slug, with the reason. This is copied to the plan.
    pub staying: BTreeMap<String, String>,
    /// Caches the obstacle, if any, for each pair of source and target. Such an obstacle is the same for every tenant.
    routes: BTreeMap<(&'a Name, &'a Name), Option<String>>,
}

impl<'a> Rules<'a> {
    pub fn new(state: &'a State, request: &'a Request, now: Stamp) -> Rules<'a> {
        Rules {
            state,
            request,
            failed_moves: failed_moves(state, now),
            staying: BTreeMap::new(),
            routes: BTreeMap::new(),
        }
    }

    /// Checks that a tenant may move. The error explains why not.
    pub fn check(&mut self, tenant: &Tenant, from: &'a Group, to: &'a Group) -> Result<(), String> {
        if tenant.placement.group != from.name {
            return Err(format!("a move to group {} has not finished", from.name));
        }
        let route = self.routes.entry((&from.name, &to.name));
        if let Some(why) = route.or_insert_with(|| route_obstacle(self.state, from, to)) {
            return Err(why.clone());
        }
        if let Some(why) = self.tenant_obstacle(tenant) {
            return Err(format!("tenant {} {why}", tenant.slug));
        }
        if let Some(why) = self.trouble(tenant) {
            if self.staying.len() < STAYING_MAX {
                self.staying.insert(tenant.slug.to_string(), why);
            }
            return Err(format!("tenant {} is left out", tenant.slug));
        }
        store::require(self.state, tenant).map_err(|refusal| refusal.to_string())?;
        move_tenant::check_target(self.state, tenant, to)?;
        server_settings::changes(self.state, tenant, from, to).map_or(Ok(()), Err)
    }

    fn tenant_obstacle(&self, tenant: &Tenant) -> Option<String> {
        Some(match &tenant.operation {
            _ if self.request.excluded.contains(&tenant.id) => "is left out".to_owned(),
            _ if tenant.status != Status::Active => format!("is {}", tenant.status.as_str()),
            Some(operation) => format!("is busy with operation {operation}"),
            None if tenant.dispute.is_some() || tenant.unready.is_some() => "is not healthy".to_owned(),
            None if self.state.is_unsealed(tenant) => "is adopted and not sealed".to_owned(),
            None if guard::is_damaged(self.state, &tenant.id) => "has a damaged database".to_owned(),
            None if handover::pause_obstacle(self.state, tenant).is_some() => {
                "has a paused change stream".to_owned()
            }
            None => return None,
        })
    }

    /// A problem that an operator should investigate before the tenant moves.
    fn trouble(&self, tenant: &Tenant) -> Option<String> {
        if let Some(why) = self.request.unhealthy.get(&tenant.id) {
            return Some(format!("its health is bad: {why}"));
        }
        let Operation { id, reason, .. } = self.failed_moves.get(&tenant.id)?;
        Some(format!(
            "its last move failed with {reason} within {FAILURE_HOURS} hours; see `reeve op get {id}`, and try again with \
             `reeve tenant move`"
        ))
    }
}

/// Each tenant's last move, if it failed recently. A move that failed at `plan_move` does not count, because the next
/// move repeats that step and so detects whether the cause is still there.
fn failed_moves(state: &State, now: Stamp) -> BTreeMap<&TenantId, &Operation> {
    let ended = state.ended.iter();
    let recent = ended.filter(|(at, _)| now.millis_since(*at) < FAILURE_HOURS * 3_600_000);
    let mut last = BTreeMap::new();
    for ended in recent.filter_map(|(_, id)| state.operations.get(id)) {
        let has_begun = ended.step(Goal::CreateRoles).is_some_and(|step| step.attempt > 0);
        if ended.kind == Kind::Move && has_begun {
            last.insert(&ended.tenant, &**ended);
        }
    }
    last.retain(|_, ended| {
        ended.status != operation::Status::Done && ![CANCELLED, PREEMPTED].contains(&ended.reason.as_str())
    });
    last
}

fn route_obstacle(state: &State, from: &Group, to: &Group) -> Option<String> {
    let (source, target) = (&from.name, &to.name);
    let has_standby = |group: &Group| group.servers(state).count() > 1;
    // No operator has chosen this target, so the move must have no consequence that needs a choice.
    if let Some(consequence) = consequences::between(state, from, to).into_iter().next() {
        return Some(consequence.description);
    }
    if let Some(why) = server_settings::unknown(state, from, to) {
        return Some(why);
    }
    if has_standby(from) && !has_standby(to) {
        return Some(format!("group {source} has a standby, and group {target} has none"));
    }
    if from.spans_zones() && !to.spans_zones() {
        return Some(format!("group {source} spans zones, and group {target} does not"));
    }
    let obstacle = plan::obstacles(state, source, target).into_iter().next()?;
    Some(format!("a move would not be online: {obstacle}"))
}
