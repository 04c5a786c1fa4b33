//! The state of change streams that replication and the isolation check also need.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// What replication, the isolation check and the streams of one instance share.
#[derive(Default)]
pub struct StreamState {
    /// The WAL up to here survives any failover that is not forced. The value can decrease, so do not cache it.
    pub safe_lsn: watch::Sender<u64>,
    /// Tenants are rejected for a switchover, and the streams send what is left.
    pub is_draining: AtomicBool,
    /// The registry has a stream whose tables are not checked yet, and for which `wal_level` is not raised.
    pub has_new_streams: AtomicBool,
    /// Set before a restart that hands the group to another member, and cleared once the streams are drained.
    pub drain_request: watch::Sender<bool>,
    /// The database of each stream, by the name of its slot. `None` until the registry has listed them.
    pub registered: Mutex<Option<BTreeMap<String, String>>>,
    /// When this agent last dropped a stream's slot.
    pub slot_dropped_at: Mutex<Option<Instant>>,
}
