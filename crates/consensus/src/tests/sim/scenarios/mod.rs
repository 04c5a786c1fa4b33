//! Scripted scenarios for situations that seldom occur in random runs.

pub(super) mod late_response;
pub(super) mod later_commit;
pub(super) mod minority_read;
pub(super) mod snapshot_overlap;
