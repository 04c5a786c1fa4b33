//! Access policies in Cedar. No other crate links Cedar.
//!
//! ```text
//! text ─► validate ─► stored ─► Engine (once per set of policies) ─► Scope (once per caller) ─► Verdict
//! ```
//! Only roles grant access, so a policy has only `forbid` rules. A rule that cannot be evaluated forbids the request.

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
    /// The action groups that contain it.
    pub groups: Vec<&'static str>,
}

/// What a policy can know about a caller.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Subject {
    /// The entity's id in rules: `ann`.
    pub name: String,
    pub role: Role,
    /// From the identity provider.
    pub groups: BTreeSet<String>,
    pub source: IpAddr,
    /// `None` without single sign-on.
    pub sign_in_minutes: Option<u64>,
}

/// What the policies decide. A refusal names its policy.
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
