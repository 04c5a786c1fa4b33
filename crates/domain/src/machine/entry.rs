//! A log entry. It holds a command, the command's actor and timestamp, and the revisions of the rights and policies
//! under which the command was authorized.

use serde::{Deserialize, Serialize};

use crate::audit::Seed;
use crate::ids::Stamp;
use crate::machine::command::Command;
use crate::machine::request;

/// One entry of the log. An unknown field is an error, because an older node that ignored the field would diverge from
/// the other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// The entry's format version.
    pub format: u16,
    /// The leader's time.
    pub stamp: Stamp,
    pub actor: Actor,
    /// The revision of the actor's rights when the command was authorized. `apply` checks it again.
    pub principal_rev: u64,
    /// The revision of the policies when the command was authorized. `apply` checks it again.
    pub policy_rev: u64,
    pub request: Option<request::Key>,
    pub seed: Seed,
    pub command: Command,
}

/// The current version of the entry format.
pub const FORMAT: u16 = 1;

/// The proposer of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Actor {
    /// The first node, before any principal exists.
    #[serde(rename = "Founder")]
    FirstNode,
    /// The leader's controllers.
    #[serde(rename = "Pilot")]
    Controller,
    /// A caller that presents a join token and has no certificate.
    Joiner,
    /// A principal, by its SPIFFE id.
    Principal(String),
}

impl Actor {
    /// The actor's name in audit records.
    pub fn name(&self) -> &str {
        match self {
            Actor::FirstNode => "founder",
            Actor::Controller => "pilot",
            Actor::Joiner => "joiner",
            Actor::Principal(id) => id,
        }
    }
}
