//! Records what one round of the isolation check examined. A finding can be closed only by a round that looked for the
//! violation and did not find it.

use std::collections::BTreeSet;

use super::Rule;
use crate::ids::TenantId;

/// What one round of checks covered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckCoverage {
    /// The agent's report was cut short. The omitted findings could be about any rule and any tenant.
    pub truncated: bool,
    /// Tenants that were being changed by an operation during the round. The round may have seen a partial change.
    pub half_done: BTreeSet<TenantId>,
    /// The tenants whose database the round connected to and checked.
    pub inside: BTreeSet<TenantId>,
    /// Tenants whose probe had a definite result.
    pub probed: BTreeSet<TenantId>,
}

impl CheckCoverage {
    /// Whether to close an open finding that this round no longer reports.
    /// `is_here` is false if the finding's tenant has left the group. The finding can then be closed even though the
    /// round did not check that tenant.
    pub fn closes(&self, rule: Rule, tenant: Option<&TenantId>, subject: &str, is_here: bool) -> bool {
        if self.truncated {
            return false;
        }
        let Some(tenant) = tenant.filter(|_| is_here) else {
            return true;
        };
        if self.half_done.contains(tenant) {
            return false;
        }
        match rule {
            Rule::Leak | Rule::Unproved => self.probed.contains(tenant),
            _ if is_inside(tenant, subject) => self.inside.contains(tenant),
            _ => true,
        }
    }
}

/// Builds the subject of a finding that only a check inside the tenant's database can detect.
pub fn inside(tenant: &TenantId, what: &str) -> String {
    format!("{tenant}: {what}")
}

fn is_inside(tenant: &TenantId, subject: &str) -> bool {
    let rest = subject.strip_prefix(tenant.as_str());
    rest.is_some_and(|rest| rest.starts_with(": "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_closes_only_if_the_round_covered_it() {
        let [one, two] = [1, 2].map(TenantId::from_random);
        let scope = CheckCoverage {
            inside: [one.clone()].into(),
            probed: [two.clone()].into(),
            ..CheckCoverage::default()
        };
        let closes = |rule, of: &TenantId, subject: &str| scope.closes(rule, Some(of), subject, true);
        let extension = |of: &TenantId| inside(of, "extension dblink");
        assert!(closes(Rule::Grant, &one, "CONNECT") && closes(Rule::Grant, &two, "CONNECT"));
        assert!(closes(Rule::Object, &one, &extension(&one)));
        assert!(!closes(Rule::Object, &two, &extension(&two)), "its database was not checked");
        assert!(!closes(Rule::Leak, &one, "open") && closes(Rule::Leak, &two, "open"));
        assert!(scope.closes(Rule::Leak, Some(&one), "open", false), "the tenant has left the group");
        assert!(scope.closes(Rule::Hba, None, "open", true));
        let half = CheckCoverage { half_done: [two.clone()].into(), ..scope.clone() };
        assert!(!half.closes(Rule::Grant, Some(&two), "CONNECT", true));
        let cut = CheckCoverage { truncated: true, ..scope };
        assert!(
            !cut.closes(Rule::Grant, Some(&one), "CONNECT", true) && !cut.closes(Rule::Hba, None, "x", true)
        );
    }
}
