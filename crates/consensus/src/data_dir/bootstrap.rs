//! Creates the data directory for the first node of a new Raft cluster, from a given registry `State`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use openraft::BasicNode;
use openraft::Membership;
use openraft::storage::RaftLogStorage;
use reeve_domain::State;
use reeve_storage::envelope::EnvelopeKey;

use super::DataDirLock;
use crate::Fatal;
use crate::data_dir;
use crate::log::LogStore;
use crate::snapshot::SnapshotStore;
use crate::types::{SnapshotMeta, StoredMembership, Vote, log_id};

/// The Raft term and log index of the initial snapshot. The node starts as the leader of that term.
const TERM: u64 = 1;
const INDEX: u64 = 1;

/// Writes a State into a node's data directory as a snapshot, from which the node then starts.
pub async fn plant(
    data_dir: &Path,
    cluster: &str,
    node_id: u64,
    peer_address: &str,
    sealer: EnvelopeKey,
    state: &State,
) -> io::Result<()> {
    data_dir::make(data_dir, cluster, node_id)?;
    let _lock = DataDirLock::take(data_dir, cluster, node_id)?;
    let at = log_id(TERM, node_id, INDEX);
    let members = BTreeMap::from([(node_id, BasicNode::new(peer_address))]);
    let membership = Membership::new(vec![[node_id].into()], members).map_err(io::Error::other)?;
    let meta =
        SnapshotMeta { last_log_id: Some(at), last_membership: StoredMembership::new(Some(at), membership) };
    let snapshots = SnapshotStore::open(data_dir.join("snapshots"), cluster, sealer.clone())?;
    snapshots.write(&meta, state, || Ok(()))?;
    // The fatal-error hook can be empty, because there is no running node to stop. The calls below return their
    // errors to the caller.
    let mut log = LogStore::open(data_dir, sealer, Fatal::new(|_| {}))?;
    log.purge(at).await?;
    // `save_vote` syncs the log, which also makes the purge above durable.
    let vote =
        Vote { leader_id: openraft::impls::leader_id_adv::LeaderId { term: TERM, node_id }, committed: true };
    log.save_vote(&vote).await
}
