//! Authorization: decides who may do what. Every proposal passes through it.
//!
//! ```text
//! rpc ─► action ─► RoleGrant (caller, role)   ─► Permit (which tenant) ─► Cedar policies ─► propose ─► consensus
//!                                                                                    leader: LeaderCheck again
//! ```
//! Deliberately absent: another way to make a `Permit`. It has no public field and no other constructor.

mod action_groups;
mod caller;
mod credential;
pub mod data_loss;
mod effects;
mod enforce;
mod leader_check;
pub mod names;
mod permit;
mod propose;
mod refused;
mod rpc_actions;
pub mod rules;
mod visibility;

#[cfg(test)]
pub(crate) mod tests;

pub use action_groups::in_words;
pub use caller::{Caller, SignIn};
pub use credential::{check_credential, check_escalation, check_temporary};
pub use effects::rollout_tenants;
pub use enforce::{ACCESS_REQUEST, Need};
pub use leader_check::{LeaderCheck, read_caller, write_caller};
pub use permit::{
    Denied, Permit, RoleGrant, authorize_role, decide, for_controller, for_joiner, for_node_removal,
    for_root_key, for_step,
};
pub use propose::{Intent, dry_run, propose, propose_with_permit};
pub use refused::{RefusalLog, audit_refusal};
pub use rpc_actions::{action, is_change, policy_action};
pub use visibility::{Visibility, seeing};

/// Audit-only actions are recorded before they happen. This one: a credential is about to be returned.
pub const CREDENTIAL_READ: &str = "credential.read";
/// A certificate is about to be returned.
pub const CERTIFICATE_ISSUE: &str = "certificate.issue";
/// An admin token is about to be created with the root key.
pub const ADMIN_RECOVER: &str = "admin.recover";
/// A session of a tenant is about to be signalled.
pub const SESSION_CANCEL: &str = "session.cancel";
/// The audit action of a request for integrity checks.
pub const INTEGRITY_CHECK: &str = "integrity.check";
/// Leadership is about to be handed over.
pub const LEADER_TRANSFER: &str = "leader.transfer";
/// A snapshot of the registry is about to be sent through the API.
pub const SNAPSHOT_SAVE: &str = "snapshot.save";
/// A snapshot of the registry is about to be saved to the configured location.
pub const SNAPSHOT_KEEP: &str = "snapshot.keep";
