//! Tests of the log, snapshots and the data directory.

pub(super) mod flips;
pub(super) mod golden;
pub(super) mod later_release;
pub(super) mod log_store;
pub(super) mod recovery;
pub(super) mod scrub;
pub(super) mod snapshot_pieces;
pub(super) mod snapshots;
