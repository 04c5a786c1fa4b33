//! Limits on concurrency, request and response size, and rate.

pub(super) mod body;
pub(super) mod concurrency;
pub(super) mod fair_semaphore;
pub(super) mod rate;
pub(super) mod response;
