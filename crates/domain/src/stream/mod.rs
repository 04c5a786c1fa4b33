//! Sends data to other systems. `cdc` handles tenants' changed rows, and `webhook` handles lifecycle events.
//!
//! Both may send only to the hosts in `allowed_hosts`. Other modules call `cdc` when a tenant is created, copied,
//! moved or erased. No module needs to call `webhook` to emit a lifecycle event, because `webhook` detects the events
//! by comparing the state before and after each change.

pub mod allowed_hosts;
pub mod cdc;
pub mod webhook;
