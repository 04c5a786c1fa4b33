//! A node's consensus settings, and the openraft configuration derived from them.

use std::path::PathBuf;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use super::DiskSettings;

/// The consensus settings of one node.
#[derive(Clone, Debug)]
pub struct Settings {
    pub node_id: u64,
    pub cluster: String,
    pub data_dir: PathBuf,
    pub timing: Timing,
    /// The number of entries between snapshots.
    pub snapshot_entries: u64,
    /// How many entries stay in the log although a snapshot covers them. After a brief outage, a node can catch up
    /// from these entries instead of a snapshot.
    pub trailing_entries: u64,
    /// How often the nodes compare hashes of their replicated `State`, to detect divergence.
    pub compare_every: Duration,
    pub disk: DiskSettings,
}

/// The timing of heartbeats and elections. When a leader dies, writes succeed again after about
/// `election_max + (election_min ..= election_max) + 50 ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat_ms: u64,
    pub election_min_ms: u64,
    pub election_max_ms: u64,
}

impl Timing {
    /// The timing for nodes in one data centre.
    pub const LAN: Timing = Timing { heartbeat_ms: 100, election_min_ms: 300, election_max_ms: 400 };
    /// The timing for nodes in several data centres.
    pub const WAN: Timing = Timing { heartbeat_ms: 250, election_min_ms: 800, election_max_ms: 1_000 };
}

pub(crate) fn config(settings: &Settings) -> Result<Config, openraft::ConfigError> {
    let Timing { heartbeat_ms, election_min_ms, election_max_ms } = settings.timing;
    Config {
        cluster_name: settings.cluster.clone(),
        heartbeat_interval: heartbeat_ms,
        election_timeout_min: election_min_ms,
        election_timeout_max: election_max_ms,
        enable_pre_vote: Some(true),
        // Without this probe, a former leader that can still reach one node would keep its lease forever.
        quorum_loss_probe_interval: Some(2 * election_max_ms),
        // Stagger the snapshots by node id, so that nodes that share a disk do not all write a snapshot at once.
        snapshot_policy: SnapshotPolicy::LogsSinceLast(
            settings.snapshot_entries + settings.node_id % 5 * settings.snapshot_entries / 20,
        ),
        max_in_snapshot_log_to_keep: settings.trailing_entries,
        replication_lag_threshold: settings.trailing_entries.max(settings.snapshot_entries),
        max_payload_entries: 512,
        broadcast_submitted_on_append: Some(true),
        allow_log_reversion: Some(false),
        // A restarted leader waits for an election timeout like any other node.
        enable_leader_restore: Some(false),
        ..Config::default()
    }
    .validate()
}
