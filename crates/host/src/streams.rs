//! State that the change streams share with the replication code and the isolation check.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use sqlx::PgConnection;
use tokio::sync::watch;
use tokio::time::Instant;

/// The state that one instance's change streams share with replication and the isolation check.
#[derive(Default)]
pub struct StreamState {
    /// The WAL up to this LSN cannot be lost in a failover, unless the failover is forced. The value can decrease, so
    /// do not cache it.
    pub safe_lsn: watch::Sender<u64>,
    /// Set during a switchover, while tenants are rejected and the streams send their remaining changes.
    pub is_draining: AtomicBool,
    /// The registry has a new stream whose tables are not checked yet. `wal_level` is not raised for such a stream.
    pub has_new_streams: AtomicBool,
    /// Set before a restart that hands the group to another member, and cleared once the streams are drained.
    pub drain_request: watch::Sender<bool>,
    /// The database of each stream, by the name of its slot. `None` until the registry has listed the streams.
    pub registered: Mutex<Option<BTreeMap<String, String>>>,
    /// When this agent last dropped a stream's slot.
    pub slot_dropped_at: Mutex<Option<Instant>>,
    /// The snapshots that new tenants' streams have yet to send, by the name of each stream's slot.
    pub first_snapshots: Mutex<BTreeMap<String, Arc<FirstSnapshot>>>,
}

/// An exported snapshot of a tenant's database from before the tenant's first write.
pub struct FirstSnapshot {
    pub name: String,
    /// The transactions that the snapshot lacks commit at or after this LSN.
    pub lsn: u64,
    /// Other sessions can import the snapshot while this session's transaction is open.
    pub exporter: PgConnection,
}
