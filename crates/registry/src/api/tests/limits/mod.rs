//! Tests of the limits on concurrency, size and rate.

pub(super) mod each_limit;
mod fixed_limits;
pub(super) mod request_bodies;
pub(super) mod reserved_capacity;
pub(super) mod unread_responses;
