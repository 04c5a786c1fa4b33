//! Decides which tenants to migrate or check for drift now, and what a rollout has to wait for.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::group::liveness::AgentLiveness;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::{self, Goal, Kind};
use crate::machine::state::State;
use crate::schema::migration::migrate::is_in_use;
use crate::schema::migration::rollout::{Rollout, Stage};
use crate::tenant::Tenant;
use crate::values::{Name, Slug};

/// The maximum number of drift checks that are open at once in one group.
const CHECKS_PER_GROUP: usize = 2;
const CHECK_EVERY_MS: u64 = 24 * 3_600_000;
/// The maximum number of daily drift checks that are added to the queue in one batch.
const SCHEDULED_MAX: usize = 200;

/// What the controller should do about a running rollout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Migrate(Vec<TenantId>),
    EndWave,
    Wait(Reason),
}

/// Why a rollout cannot start a migration right now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    Migrations,
    Soak { left_ms: u64 },
    Watch { left_ms: u64 },
    ErrorCheck,
    Busy { tenant: Slug, operation: OperationId },
    Unreachable { tenant: Slug, group: Name },
    Disputed { tenant: Slug },
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::Migrations => write!(f, "waiting for the running migrations"),
            Reason::Soak { left_ms } => write!(f, "the next wave starts in {} s", left_ms.div_ceil(1000)),
            Reason::Watch { left_ms } => {
                let left_s = left_ms.div_ceil(1000);
                write!(f, "watching the migrated tenants for errors; {left_s} s left")
            }
            Reason::ErrorCheck => write!(f, "checking the errors of the previous wave"),
            Reason::Busy { tenant, operation } => {
                write!(f, "waiting for operation {operation} of tenant {tenant}")
            }
            Reason::Unreachable { tenant, group } => {
                write!(f, "waiting for the primary of group {group}, which has tenant {tenant}")
            }
            Reason::Disputed { tenant } => {
                write!(f, "waiting for tenant {tenant}, which a registry restore has fenced")
            }
        }
    }
}

/// Decides what a running rollout does next.
pub fn plan(state: &State, rollout: &Rollout, liveness: &AgentLiveness, now: Stamp) -> Decision {
    let mut running: BTreeMap<&Name, u32> = BTreeMap::new();
    let mut waiting = Vec::new();
    for (tenant, wave, stage) in rollout.tenants(state) {
        match stage {
            Stage::Running => *running.entry(&tenant.placement.group).or_default() += 1,
            Stage::Waiting if wave <= rollout.wave => waiting.push(tenant),
            _ => {}
        }
    }
    if running.is_empty() && waiting.is_empty() && !rollout.is_watching() {
        return Decision::EndWave;
    }
    if now < rollout.wave_opens {
        let left_ms = rollout.wave_opens.millis_since(now);
        return Decision::Wait(match rollout.awaits_error_check {
            true => Reason::Watch { left_ms },
            false => Reason::Soak { left_ms },
        });
    }
    if rollout.awaits_error_check {
        return Decision::Wait(Reason::ErrorCheck);
    }
    let is_idle = running.is_empty();
    let free_jobs = rollout.jobs.map(|jobs| jobs.saturating_sub(running.values().sum()));
    let (mut start, mut blocked) = (Vec::new(), None);
    for tenant in waiting {
        let load = running.entry(&tenant.placement.group).or_default();
        if *load >= rollout.per_instance {
            continue;
        }
        match obstacle(state, tenant, liveness, now) {
            None => {
                *load += 1;
                start.push(tenant.id.clone());
            }
            reason => blocked = blocked.or(reason),
        }
    }
    start.truncate(free_jobs.map_or(usize::MAX, |free| free as usize));
    match start.is_empty() {
        true => Decision::Wait(blocked.filter(|_| is_idle).unwrap_or(Reason::Migrations)),
        false => Decision::Migrate(start),
    }
}

fn obstacle(state: &State, tenant: &Tenant, liveness: &AgentLiveness, now: Stamp) -> Option<Reason> {
    let slug = || tenant.slug.clone();
    if let Some(operation) = tenant.operation.clone() {
        return Some(Reason::Busy { tenant: slug(), operation });
    }
    if tenant.dispute.is_some() {
        return Some(Reason::Disputed { tenant: slug() });
    }
    (!liveness.answers_for(state, &tenant.id, now))
        .then(|| Reason::Unreachable { tenant: slug(), group: tenant.placement.group.clone() })
}

/// The queued drift checks to start now.
pub fn drift_checks(state: &State, liveness: &AgentLiveness, now: Stamp) -> Vec<TenantId> {
    let checks = state.open_operations().filter(|open| open.kind == Kind::CheckDrift);
    let checking: BTreeSet<&TenantId> = checks.map(|open| &open.tenant).collect();
    let mut load: BTreeMap<&Name, usize> = BTreeMap::new();
    for tenant in checking.iter().filter_map(|id| state.tenants.get(*id)) {
        *load.entry(&tenant.placement.group).or_default() += 1;
    }
    let mut start = Vec::new();
    for tenant in state.migrations.drift_requests.iter().filter_map(|id| state.tenants.get(id)) {
        let load = load.entry(&tenant.placement.group).or_default();
        let is_changing = || {
            state
                .holder(&tenant.id)
                .is_some_and(|holder| holder.kind == Kind::Migrate || holder.is_online_move())
        };
        if *load < CHECKS_PER_GROUP
            && !checking.contains(&tenant.id)
            && !is_changing()
            && liveness.answers_for(state, &tenant.id, now)
        {
            *load += 1;
            start.push(tenant.id.clone());
        }
    }
    start
}

/// The tenants that have not been checked for a day, and whose agent supports drift checks.
pub fn overdue_drift_checks(state: &State, now: Stamp) -> Vec<TenantId> {
    let is_due = |tenant: &&Tenant| {
        let last = state.migrations.drift(&tenant.id).map_or(tenant.created, |last| last.at);
        let group = || state.groups.get(&tenant.placement.group);
        now.millis_since(last) >= CHECK_EVERY_MS
            && is_in_use(tenant)
            && state.schemas.contains_key(&tenant.schema.channel)
            && !state.migrations.drift_requests.contains(&tenant.id)
            && group().is_some_and(|group| {
                operation::check_supported(state, &group.primary, Goal::CheckDrift).is_ok()
            })
    };
    let due = state.tenants.values().map(AsRef::as_ref).filter(is_due);
    due.take(SCHEDULED_MAX).map(|tenant| tenant.id.clone()).collect()
}
