//! What members report about their PostgreSQL. The registry's leader keeps it in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, Revision};
use crate::values::Name;

/// A position in the write-ahead log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lsn(pub u64);

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xffff_ffff)
    }
}

/// What a member's PostgreSQL is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// PostgreSQL has no process left, and will not start as a primary without the registry's order.
    #[default]
    Stopped,
    /// It runs as a primary, or may be doing so, as while it is being promoted or stopped.
    Primary,
    /// It runs, or is starting, as a standby.
    Standby,
    Cloning,
    Rewinding,
}

/// The end of a standby's WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The last epoch in which the member was promoted, or was seen to stream or copy from the primary.
    pub wal_epoch: Epoch,
    pub lsn: Lsn,
}

/// One member's report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The newest [`Replication::epoch`](super::Replication::epoch) that the member has saved. It ignores older epochs.
    pub epoch: Epoch,
    pub role: Role,
    pub timeline: u32,
    /// Set during an election, once the member has stopped receiving WAL and has replayed all that it has. Never set
    /// from the start of a clone or rewind until the member has caught up, because it may then lack WAL that it once
    /// acknowledged.
    pub position: Option<Position>,
    /// For a standby: it has received no WAL for at least this long.
    pub quiet_ms: u64,
    /// For a primary that shut down cleanly: where its shutdown checkpoint begins.
    pub shutdown_lsn: Option<Lsn>,
    /// A candidate has given up its promotion in this epoch.
    pub promotion_failed: bool,
    /// For a primary: the revision of its quorum. Set once it uses no other quorum, and the standbys in this quorum
    /// have flushed all WAL from before the change.
    pub quorum_revision: Option<Revision>,
    /// A new client could not log in and commit, or a standby does not replay its primary's WAL.
    pub is_unhealthy: bool,
    /// For a standby that has diverged, as after a manual promotion: the position after which it acknowledged no WAL.
    pub left_history_at: Option<Lsn>,
    /// For a primary: the status of every other member.
    pub standbys: BTreeMap<Name, StandbyStatus>,
    /// For a primary: its lease lasts at most this long after a renewal. 0 means the default.
    pub lease_ms: u64,
    /// The other members in the last topology that it has saved.
    pub peers: BTreeSet<Name>,
}

/// A standby as its primary sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StandbyStatus {
    /// It is connected and past its initial catch-up.
    pub streaming: bool,
    /// How long it has not been streaming, or has left a heartbeat unflushed.
    pub stalled_ms: u64,
    /// WAL that it has not flushed.
    pub flush_lag_bytes: u64,
    /// WAL that it has not replayed.
    pub replay_lag_bytes: u64,
}

/// What the registry's leader knows about one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The latest report of each member, if it arrived within [`LEASE_EXPIRED_MS`](super::LEASE_EXPIRED_MS).
    pub reports: BTreeMap<Name, Report>,
    /// For how long this leader has been collecting reports.
    pub leader_age_ms: u64,
    /// The time since the group's primary last reported itself as [`Role::Primary`], which renews its lease. It is at
    /// most `leader_age_ms`, because the previous leader may have renewed the lease.
    pub lease_age_ms: u64,
}
