//! Why a command was refused. A refusal is the same on every node and changes nothing.
//!
//! A queued operation that cannot start stores its refusal's message in State, so released messages must not change.
//! `stored_text` rewords them for display, and `reeve_proto::error` adds what to do next.

use serde::{Deserialize, Serialize};

use crate::cluster::version::Versions;
use crate::ids::{FindingId, OperationId, RolloutId, TenantId};
use crate::values::{Claim, Name};

/// Why a command was turned away.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(deny_unknown_fields)]
pub enum Refusal {
    /// The same request id came with another request.
    #[error("request_id was used for another request; take a new one")]
    RequestIdReused,
    /// The table of remembered requests is full for this caller, or in all.
    #[error("too many request ids are stored; retry later")]
    TooManyRequestsRemembered,
    /// A field that cannot be.
    #[error("{field}: {why}")]
    BadField {
        /// Which one.
        field: String,
        /// What is wrong and what would be right.
        why: String,
    },
    /// No such tenant.
    #[error("no tenant {0}")]
    TenantNotFound(String),
    /// It exists and is in another state.
    #[error("tenant {tenant} is {state}; {next}")]
    WrongState {
        /// Which tenant, or what else.
        tenant: String,
        /// What it is now.
        state: String,
        /// What to do.
        next: String,
    },
    /// Another tenant holds the claim.
    #[error("{0} is taken by another tenant; choose another one")]
    ClaimTaken(Claim),
    /// No such region.
    #[error("no region {0}; `reeve group ls` shows the regions")]
    RegionUnknown(Name),
    /// Nowhere to put it.
    #[error("no group in region {region} has room for a {class} tenant; add an agent there")]
    NoCapacity {
        /// Where it was to go.
        region: Name,
        /// shared or dedicated.
        class: String,
    },
    /// No such group.
    #[error("no group {0}")]
    GroupNotFound(String),
    /// No such operation.
    #[error("no operation {0}")]
    OperationNotFound(String),
    /// No such alert.
    #[error("no alert {0}; `reeve alert ls --all` shows those that are known")]
    AlertNotFound(String),
    /// Another operation holds the tenant.
    #[error("operation {operation} holds tenant {tenant}; wait for it or cancel it")]
    OperationInProgress {
        /// Who is held.
        tenant: TenantId,
        /// By what.
        operation: OperationId,
    },
    /// It is over.
    #[error("operation {0} has ended")]
    OperationEnded(OperationId),
    /// Changed since it was read.
    #[error("it changed since you read it (etag is {0} now); read it again")]
    EtagMismatch(String),
    /// The typed name is not the tenant's.
    #[error("confirm must repeat the slug {0}")]
    ConfirmationMissing(String),
    /// There is one already.
    #[error("{0} exists already")]
    AlreadyExists(String),
    /// No such token, or a wrong secret.
    #[error("the join token is not valid; ask for a new one")]
    TokenInvalid,
    /// Too late.
    #[error("the join token has expired; ask for a new one")]
    TokenExpired,
    /// Somebody was faster.
    #[error("the join token has been used; ask for a new one, and find out who used it")]
    TokenUsed,
    /// The caller is nobody here.
    #[error("{0} is not a principal of this cluster")]
    Unauthenticated(String),
    /// The caller's rights ended or changed between asking and deciding.
    #[error("the rights of {0} have changed; sign in again")]
    PrincipalRevoked(String),
    /// No such principal.
    #[error("no principal {0}")]
    PrincipalNotFound(String),
    /// Someone must be able to let others in.
    #[error("{0} is the last admin; make another one first")]
    LastAdmin(String),
    /// An older epoch, attempt or sequence than the one in force.
    #[error("{0}")]
    Fenced(String),
    /// The keys cannot be changed this way now.
    #[error("{0}")]
    Keys(String),
    /// No such node.
    #[error("no node {0}")]
    NodeNotFound(u64),
    /// No majority of the nodes has room for a change.
    #[error(
        "the disks of nodes {0} are full: changes are refused, but reads still work; free disk space there"
    )]
    DiskFull(String),
    /// Not every node is known to understand the command.
    #[error(
        "{command} needs cluster version {needs}, and this cluster is at {is}: upgrade all nodes first{behind}"
    )]
    ClusterVersionTooLow {
        /// What was asked for.
        command: String,
        /// The version that it came with.
        needs: u32,
        /// The version of this cluster.
        is: u32,
        /// Who holds it back, when the node that answers knows.
        behind: String,
    },
    /// A new node whose program cannot read this cluster's log.
    #[error(
        "the new node's program knows cluster versions {known}, and this cluster is at {is}: \
         install the program that the other nodes run"
    )]
    ProgramVersionUnfit {
        /// What it knows.
        known: Versions,
        /// The version of this cluster.
        is: u32,
    },
    /// Something that an audit found stands between the tenant and its services.
    #[error(
        "tenant {tenant} is not isolated: {finding} ({what}); repair it, and retry when the next isolation check, \
         within a minute, has closed the finding"
    )]
    NotIsolated {
        /// Whose wall is broken.
        tenant: TenantId,
        /// What was found.
        finding: FindingId,
        /// Its rule and subject.
        what: String,
    },
    /// Too many wait for their turn already.
    #[error("{max} operations of {of} are already queued; retry when some have finished")]
    QueueFull {
        /// A tenant, or the fleet.
        of: String,
        /// How many may wait.
        max: usize,
    },
    /// The policy changed between asking and deciding.
    #[error("the policy has changed; retry the request")]
    PolicyChanged,
    /// No such policy.
    #[error("no policy {0}; `reeve policy ls` lists them")]
    PolicyNotFound(String),
    /// No such webhook.
    #[error("no webhook {0}; `reeve webhook ls` lists them")]
    WebhookNotFound(String),
    /// No such approval.
    #[error("no approval {0}; `reeve approval ls --all` lists them")]
    ApprovalNotFound(String),
    /// The approval's state does not allow it.
    #[error("{0}")]
    ApprovalState(String),
    /// A policy or a built-in safeguard forbids it.
    #[error("{0}")]
    Forbidden(String),
    /// No such backup store, or none where one is needed.
    #[error("{0}")]
    StoreNotFound(String),
    /// No such backup, or none that can be restored.
    #[error("{0}; `reeve backup ls` shows what can be restored")]
    BackupNotFound(String),
    /// An agent has not announced a step that the operation needs.
    #[error("agent {agent} does not support the step {step}; upgrade agent {agent}")]
    AgentTooOld {
        /// Which agent.
        agent: Name,
        /// The step's name.
        step: String,
    },
    /// The CA is not in a state that allows it.
    #[error("{0}")]
    CaState(String),
    /// No such change stream.
    #[error("no stream {0}; `reeve cdc ls` lists them")]
    StreamNotFound(String),
    /// No such rollout.
    #[error("no rollout {0}; `reeve rollout ls` lists them")]
    RolloutNotFound(String),
    /// The rollout's state does not allow it.
    #[error("rollout {rollout} is {state}; {next}")]
    RolloutState {
        /// Which rollout.
        rollout: RolloutId,
        /// What it is now.
        state: String,
        /// What to do.
        next: String,
    },
    /// No such maintenance run.
    #[error("no maintenance run {0}; `reeve maintain ls` lists them")]
    MaintenanceNotFound(String),
}

impl Refusal {
    /// A field that cannot be, with why.
    pub fn field(field: &str, why: impl ToString) -> Refusal {
        Refusal::BadField { field: field.to_owned(), why: why.to_string() }
    }
}
