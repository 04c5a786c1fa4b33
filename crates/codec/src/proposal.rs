//! Encodes and decodes the proposals that a follower forwards to the leader, and the leader's responses.

use std::io;

use reeve_domain::{Answer, Entry, Refusal, Revision};
use rmp_serde::config::BytesMode;
use serde::{Deserialize, Serialize};

use crate::DecodeError;

/// An entry that is forwarded to the leader. The caller's identity is included, so that the leader can repeat the
/// authorization check.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForwardedProposal {
    pub entry: Entry,
    /// The verified caller, encoded by the registry's policy check.
    #[serde(with = "serde_bytes")]
    pub caller: Vec<u8>,
}

/// The leader's response to a proposal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum LeaderDecision {
    Committed(Committed),
    /// The leader refused the proposal without writing it.
    Refused(Refusal),
    /// The follower must send the proposal again, for example because the receiver is no longer the leader. The entry
    /// may or may not have been written.
    Again,
}

/// The result of applying an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// The revision of `State` after the entry was applied.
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
