//! Decides which steps to dispatch and which attempts have timed out, and explains why an operation is waiting.

use crate::group::liveness::{AGENT_SILENT_MS, AgentLiveness};
use crate::ids::{Epoch, OperationId, Stamp};
use crate::machine::operation::{
    DesiredChange, Direction, ExhaustedLimit, Goal, Operation, Status, StepAssignee, Timeout, Wait,
    has_lost_its_standby, plan_queue,
};
use crate::machine::state::State;
use crate::relocation::leftovers;
use crate::relocation::online::supervise;
use crate::tenant::credential::{self, is_drained, is_leaked};
use crate::values::Name;

const CLIENTS_NAMED_MAX: usize = 3;

/// An order for an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepOrder {
    pub operation: OperationId,
    pub step: u32,
    pub attempt: u32,
    pub direction: Direction,
    pub goal: Goal,
    pub group: Name,
    pub epoch: Epoch,
    pub timeout_ms: u64,
    pub not_before: Stamp,
    /// The change to make to the tenant. The `Tenant` in `State` does not show this change yet.
    pub wanted: Option<DesiredChange>,
    /// The tenant's password has leaked, so the rotation does not wait for clients.
    pub leaked: bool,
    /// Change the HBA rules even if that disconnects every session.
    pub ends_all: bool,
}

/// What the leader should do about one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationDecision {
    /// Nothing needs to be done, because the open step is assigned to an agent that is alive.
    InProgress { agent: Name },
    /// The operation must wait, for this reason.
    Wait(Reason),
    /// Report that the attempt has timed out.
    Timeout(Timeout),
}

/// Why an operation waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The agent sends no heartbeats.
    AgentSilent {
        agent: Name,
        silent_ms: Option<u64>,
    },
    /// The operation's group is changing its primary.
    NoPrimary(Name),
    /// The acting agent cannot use its group's external server.
    ServerUnusable {
        group: Name,
        problem: String,
    },
    /// The next attempt is due later.
    Pause {
        until: Stamp,
    },
    /// The operation is stuck, and needs an operator.
    Person,
    Approval(String),
    Acknowledged {
        behind: usize,
        /// The first few clients that still hold the old password. Each is identified by its principal and its process.
        named: Vec<String>,
    },
    /// Another operation holds the tenant.
    Tenant {
        holder: OperationId,
    },
    /// A concurrency limit is reached.
    LimitReached(ExhaustedLimit),
}

/// Each text completes the phrase "the operation is waiting for ...".
impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Reason::AgentSilent { agent, silent_ms: Some(ms) } => {
                write!(f, "agent {agent}, no heartbeat for {:.1} s", *ms as f64 / 1000.0)
            }
            Reason::AgentSilent { agent, silent_ms: None } => write!(f, "agent {agent}, no heartbeat yet"),
            Reason::NoPrimary(group) => write!(f, "group {group}, which is changing its primary"),
            Reason::ServerUnusable { group, problem } if problem.is_empty() => {
                write!(f, "the external server of group {group}")
            }
            Reason::ServerUnusable { group, problem } => {
                write!(f, "the external server of group {group}: {problem}")
            }
            Reason::Pause { .. } => write!(f, "its next attempt"),
            Reason::Person => write!(f, "an operator"),
            Reason::Approval(of) => write!(f, "approval: {of}"),
            Reason::Acknowledged { behind: 0, .. } => {
                write!(f, "the grace period: it is not known which clients hold the old credential")
            }
            Reason::Tenant { holder } => write!(f, "the queue: {holder} is running on its tenant"),
            Reason::LimitReached(ExhaustedLimit::Server(server)) => {
                write!(f, "the queue: server {server} is at its limit of running operations")
            }
            Reason::LimitReached(ExhaustedLimit::Region(region)) => {
                write!(f, "the queue: region {region} is at its limit of running operations")
            }
            Reason::LimitReached(ExhaustedLimit::Database(user)) => {
                write!(f, "operation {user}, which is using the tenant's database")
            }
            Reason::Acknowledged { behind, named } => {
                write!(f, "clients that hold the old password: {}", named.join(", "))?;
                match behind - named.len() {
                    0 => Ok(()),
                    more => write!(f, " and {more} more; see `reeve secret age --clients`"),
                }
            }
        }
    }
}

/// The orders that are open for one agent, at most one for each operation.
pub fn orders_for(state: &State, agent: &Name) -> Vec<StepOrder> {
    state.begun_operations().filter_map(|operation| order(state, operation, agent)).collect()
}

fn order(state: &State, operation: &Operation, agent: &Name) -> Option<StepOrder> {
    let (step, direction) = operation.open_step()?;
    if step.addressee != StepAssignee::Agent(agent.clone()) {
        return None;
    }
    let group = operation.group(state).ok()?;
    if !state.is_steady(&group.name) {
        return None;
    }
    let not_before = match operation.wait {
        Some(Wait::Until(stamp)) => stamp,
        Some(_) => return None,
        None => Stamp(0),
    };
    Some(StepOrder {
        operation: operation.id.clone(),
        step: operation.cursor as u32,
        attempt: step.attempt,
        direction,
        goal: step.goal,
        group: group.name.clone(),
        epoch: group.epoch,
        timeout_ms: step.timeout_ms,
        not_before,
        // An undo does not need `wanted`. It restores the old values, which are still in the `Tenant`.
        wanted: operation.wanted.clone().filter(|_| direction == Direction::Forward),
        leaked: is_leaked(operation),
        ends_all: operation.ends_all,
    })
}

/// Decides what to do about one operation.
pub fn decide_next(
    state: &State,
    operation: &Operation,
    liveness: &AgentLiveness,
    now: Stamp,
) -> Option<OperationDecision> {
    if operation.status == Status::Stuck {
        return Some(OperationDecision::Wait(Reason::Person));
    }
    if operation.status == Status::Queued {
        return plan_queue::reason(state, operation).map(OperationDecision::Wait);
    }
    let (step, direction) = operation.open_step()?;
    let started = step.started.unwrap_or(now);
    let overdue = || {
        Some(OperationDecision::Timeout(Timeout {
            operation: operation.id.clone(),
            step: operation.cursor as u32,
            attempt: step.attempt,
            direction,
        }))
    };
    if supervise::is_overdue(state, operation, liveness, now)
        || leftovers::lost_target(state, operation, now).is_some()
    {
        return overdue();
    }
    if step.goal == Goal::DrainClients {
        if is_drained(state, operation) || now.millis_since(started) >= step.timeout_ms {
            return overdue();
        }
        let version = state.tenants.get(&operation.tenant).map_or(0, |t| t.credential.version);
        let behind = || credential::behind(state, &operation.tenant, version);
        return Some(OperationDecision::Wait(Reason::Acknowledged {
            behind: behind().count(),
            named: behind().take(CLIENTS_NAMED_MAX).map(ToString::to_string).collect(),
        }));
    }
    match &operation.wait {
        Some(Wait::Until(until)) if now < *until => {
            return Some(OperationDecision::Wait(Reason::Pause { until: *until }));
        }
        Some(Wait::Approval(of)) => return Some(OperationDecision::Wait(Reason::Approval(of.clone()))),
        Some(Wait::Until(_) | Wait::Acknowledged(_)) | None => {}
    }
    let StepAssignee::Agent(agent) = &step.addressee else {
        return None;
    };
    let group = operation.group(state).ok();
    if let Some(group) = group.filter(|group| !state.is_steady(&group.name)) {
        match state.external_server(group) {
            None => return Some(OperationDecision::Wait(Reason::NoPrimary(group.name.clone()))),
            // If the agent sends no heartbeats, its last report about the server may be stale. Fall through, and
            // report the silent agent instead.
            Some(_) if !liveness.has_recent_heartbeat(agent, now) => {}
            Some(server) => {
                return Some(OperationDecision::Wait(Reason::ServerUnusable {
                    group: group.name.clone(),
                    problem: server.problem.clone(),
                }));
            }
        }
    }
    if has_lost_its_standby(state, operation) {
        return overdue();
    }
    let silent_ms = liveness.agents.get(agent).map(|s| now.millis_since(s.seen));
    if silent_ms.is_none_or(|ms| ms > AGENT_SILENT_MS) {
        // An attempt does not time out while its agent is unreachable. It stays open until the agent is back.
        return Some(OperationDecision::Wait(Reason::AgentSilent { agent: agent.clone(), silent_ms }));
    }
    // If an attempt reports progress, the agent enforces the timeout itself.
    if now.millis_since(started) > step.timeout_ms && liveness.progress_of(operation).is_none() {
        return overdue();
    }
    Some(OperationDecision::InProgress { agent: agent.clone() })
}

/// The timeouts that the leader should propose now.
pub fn plan(state: &State, liveness: &AgentLiveness, now: Stamp) -> Vec<Timeout> {
    let verdicts = state.begun_operations().filter_map(|o| decide_next(state, o, liveness, now));
    verdicts
        .filter_map(|verdict| match verdict {
            OperationDecision::Timeout(timeout) => Some(timeout),
            OperationDecision::InProgress { .. } | OperationDecision::Wait(_) => None,
        })
        .collect()
}
