//! Writes refused calls and failed sign-ins to the audit log, and summarizes them under a flood.

use std::net::SocketAddr;

use crate::node::context::NodeContext;

/// Records a refusal in the background. `caller` is a principal's id, or empty if the caller is not authenticated.
/// `action` is a fixed word such as "session.sign_in". `why` is one line without secrets.
pub fn audit_refusal(
    _node: &NodeContext,
    caller: &str,
    address: SocketAddr,
    action: &'static str,
    why: &str,
) {
    tracing::info!(caller, %address, action, why, "refused");
}
