//! Adds up the members' sessions by application, for the CLI and the console.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use reeve_proto::v1::{ApplicationSessions, MemberActivity};

/// The applications of all members together, those with the most sessions first.
pub fn applications(members: &[MemberActivity]) -> Vec<ApplicationSessions> {
    let mut sums: BTreeMap<&str, ApplicationSessions> = BTreeMap::new();
    for one in members.iter().flat_map(|member| &member.applications) {
        let sum = sums.entry(one.application.as_str()).or_default();
        sum.application.clone_from(&one.application);
        sum.session_count += one.session_count;
        sum.active_count += one.active_count;
        sum.idle_in_transaction_count += one.idle_in_transaction_count;
        sum.waiting_count += one.waiting_count;
        sum.cancellable_count += one.cancellable_count;
        sum.oldest_transaction_ms = sum.oldest_transaction_ms.max(one.oldest_transaction_ms);
    }
    let mut all: Vec<ApplicationSessions> = sums.into_values().collect();
    all.sort_by_key(|one| Reverse(one.session_count));
    all
}

/// How many sessions of `application` may be ended on these members.
pub fn cancellable_count(members: &[MemberActivity], application: &str) -> u32 {
    let all = members.iter().flat_map(|member| &member.applications);
    all.filter(|one| one.application == application).map(|one| one.cancellable_count).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_application_is_added_up_over_the_members() {
        let member = |groups: &[(&str, u32)]| {
            let group = |(name, count): &(&str, u32)| ApplicationSessions {
                application: (*name).to_owned(),
                session_count: *count,
                cancellable_count: *count,
                oldest_transaction_ms: Some(u64::from(*count)),
                ..Default::default()
            };
            MemberActivity { applications: groups.iter().map(group).collect(), ..Default::default() }
        };
        let members = [member(&[("", 4), ("web", 3)]), member(&[("web", 2)])];
        let all = applications(&members);
        let found: Vec<_> = all
            .iter()
            .map(|one| (one.application.as_str(), one.session_count, one.oldest_transaction_ms))
            .collect();
        assert_eq!(found, [("web", 5, Some(3)), ("", 4, Some(4))]);
        assert_eq!(["web", "", "Web"].map(|name| cancellable_count(&members, name)), [5, 4, 0]);
    }
}
