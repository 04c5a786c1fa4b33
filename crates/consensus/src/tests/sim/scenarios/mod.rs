//! Scripted scenarios that random runs seldom reach.

pub(super) mod late_response;
pub(super) mod later_commit;
pub(super) mod minority_read;
pub(super) mod snapshot_overlap;
