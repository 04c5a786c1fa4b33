//! The isolation rules that cannot be checked on an external server. They are never reported as passed.

use std::fmt;

use super::Rule;
use crate::machine::state::State;
use crate::values::Name;

/// A server has this capability if its `pg_stat_ssl` shows whether each client uses TLS. The server lacks the
/// capability if a proxy in front of it terminates TLS.
pub const SEES_TLS: &str = "sees_tls";

/// The extra access that is needed to check a rule, in addition to the catalogs that every account can read.
enum RequiredAccess {
    /// The server's files and settings, which an agent can read only in a Reeve-managed group.
    Host,
    Capability(&'static str),
}

/// The rules whose checks need extra access. Each entry has the rule, the access, and the message to show if the
/// access is missing.
const NEEDS: [(Rule, RequiredAccess, &str); 4] = [
    (
        Rule::Clear,
        RequiredAccess::Capability(SEES_TLS),
        "TLS ends at a proxy, so PostgreSQL cannot show which sessions use it",
    ),
    (Rule::Hba, RequiredAccess::Host, "pg_hba.conf is the provider's"),
    (
        Rule::Password,
        RequiredAccess::Capability("read_verifiers"),
        "the account cannot read passwords (read_verifiers); login probes find a wrong one",
    ),
    (Rule::Setting, RequiredAccess::Host, "the server's settings are the provider's"),
];

/// A rule that is not checked, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotChecked {
    pub rule: Rule,
    pub reason: &'static str,
}

impl fmt::Display for NotChecked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule, self.reason)
    }
}

/// The rules that are not checked on an external server. `has` tests for a capability by its name.
pub fn not_checked_with(has: impl Fn(&str) -> bool) -> Vec<NotChecked> {
    let unmet = NEEDS.iter().filter(|(_, need, _)| match need {
        RequiredAccess::Host => true,
        RequiredAccess::Capability(name) => !has(name),
    });
    unmet.map(|&(rule, _, reason)| NotChecked { rule, reason }).collect()
}

/// The rules that are not checked in a group. The list is empty for a Reeve-managed group.
pub fn not_checked(state: &State, group: &Name) -> Vec<NotChecked> {
    if !state.is_external(group) {
        return Vec::new();
    }
    let group = state.groups.get(group);
    let server = group.and_then(|group| state.external_server(group));
    not_checked_with(|name| server.is_some_and(|server| server.capabilities.iter().any(|has| has == name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_checked_only_with_its_capability() {
        for (capabilities, expected) in [
            (&[][..], &["F7", "F8", "F11", "F12"][..]),
            (&[SEES_TLS][..], &["F8", "F11", "F12"][..]),
            (&[SEES_TLS, "read_verifiers"][..], &["F8", "F12"][..]),
        ] {
            let rules = not_checked_with(|name| capabilities.contains(&name));
            let codes: Vec<&str> = rules.iter().map(|one| one.rule.code()).collect();
            assert_eq!(codes, expected);
        }
    }
}
