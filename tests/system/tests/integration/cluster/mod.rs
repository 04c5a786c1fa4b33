//! Tests the administration of the registry cluster.

pub(crate) mod alerts;
pub(crate) mod ca;
pub(crate) mod certificate_expiry;
pub(crate) mod debug_bundle;
pub(crate) mod guides;
pub(crate) mod http_proxy;
mod long;
pub(crate) mod membership;
pub(crate) mod policies;
pub(crate) mod webhook_edits;
mod webhooks;
