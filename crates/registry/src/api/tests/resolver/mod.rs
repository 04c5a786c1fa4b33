//! Tests of resolving, watching and fetching credentials.

pub(super) mod cache;
pub(super) mod credentials;
pub(super) mod initial_listing;
pub(super) mod readiness;
pub(super) mod slow_watcher;
pub(super) mod watch;
