//! Builds and proposes a log entry with the actor, its authorization and its audit details. This is the only way to
//! propose a command.

use std::time::Duration;

use reeve_domain::audit::Seed;
use reeve_domain::consequence::{Accepted, Consequence};
use reeve_domain::machine::entry::FORMAT;
use reeve_domain::machine::request::Key;
use reeve_domain::{Applied, Command, Entry, Stamp, State, apply};
use tokio::time::Instant;

use crate::node::context::NodeContext;
use crate::policy::{Permit, leader_check};
use reeve_consensus::{Committed, ForwardedProposal, RemovalPermit, Unavailable};

/// The content of a proposal, apart from its authorization.
#[derive(Clone, Debug)]
pub struct Intent {
    command: Command,
    request: Option<Key>,
    reason: String,
    trace_id: String,
    consequences: Vec<Consequence>,
}

impl Intent {
    /// A command without a request key, reason or trace id.
    pub fn new(command: Command) -> Intent {
        Intent {
            command,
            request: None,
            reason: String::new(),
            trace_id: String::new(),
            consequences: Vec::new(),
        }
    }

    /// Makes the proposal idempotent under this key.
    pub fn once(mut self, key: Key) -> Intent {
        self.request = Some(key);
        self
    }

    /// Sets the reason that the caller gave.
    pub fn because(mut self, reason: String) -> Intent {
        self.reason = reason;
        self
    }

    /// Sets the reason from the call's metadata, unless the request already gave a reason.
    pub fn or_because(mut self, reason: &str) -> Intent {
        if self.reason.is_empty() {
            reason.clone_into(&mut self.reason);
        }
        self
    }

    /// Adds what the command would do harm to. A dry run lists these, and a real call must accept them.
    pub fn with_consequences(mut self, found: impl IntoIterator<Item = Consequence>) -> Intent {
        self.consequences.extend(found);
        self
    }

    pub fn consequences(&self) -> &[Consequence] {
        &self.consequences
    }

    pub fn command(&self) -> &Command {
        &self.command
    }

    pub fn key(&self) -> Option<&Key> {
        self.request.as_ref()
    }

    /// Sets the trace id for the audit record.
    pub fn traced(mut self, trace_id: String) -> Intent {
        self.trace_id = trace_id;
        self
    }
}

impl From<Command> for Intent {
    fn from(command: Command) -> Intent {
        Intent::new(command)
    }
}

/// Proposes a command, and returns the state machine's result. A permit covers one proposal.
pub async fn propose(
    node: &NodeContext,
    permit: Permit,
    intent: impl Into<Intent>,
    timeout: Duration,
) -> Result<Committed, Unavailable> {
    say(node, permit, intent.into(), timeout, None).await
}

/// Like `propose`, for a command that removes a node. `removal_permit` is the lock that allows only one removal at a
/// time.
pub async fn propose_with_permit(
    node: &NodeContext,
    permit: Permit,
    intent: Intent,
    timeout: Duration,
    removal_permit: &RemovalPermit,
) -> Result<Committed, Unavailable> {
    say(node, permit, intent, timeout, Some(removal_permit)).await
}

async fn say(
    node: &NodeContext,
    permit: Permit,
    intent: Intent,
    timeout: Duration,
    removal_permit: Option<&RemovalPermit>,
) -> Result<Committed, Unavailable> {
    let deadline = Instant::now() + timeout;
    #[cfg(feature = "mutants")]
    let intent = Intent { command: reeve_consensus::release::rehearsed(intent.command), ..intent };
    if !leader_check::covers(&permit, &intent.command) {
        return Err(Unavailable::Broken("the authorization is for another command".to_owned()));
    }
    let caller = leader_check::pack(&permit)?;
    let published = node.consensus.published();
    let source = permit.caller.as_ref().map(|caller| caller.address);
    let personal =
        source.and_then(|source| node.authority.personal(&published.state, permit.tenant.as_ref(), source));
    let accepted: Accepted = intent.consequences.iter().map(|one| one.kind).collect();
    let mut entry = entry(permit, intent);
    if !accepted.is_empty() {
        let separator = if entry.seed.reason.is_empty() { "" } else { "; " };
        entry.seed.reason += &format!("{separator}accepted {accepted}");
    }
    entry.seed.salt = rand::random();
    entry.seed.personal = personal;
    let begun = Instant::now();
    let (consensus, proposal) = (&node.consensus, ForwardedProposal { entry, caller });
    let answer = match removal_permit {
        Some(removal_permit) => consensus.propose_with_permit(removal_permit, proposal, deadline).await,
        None => consensus.propose(proposal, deadline).await,
    };
    node.metrics.proposed(&answer, begun.elapsed());
    answer
}

/// Applies the command to a copy of `state`, without proposing it. The dry run is refused if another request has
/// already used its request id. The dry run itself does not mark the id as used.
pub fn dry_run(permit: Permit, intent: impl Into<Intent>, state: &State) -> (State, Applied) {
    let mut copy = state.clone();
    let mut entry = entry(permit, intent.into());
    // Use the current time instead of the State's clock, which advances only with writes and can lag. With a lagging
    // clock, a recent time in the command could seem to be in the future.
    entry.stamp = crate::controllers::now(state);
    let applied = apply(&mut copy, &entry);
    (copy, applied)
}

fn entry(permit: Permit, intent: Intent) -> Entry {
    Entry {
        format: FORMAT,
        // The leader sets the timestamp.
        stamp: Stamp(0),
        actor: permit.actor,
        principal_rev: permit.principal_rev,
        policy_rev: permit.policy_rev,
        request: intent.request,
        seed: Seed {
            salt: [0; 16],
            personal: None,
            reason: intent.reason,
            trace_id: intent.trace_id,
            certificate: permit.caller.and_then(|caller| caller.certificate),
            approval: permit.approval,
        },
        command: intent.command,
    }
}
