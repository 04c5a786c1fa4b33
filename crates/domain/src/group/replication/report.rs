//! Members' reports about their PostgreSQL servers. The registry's leader keeps the reports in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::unlogged::Scan;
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
    /// No PostgreSQL process is running. The agent will not start PostgreSQL as a primary unless the registry
    /// instructs it to.
    #[default]
    Stopped,
    /// PostgreSQL is or may be running as a primary. This includes the time while it is being promoted or stopped.
    Primary,
    /// PostgreSQL is running or starting as a standby.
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
    /// The newest [`Replication::epoch`](super::Replication::epoch) that the member has saved. The member ignores
    /// older epochs.
    pub epoch: Epoch,
    pub role: Role,
    pub timeline: u32,
    /// Set during an election, once the member has stopped receiving WAL and has replayed all of its WAL.
    ///
    /// After a clone or rewind starts, this stays `None` until the member has caught up. Until then, the member may
    /// lack WAL that it once acknowledged.
    pub position: Option<Position>,
    /// For a standby: a lower bound on the time since it last received WAL.
    pub quiet_ms: u64,
    /// For a primary that shut down cleanly: where its shutdown checkpoint begins.
    pub shutdown_lsn: Option<Lsn>,
    /// For a candidate: whether it has given up its promotion in this epoch.
    pub promotion_failed: bool,
    /// For a primary: the revision of its quorum. Set once the primary uses only this quorum, and the quorum's
    /// standbys have flushed all WAL that was written before the quorum changed.
    pub quorum_revision: Option<Revision>,
    /// True if a new client would be unable to log in and commit, or if a standby does not replay its primary's WAL.
    pub is_unhealthy: bool,
    /// Set if a standby has diverged, for example after a manual promotion. The standby acknowledged no WAL after this
    /// position.
    pub left_history_at: Option<Lsn>,
    /// For a primary: the status of every other member.
    pub standbys: BTreeMap<Name, StandbyStatus>,
    /// For a primary: the maximum length of its lease, counted from a renewal. For another member: the longest length
    /// that its agent has received. 0 means the default.
    pub lease_ms: u64,
    /// The other members in the last topology that this member saved.
    pub peers: BTreeSet<Name>,
    /// The revision of the last reinit request for which the member has begun a clone.
    pub reinit_revision: Revision,
    /// `None` if the member has not looked for unlogged relations.
    pub unlogged: Option<Scan>,
}

/// A standby as its primary sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StandbyStatus {
    /// Whether the standby is connected and has finished its initial catch-up.
    pub streaming: bool,
    /// How long the standby has been stalled. The primary commits heartbeat transactions. A standby is stalled while
    /// it has not flushed such a commit, and also while it is not streaming.
    pub stalled_ms: u64,
    /// The amount of WAL that the standby has not flushed.
    pub flush_lag_bytes: u64,
    /// The amount of WAL that the standby has not replayed.
    pub replay_lag_bytes: u64,
}

/// The reports and timers that the registry's leader keeps for one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The latest report of each member, if it arrived within [`LEASE_EXPIRED_MS`](super::LEASE_EXPIRED_MS).
    pub reports: BTreeMap<Name, Report>,
    /// How long this leader has been collecting reports.
    pub leader_age_ms: u64,
    /// The time since the group's primary last renewed its lease by reporting itself as [`Role::Primary`]. The value
    /// is capped at `leader_age_ms`, because the previous leader may have renewed the lease just before this leader
    /// took over.
    pub lease_age_ms: u64,
}
