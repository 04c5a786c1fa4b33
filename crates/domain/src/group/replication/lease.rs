//! Tracks the length of a primary's lease. When an operator shortens the lease, elections keep assuming the old length
//! until the primary confirms the new one.

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::{LEASE_MS, Replication, Report, Transition};
use crate::group::Group;
use crate::machine::refusal::Refusal;

/// The capability that an agent reports if it supports a lease that is shorter than the default.
pub const CAPABILITY: &str = "short_lease";
/// The capability that an agent reports if it supports a lease that is longer than the default. An agent without it
/// uses the default instead.
pub const LONG_CAPABILITY: &str = "long_lease";
/// The allowed lease lengths.
pub const CHOICES_MS: RangeInclusive<u64> = 1_000..=60_000;

/// How long a group's primary may accept writes, measured from the start of its last successful lease renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lease {
    /// The length that the primary should use.
    pub wanted_ms: u64,
    /// The longest length that the primary may be using.
    pub in_force_ms: u64,
}

impl Default for Lease {
    fn default() -> Lease {
        Lease { wanted_ms: LEASE_MS, in_force_ms: LEASE_MS }
    }
}

impl Lease {
    pub fn is_default(&self) -> bool {
        *self == Lease::default()
    }

    /// How long other members wait before they consider the lease expired. The extra 1 % allows for clocks that run at
    /// different rates.
    pub fn expired_ms(&self) -> u64 {
        self.in_force_ms + self.in_force_ms / 100
    }

    /// How much longer than the default the lease is. Every timeout that replaces a stalled primary grows by this much.
    pub(super) fn extra_ms(&self) -> u64 {
        self.wanted_ms.saturating_sub(LEASE_MS)
    }

    /// The lease, given that a member has reported this length.
    pub(super) fn at_least(self, reported_ms: u64) -> Lease {
        Lease { in_force_ms: self.in_force_ms.max(reported_ms.min(*CHOICES_MS.end())), ..self }
    }

    pub(super) fn choose(&mut self, length_ms: u64) {
        // During a change of primary, `in_force_ms` may be below the length that the candidate already uses.
        self.in_force_ms = self.in_force_ms.max(self.wanted_ms).max(length_ms);
        self.wanted_ms = length_ms;
    }

    /// Assumes the longest lease that a member may use. Used when the primary has not confirmed a lease length yet.
    pub(super) fn forget_confirmation(&mut self) {
        self.in_force_ms = self.in_force_ms.max(self.wanted_ms).max(LEASE_MS);
    }
}

/// Refuses a lease other than the default, unless every member's agent supports it.
pub fn check_supported(group: &Group, length_ms: u64) -> Result<(), Refusal> {
    let (capability, kind) = match length_ms.cmp(&LEASE_MS) {
        Ordering::Less => (CAPABILITY, "shorter"),
        Ordering::Equal => return Ok(()),
        Ordering::Greater => (LONG_CAPABILITY, "longer"),
    };
    match group.members.iter().find(|member| !member.facts.steps.contains(capability)) {
        Some(old) => {
            let why = format!(
                "agent {} has not reported that it supports a {kind} lease; start or upgrade it first",
                old.name
            );
            Err(Refusal::field("set_lease", why))
        }
        None => Ok(()),
    }
}

/// Returns the transition that stores the lease length from the primary's report. A shorter length is stored only if
/// the report carries the current `quorum_revision`. Every change of `wanted_ms` raises that revision, so a matching
/// revision proves that the report was made after the last change.
pub(super) fn confirmation(replication: &Replication, primary: &Report) -> Option<Transition> {
    let Lease { wanted_ms, in_force_ms } = replication.lease;
    let reported_ms = match primary.lease_ms {
        0 => LEASE_MS,
        reported => reported.min(*CHOICES_MS.end()),
    };
    let length_ms = reported_ms.max(wanted_ms);
    let is_current = primary.quorum_revision == Some(replication.quorum_revision);
    (length_ms > in_force_ms || (length_ms < in_force_ms && is_current))
        .then_some(Transition::ConfirmLease { length_ms })
}
