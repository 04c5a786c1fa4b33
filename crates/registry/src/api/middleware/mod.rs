//! The middleware around each handler: admission, request checks, forwarding to the leader and draining.

pub(super) mod admission;
pub(super) mod authenticate;
pub(super) mod drain;
pub(super) mod forward;
pub(super) mod unknown_fields;
