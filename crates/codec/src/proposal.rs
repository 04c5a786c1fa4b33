//! The bytes of a proposal that a follower forwards, and of the leader's response.

use std::io;

use reeve_domain::{Answer, Entry, Refusal, Revision};
use rmp_serde::config::BytesMode;
use serde::{Deserialize, Serialize};

use crate::DecodeError;

/// An entry on its way to the leader, with what the leader needs to decide again.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForwardedProposal {
    pub entry: Entry,
    /// The verified caller, in policy's own words.
    #[serde(with = "serde_bytes")]
    pub caller: Vec<u8>,
}

/// What the leader made of a proposal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeaderDecision {
    Committed(Committed),
    /// Policy said no, here at the leader.
    Refused(Refusal),
    /// This node does not lead; nothing was written, or it is not known what was.
    Again,
}

/// What applying an entry answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// State's revision after it.
    pub revision: Revision,
    pub outcome: Result<Answer, Refusal>,
}

pub fn encode(proposal: &ForwardedProposal) -> io::Result<Vec<u8>> {
    crate::to_vec(proposal, BytesMode::ForceAll)
}

pub fn decode(bytes: &[u8]) -> Result<ForwardedProposal, DecodeError> {
    crate::read(bytes)
}

pub fn encode_decision(decision: &LeaderDecision) -> io::Result<Vec<u8>> {
    crate::to_vec(decision, BytesMode::Normal)
}

pub fn decode_decision(bytes: &[u8]) -> Result<LeaderDecision, DecodeError> {
    crate::read(bytes)
}
