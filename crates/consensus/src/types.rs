//! The openraft type configuration and its aliases. No other crate names these types.

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_adv::LeaderId;
pub use reeve_codec::proposal::Committed;
use serde::{Deserialize, Serialize};

/// An encoded `reeve_domain::Entry`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Payload(#[serde(with = "serde_bytes_of")] pub Bytes);

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Commands carry encrypted secrets and tenant names, so only their size may be logged.
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

mod serde_bytes_of {
    use bytes::Bytes;
    use serde::{Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        serde_bytes::serialize(bytes.as_ref(), to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        serde_bytes::deserialize::<Vec<u8>, D>(from).map(Bytes::from)
    }
}

openraft::declare_raft_types!(
    /// The openraft type configuration.
    pub TypeConfig:
        D = Payload,
        R = Committed,
        NodeId = u64,
        Node = openraft::BasicNode,
        AsyncRuntime = super::runtime::Runtime,
);

pub(crate) type C = TypeConfig;
pub(crate) type Entry = openraft::alias::EntryOf<C>;
pub(crate) type LogId = openraft::alias::LogIdOf<C>;
pub(crate) type Vote = openraft::alias::VoteOf<C>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<C>;
pub(crate) type SnapshotMeta = openraft::alias::SnapshotMetaOf<C>;
pub(crate) type Metrics = openraft::RaftMetrics<C>;
pub(crate) type Raft = openraft::Raft<C, super::state_machine::StateMachine>;

pub(crate) fn log_id(term: u64, node: u64, index: u64) -> LogId {
    openraft::LogId::new(LeaderId { term, node_id: node }, index)
}
