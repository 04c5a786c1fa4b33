//! Findings of the isolation checks that agents run on their instances.
//!
//! A finding is one violation on one instance. It opens and closes, and keeps its id for as long as the violation could
//! return.
//!
//! ```text
//! agent: a round of the audit ─► what is found now ─► delta (to what State holds) ─► ReportFindings ─► State
//!                                                     nothing new: nothing is proposed
//! ```

mod coverage;
mod not_checked;
mod report;
mod rule;
pub(crate) mod scan;

use serde::{Deserialize, Serialize};

pub use coverage::{CheckCoverage, inside};
pub use not_checked::{NotChecked, SEES_TLS, not_checked, not_checked_with};
pub use report::{ReportFindings, delta, report};
pub use rule::{Rule, Severity};
pub use scan::{Scan, scan};

use crate::digest;
use crate::ids::{FindingId, Revision, Stamp, TenantId};
use crate::machine::frozen_text::MORE_FINDINGS;
use crate::machine::state::State;
use crate::values::Name;

/// One thing that must not be, on one instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Finding {
    pub id: FindingId,
    pub rule: Rule,
    /// Whose instance it is.
    pub agent: Name,
    pub group: Name,
    /// Whose wall it breaks; none when it is the instance's own.
    pub tenant: Option<TenantId>,
    /// What it is, by names that stay the same from round to round.
    pub subject: String,
    /// What else is known of it.
    pub detail: String,
    pub opened: Stamp,
    pub closed: Option<Stamp>,
    /// How often it was opened.
    pub times: u32,
    pub modified: Revision,
}

/// What a round of an audit found.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ObservedFinding {
    pub rule: Rule,
    pub tenant: Option<TenantId>,
    pub subject: String,
    pub detail: String,
}

/// Findings of one instance that may be open at once; an agent tells the worst of them first.
pub const OPEN_MAX: usize = 500;
/// Closed findings that stay in State; the audit log keeps all.
pub const CLOSED_MAX: usize = 1_000;
/// The longest subject, in bytes.
pub const SUBJECT_BYTES_MAX: usize = 240;
/// The longest detail, in bytes.
pub const DETAIL_BYTES_MAX: usize = 240;

impl ObservedFinding {
    /// The id that it has on an agent's instance, whenever it is found there.
    pub fn id(&self, agent: &Name) -> FindingId {
        let parts =
            [agent.as_str().as_bytes(), b"\0", self.rule.code().as_bytes(), b"\0", self.subject.as_bytes()];
        let hash = digest::of_bytes(&parts);
        let mut first = [0; 8];
        first.copy_from_slice(&hash[..8]);
        FindingId::from_random(u64::from_be_bytes(first))
    }

    /// Stands for findings of a rule about a tenant that are not told.
    pub fn more(rule: Rule, tenant: Option<TenantId>) -> ObservedFinding {
        let of = tenant.as_ref().map(|tenant| format!(", of {tenant}"));
        ObservedFinding {
            rule,
            subject: format!("{MORE_FINDINGS}{}", of.unwrap_or_default()),
            tenant,
            detail: String::new(),
        }
    }

    /// Whether it says that not all is told of what a rule finds about a tenant: what is missing there may be there still.
    pub fn hides(&self, rule: Rule, tenant: Option<&TenantId>) -> bool {
        self.rule == rule && self.tenant.as_ref() == tenant && self.subject.starts_with(MORE_FINDINGS)
    }

    /// Whether it keeps a tenant of this instance from being let in: its own wall is broken, or one that is everybody's.
    pub fn bars(&self, tenant: &TenantId) -> bool {
        bars(self.rule, self.tenant.as_ref(), tenant)
    }
}

impl Finding {
    /// Whether it is there now, as far as is known.
    pub fn is_open(&self) -> bool {
        self.closed.is_none()
    }

    /// Whether it keeps a tenant of this instance from being let in.
    pub fn bars(&self, tenant: &TenantId) -> bool {
        self.is_open() && bars(self.rule, self.tenant.as_ref(), tenant)
    }
}

fn bars(rule: Rule, of: Option<&TenantId>, tenant: &TenantId) -> bool {
    match of {
        Some(of) => of == tenant,
        None => rule.severity() == Severity::Critical,
    }
}

/// The first open finding that keeps a tenant from being let in where it is placed.
pub fn bar<'a>(state: &'a State, tenant: &TenantId) -> Option<&'a Finding> {
    let placed = &state.tenants.get(tenant)?.placement.group;
    let here = state.findings.values().filter(|finding| &finding.group == placed);
    here.into_iter().find(|finding| finding.bars(tenant))
}
