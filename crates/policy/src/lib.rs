//! Access policies in Cedar. No other crate links Cedar.
//!
//! ```text
//! text ─► validate ─► stored ─► Engine (once per set of policies) ─► Scope (once per caller) ─► Verdict
//! ```
//! Access is granted by the caller's role, and a policy can only restrict that access. A policy therefore has only
//! `forbid` rules. A rule that cannot be evaluated forbids the request.

mod engine;
mod evaluate;
mod rule;
mod schema;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use reeve_domain::access::role::Role;

pub use engine::{Engine, ResourceKey, Scope};
pub use rule::Invalid;
pub use schema::{entities, schema, validate};

/// An action that policies can name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActionSpec {
    pub name: &'static str,
    /// The action groups that contain this action.
    pub groups: Vec<&'static str>,
}

/// The attributes of a caller that a policy can use.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Subject {
    /// The id by which rules refer to the caller, such as `ann` in `Person::"ann"`.
    pub name: String,
    pub role: Role,
    /// The caller's groups, as reported by the identity provider.
    pub groups: BTreeSet<String>,
    pub source: IpAddr,
    /// The number of minutes since the caller signed in. `None` if the caller did not use single sign-on.
    pub sign_in_minutes: Option<u64>,
}

/// The policies' decision on a request. `NeedsApproval` and `Forbidden` hold the name of the policy that caused the
/// decision.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Allowed,
    NeedsApproval(Arc<str>),
    Forbidden(Arc<str>),
}

impl Verdict {
    pub fn is_stricter_than(&self, other: &Verdict) -> bool {
        std::mem::discriminant(self) != std::mem::discriminant(other) && self > other
    }
}
