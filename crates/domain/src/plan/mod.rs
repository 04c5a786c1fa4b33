//! Planners for the leader's controllers: pure functions of State, agent heartbeats and time.

pub mod alerts;
pub mod cluster_version;
pub mod operations;
pub mod queue;
pub mod rotation;

use std::collections::BTreeMap;

use crate::ids::{Stamp, TenantId};
use crate::state::State;
use crate::values::Name;

/// The leader's soft memory of heartbeats. Never in the log; gone with the leader.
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
    /// When its isolation audit last came to the end of a round.
    pub audited: Option<Stamp>,
}

impl AgentLiveness {
    /// Whether an agent was heard lately.
    pub fn hears(&self, agent: &Name, now: Stamp) -> bool {
        let sighting = self.agents.get(agent);
        sighting.is_some_and(|s| now.millis_since(s.seen) <= AGENT_SILENT_MS)
    }

    /// Whether the agent was heard lately that a tenant's orders go to.
    pub fn answers_for(&self, state: &State, tenant: &TenantId, now: Stamp) -> bool {
        let tenant = state.tenants.get(tenant);
        let group = tenant.and_then(|tenant| state.groups.get(&tenant.placement.group));
        group.is_some_and(|group| state.has_primary(&group.name) && self.hears(&group.primary, now))
    }
}

/// Silence after which an agent is said to be silent.
pub const AGENT_SILENT_MS: u64 = 5_000;
