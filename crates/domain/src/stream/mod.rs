//! What Reeve sends to other systems: tenants' changed rows (`cdc`) and lifecycle events (`webhook`).
//!
//! Both may send only to the `allowed_hosts`. Other subjects call `cdc` when a tenant is created, copied, moved or
//! erased. They never emit an event: `webhook` finds the events of a change by comparing State before and after it.

pub mod allowed_hosts;
pub mod cdc;
pub mod webhook;
