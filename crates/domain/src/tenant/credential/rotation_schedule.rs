//! Plans which credentials are due for rotation, because of their age or after a revocation.

use std::collections::BTreeMap;

use crate::group::liveness::AgentLiveness;
use crate::group::usage::Reports;
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::{Kind, Status as End};
use crate::machine::state::State;
use crate::tenant::counts::TenantCounts;
use crate::tenant::credential::readers;
use crate::tenant::{Status, Tenant};

/// How old a credential may become.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// 0 turns scheduled rotation off.
    pub every_ms: u64,
    /// The most rotations that run at once, including those that were requested by hand.
    pub at_once_max: usize,
}

/// How long to wait before retrying a failed rotation. An immediate retry would usually fail for the same reason.
const AGAIN_MS: u64 = 3_600_000;
/// A saved password counts as unused after this fraction of the rotation interval. That is 4.5 days by default, which is
/// longer than a weekend, and shorter than the time after which the rotation is reported as overdue.
const UNUSED_DIVISOR: u64 = 20;
/// An agent looks at the sessions three times in this period.
const UNUSED_MS_MIN: u64 = 15_000;

/// The active tenants whose credential is older than the schedule allows, oldest first. `tenant_counts` must have been
/// computed from `state`. If `tenant_counts` shows that no credential is overdue, the tenants are not scanned.
pub fn overdue<'a>(
    state: &'a State,
    tenant_counts: &TenantCounts,
    now: Stamp,
    every_ms: u64,
) -> Vec<&'a Tenant> {
    if every_ms == 0 || !tenant_counts.has_credential_aged(now, every_ms) {
        return Vec::new();
    }
    let tenants = state.tenants.values().map(AsRef::as_ref);
    let is_due = |tenant: &&Tenant| {
        tenant.status == Status::Active && now.millis_since(tenant.credential_published()) >= every_ms
    };
    let mut due: Vec<&Tenant> = tenants.filter(is_due).collect();
    due.sort_by_key(|tenant| (tenant.credential_published(), &tenant.id));
    due
}

/// The tenants whose credential should be rotated now. Those whose password a revoked principal may know come first.
/// Only tenants whose agent is reachable are included.
pub fn due(
    state: &State,
    tenant_counts: &TenantCounts,
    liveness: &AgentLiveness,
    reports: &Reports,
    now: Stamp,
    schedule: Schedule,
) -> Vec<TenantId> {
    let exposed = &state.readers.exposed;
    let mut wanted: Vec<&Tenant> = exposed.iter().filter_map(|id| state.tenant(id).ok()).collect();
    wanted.retain(|tenant| tenant.status == Status::Active);
    let overdue = overdue(state, tenant_counts, now, schedule.every_ms).into_iter();
    let unused_ms = (schedule.every_ms / UNUSED_DIVISOR).max(UNUSED_MS_MIN);
    let waits = |tenant: &Tenant| is_saved_and_used(state, reports, tenant, now, unused_ms);
    wanted.extend(overdue.filter(|tenant| !exposed.contains(&tenant.id) && !waits(tenant)));
    if wanted.is_empty() {
        return Vec::new();
    }
    let answers = |id: &TenantId| liveness.answers_for(state, id, now);
    let mut at_work = 0;
    let mut failed: BTreeMap<&TenantId, Stamp> = BTreeMap::new();
    for operation in state.operations.values().filter(|o| o.kind == Kind::Rotate) {
        match operation.ended {
            // A rotation that is stuck, or whose agent is unreachable, does not count towards the limit.
            None => at_work += usize::from(operation.status != End::Stuck && answers(&operation.tenant)),
            Some(ended) if operation.status != End::Done => {
                let last = failed.entry(&operation.tenant).or_default();
                *last = ended.max(*last);
            }
            Some(_) => {}
        }
    }
    let rests = |tenant: &Tenant| {
        let last = failed.get(&tenant.id);
        last.is_some_and(|last| now.millis_since(*last) < AGAIN_MS)
    };
    let free = wanted
        .into_iter()
        .filter(|tenant| tenant.operation.is_none() && tenant.dispute.is_none() && !rests(tenant))
        .filter(|tenant| answers(&tenant.id));
    let capacity = schedule.at_once_max.saturating_sub(at_work);
    free.take(capacity).map(|tenant| tenant.id.clone()).collect()
}

/// Whether a rotation could lock out a program that uses a saved password. Without a report of the tenant's sessions,
/// it could. A password that a revoked principal has read is rotated even so.
fn is_saved_and_used(state: &State, reports: &Reports, tenant: &Tenant, now: Stamp, unused_ms: u64) -> bool {
    if !readers::may_be_saved(state, tenant) || readers::has_revoked_reader(state, &tenant.id) {
        return false;
    }
    let report = state.groups.get(&tenant.placement.group).and_then(|group| reports.of(&group.primary, now));
    let age_s = report.and_then(|report| report.databases.get(&tenant.id)?.unknown_session_age_s);
    let is_new = state.readers.saved.get(&tenant.id).is_some_and(|at| now.millis_since(*at) < unused_ms);
    is_new || age_s.is_none_or(|age_s| age_s.saturating_mul(1_000) < unused_ms)
}
