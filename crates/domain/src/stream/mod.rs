//! What Reeve sends to other systems: tenants' changed rows (`cdc`) and lifecycle events (`webhook`).
//!
//! Both may send only to the `allowed_hosts`. Other modules call `cdc` when a tenant is created, copied, moved or
//! erased. No module emits a lifecycle event: `webhook` finds a change's events by comparing State before and after it.

pub mod allowed_hosts;
pub mod cdc;
pub mod webhook;
