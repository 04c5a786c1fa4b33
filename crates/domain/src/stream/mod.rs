//! Sends data to other systems. `cdc` handles tenants' changed rows, and `webhook` handles lifecycle events.
//!
//! Both may send only to the `allowed_hosts`. Other modules call `cdc` when a tenant is created, copied, moved or
//! erased. They do not need to emit lifecycle events, because `webhook` detects these by comparing the state before
//! and after each change.

pub mod allowed_hosts;
pub mod cdc;
pub mod webhook;
