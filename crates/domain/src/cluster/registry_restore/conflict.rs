//! Conflicts that a registry restore finds between the snapshot and the agents' records. Each conflict explains why
//! the restore fenced a tenant or group, and what an operator should do.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{PlacementNumber, Revision, Stamp, TenantId};
use crate::tenant::Status;
use crate::values::{Claim, Name};

/// A conflict that keeps a tenant fenced until an operator resumes or deletes the tenant. A resumed tenant takes back
/// its claims (identifiers such as its slug and domains). A deleted tenant releases its claims.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreConflict {
    pub clashes: Vec<ConflictCause>,
    /// The claims of this tenant that other tenants currently hold.
    pub claims: Vec<Claim>,
}

/// One inconsistency that the restore found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConflictCause {
    /// The snapshot has the tenant, but its agent has a later record of its deletion.
    Gone { agent: Name, revision: Revision },
    /// The snapshot has the tenant, but the tenant's agent has no record of it, although the agent has later records.
    #[serde(rename = "Unheard")]
    NoAgentRecord { agent: Name, revision: Revision },
    /// Records place the tenant on two groups.
    TwoHosts {
        group: Name,
        number: PlacementNumber,
        revision: Revision,
        other: Name,
        other_number: PlacementNumber,
        other_revision: Revision,
    },
    /// A record is newer than the snapshot, but has a lower placement number or credential version.
    Backwards { agent: Name, revision: Revision },
    /// Two records have the same revision but different content.
    Forked { agent: Name, revision: Revision },
    /// More than one tenant has the claim.
    Claim { claim: Claim, other: TenantId },
    /// The tenant was being created or deleted, and no operation exists to finish the job.
    Unfinished { status: Status, agent: Name, revision: Revision },
    /// The tenant was deleted before the snapshot, but a later record shows that an agent hosts the tenant.
    Deleted { at: Stamp, agent: Name, revision: Revision },
    /// Neither the snapshot nor any record describes the tenant's group.
    NoGroup { group: Name },
    /// A record and the snapshot name different primaries for the group. `known` is the snapshot's primary.
    Primary { agent: Name, revision: Revision, known: Name },
    /// The group's agent has been revoked.
    Revoked { agent: Name },
    /// A later record shows that an adopted tenant is gone, or that its adoption or removal was under way. The
    /// database may belong to its former owners.
    Removed { agent: Name, revision: Revision },
}

impl fmt::Display for ConflictCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const INSPECT: &str = "inspect the database";
        match self {
            ConflictCause::Gone { agent, revision } => write!(
                f,
                "it is in the snapshot, but agent {agent} recorded its deletion at revision {revision}; delete it, or {INSPECT} and resume it"
            ),
            ConflictCause::NoAgentRecord { agent, revision } => write!(
                f,
                "it is in the snapshot, but agent {agent}, whose records go up to revision {revision}, has no record of it; {INSPECT}, then resume or delete it"
            ),
            ConflictCause::TwoHosts { group, number, revision, other, other_number, other_revision } => {
                write!(
                    f,
                    "it is recorded on group {group} (placement {number}, revision {revision}) and on group {other} (placement {other_number}, revision {other_revision}); {INSPECT} on both, then resume it if group {group} has the right one"
                )
            }
            ConflictCause::Backwards { agent, revision } => write!(
                f,
                "the record of agent {agent} has the later revision {revision}, but older data than other records; {INSPECT}, then resume or delete it"
            ),
            ConflictCause::Forked { agent, revision } => write!(
                f,
                "two records of revision {revision} differ, one of them from agent {agent}; {INSPECT}, then resume or delete it"
            ),
            ConflictCause::Claim { claim, other } => write!(
                f,
                "tenant {other} also has {claim}; delete the tenant that should not have it, then resume the other"
            ),
            ConflictCause::Unfinished { status, agent, revision } => write!(
                f,
                "it was {} in the last record of agent {agent}, at revision {revision}; delete it, or {INSPECT} and resume it",
                status.as_str()
            ),
            ConflictCause::Deleted { at, agent, revision } => write!(
                f,
                "it was deleted at Unix time {} ms, but agent {agent} has a later record of it, at revision {revision}; {INSPECT}, then resume or delete it",
                at.0
            ),
            ConflictCause::NoGroup { group } => write!(
                f,
                "there is no record of its group {group}; restore again with the records of its agent"
            ),
            ConflictCause::Primary { agent, revision, known } => write!(
                f,
                "agent {agent} is the primary in its record of revision {revision}, but {known} is in the snapshot; find out which one is, then unfence the group"
            ),
            ConflictCause::Removed { agent, revision } => write!(
                f,
                "its adopted database may have been given back or dropped, according to agent {agent} at revision {revision}; release it, and adopt the database again if you need it"
            ),
            ConflictCause::Revoked { agent } => {
                write!(f, "agent {agent} was revoked; enroll it again or delete its tenants")
            }
        }
    }
}
