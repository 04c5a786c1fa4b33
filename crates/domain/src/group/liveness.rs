//! The agents' last heartbeats, which the leader keeps in memory and passes to the planners.

use std::collections::BTreeMap;

use crate::group::Group;
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::{Operation, Progress, StepAssignee};
use crate::machine::state::State;
use crate::values::Name;

/// Agents' last heartbeats. They are kept only in the leader's memory, so a new leader starts without any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AgentLiveness {
    pub agents: BTreeMap<Name, HeartbeatSample>,
}

/// One agent's last heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatSample {
    pub seen: Stamp,
    pub lag_bytes: u64,
    pub connections: u32,
    /// When the agent last completed a round of isolation checks.
    pub audited: Option<Stamp>,
    /// The progress of the agent's long-running steps.
    pub progress: Vec<Progress>,
}

impl AgentLiveness {
    /// Whether an agent has sent a heartbeat recently.
    pub fn has_recent_heartbeat(&self, agent: &Name, now: Stamp) -> bool {
        let heartbeat = self.agents.get(agent);
        heartbeat.is_some_and(|s| now.millis_since(s.seen) <= AGENT_SILENT_MS)
    }

    /// Whether the agent that runs a tenant's steps has sent a heartbeat recently.
    pub fn answers_for(&self, state: &State, tenant: &TenantId, now: Stamp) -> bool {
        let tenant = state.tenants.get(tenant);
        let group = tenant.and_then(|tenant| state.groups.get(&tenant.placement.group));
        group.is_some_and(|group| self.has_live_primary(state, group, now))
    }

    /// Whether a group has a primary whose agent has sent a heartbeat lately.
    pub fn has_live_primary(&self, state: &State, group: &Group, now: Stamp) -> bool {
        state.has_primary(&group.name) && self.has_recent_heartbeat(&group.primary, now)
    }

    /// The last reported progress of an operation's current attempt.
    pub fn progress_of(&self, operation: &Operation) -> Option<&Progress> {
        let StepAssignee::Agent(agent) = &operation.open_step()?.0.addressee else {
            return None;
        };
        self.agents.get(agent)?.progress.iter().find(|p| p.is_of(operation))
    }
}

/// How long an agent may go without a heartbeat before it counts as silent.
pub const AGENT_SILENT_MS: u64 = 5_000;
