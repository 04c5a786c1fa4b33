//! What Reeve sends to other systems: tenants' changed rows, and lifecycle events.

pub mod allowed_hosts;
pub mod cdc;
pub mod webhook;
