//! Defines what a step must declare, and answers questions about a step from its declaration.

use super::{Goal, Operation, StepAssignee};
use crate::ids::Stamp;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::values::Name;

/// The steps that every agent has, and that no agent announces. This list never changes.
const UNANNOUNCED: [Goal; 14] = [
    Goal::CreateRoles,
    Goal::CreateDatabase,
    Goal::AddHbaRules,
    Goal::Migrate,
    Goal::Seed,
    Goal::Probe,
    Goal::RemoveHbaRules,
    Goal::DropDatabase,
    Goal::DropRoles,
    Goal::ProveAbsence,
    Goal::Audit,
    Goal::UpdateHbaRules,
    Goal::PrepareLogin,
    Goal::RetireLogin,
];

/// What the registry, the agent and the CLI know about a step. No field has a default.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    /// The name in the protocol and in JSON output. It never changes.
    pub name: &'static str,
    /// The name in plain words for tables and the console, at most 18 characters long.
    pub label: &'static str,
    pub undo: Undo,
    /// The time limit of one attempt. A workflow may set another.
    pub timeout_ms: u64,
    pub runner: Runner,
}

/// What happens to a step when its operation is undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undo {
    /// The step may leave something behind, which the agent's code must reverse or clean up.
    Reverse,
    /// The step leaves nothing behind, but may run for long. Its undo only stops the running attempt.
    Stop,
    /// The step is skipped. What it has changed may stay, or is removed by the undo of an earlier step.
    Nothing,
    /// The step is skipped, because its effect is final. An agent refuses an order to undo it.
    Impossible,
    /// The step is skipped on the way back. If it is added to the end of an undo, it runs as it does forwards.
    Repeat,
}

/// What carries out a step.
#[derive(Clone, Copy, Debug)]
pub enum Runner {
    Agent(AgentSpec),
    /// The state machine calls this function as soon as the operation reaches the step.
    Registry(fn(&mut State, Stamp, &mut Operation) -> Result<(), Refusal>),
    /// Like `Registry`, but the operation's workflow makes the change.
    Workflow,
    /// The step stays open in the registry until the leader ends it.
    Wait,
}

/// What an agent needs for a step, and how its executor treats the step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentSpec {
    pub server: Server,
    pub runs_on: RunsOn,
    pub lock: Lock,
    pub login: Login,
    pub files: ChannelFiles,
    pub timeout: Timeout,
    /// Such a step does not count towards the agent's limit of concurrent tenants.
    pub may_run_for_days: bool,
    /// Whether the step's changes must reach the standbys before its result is reported.
    pub waits_for_quorum: bool,
}

/// The servers on which a step can run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    Any,
    /// The step dumps a database, so its group needs `Feature::Backups`.
    Dumpable,
    /// The step needs a WAL archive or the server's files. The agent of an external server does not announce it.
    Own,
}

/// The tenant's login that the agent fetches before a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    NotNeeded,
    /// The step needs the current login. The undo does not.
    Current,
    /// Only the undo needs the current login.
    CurrentInUndo,
    /// The step needs the login that a rotation prepares. The undo does not.
    Next,
}

/// The lock that a step holds while it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lock {
    /// Blocks the tenant's isolation checks, and other steps that need the tenant's lock.
    Tenant,
    /// Blocks only steps of the same operation. For example, a backup does not delay a password rotation.
    Operation,
    /// Locks the shadow database, in which a drift check builds the expected schema. The check needs no lock on the
    /// tenant's database, because it only reads that database.
    Shadow,
}

/// What the order's time limit applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// The limit applies to the whole step. The registry enforces this limit too.
    Total,
    /// The limit applies to the time since the step last made progress. Only the agent enforces this limit, because
    /// its heartbeats show the registry that the step is still running.
    NoProgress,
}

/// Which member of a group may run a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunsOn {
    Primary,
    AnyMember,
}

/// What a step does with the files of its tenant's channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelFiles {
    Unused,
    /// The step reads the files. The undo does not need them.
    Read,
    /// Both the step and its undo read the files.
    ReadBothWays,
    /// The step runs the files in the tenant's database. The undo does not need them.
    Run,
    /// The step runs the files in the tenant's database. The undo reads them.
    RunAndReadInUndo,
}

impl Goal {
    /// Returns `None` for a step of a later release.
    pub fn parse(name: &str) -> Option<Goal> {
        Goal::ALL.into_iter().find(|goal| goal.as_str() == name)
    }

    /// The goal's name in the protocol and in JSON output.
    pub fn as_str(self) -> &'static str {
        self.declaration().name
    }

    /// Returns `None` for a step that the registry runs itself.
    pub fn agent_spec(self) -> Option<AgentSpec> {
        match self.declaration().runner {
            Runner::Agent(spec) => Some(spec),
            Runner::Registry(_) | Runner::Workflow | Runner::Wait => None,
        }
    }

    /// Whether the undo of an operation must send this step's undo to the agent.
    pub fn leaves_something(self) -> bool {
        match self.declaration().undo {
            Undo::Reverse | Undo::Stop => true,
            Undo::Nothing | Undo::Impossible | Undo::Repeat => false,
        }
    }

    /// Whether the registry sends this step only to an agent that has announced its name.
    pub fn must_be_announced(self) -> bool {
        self.agent_spec().is_some() && !UNANNOUNCED.contains(&self)
    }

    pub(super) fn assignee(self, agent: &Name) -> StepAssignee {
        match self.agent_spec() {
            Some(_) => StepAssignee::Agent(agent.clone()),
            None => StepAssignee::Registry,
        }
    }
}

/// The words that the CLI and the console show for a step's name. A step of a later release is shown by its name.
pub fn step_label(name: &str) -> String {
    Goal::parse(name).map_or_else(|| name.replace('_', " "), |goal| goal.declaration().label.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_has_a_name_of_its_own_and_a_short_label() {
        for goal in Goal::ALL {
            assert_eq!(Goal::parse(goal.as_str()), Some(goal));
            assert!(goal.declaration().label.len() <= 18, "{goal:?}");
        }
        assert_eq!(step_label("open_doors"), "allow logins");
        assert_eq!(step_label("a_later_step"), "a later step");
    }
}
