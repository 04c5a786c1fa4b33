//! Tracks the reports that members send about their audit logging, and explains which records a search will miss.

use std::collections::BTreeMap;

use crate::group::Member;
use crate::group::external::features::{self, Feature};
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::values::Name;

/// The capability that an agent reports if it records what happens in PostgreSQL.
pub const CAPABILITY: &str = "audit_log";
/// Marks a use of `reeve-agent psql`. The same string serves as the audit record's action and as the report's kind.
pub const EMERGENCY_ACCESS: &str = "EMERGENCY ACCESS";
/// A report that is older than this counts as missing.
const FRESH_MS: u64 = 30_000;
/// The maximum number of members that one caveat lists by name. See [`not_searched`].
const NAMED_MAX: usize = 5;

/// A member's last report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub received: Stamp,
    /// Signs of tampering: the server's logging settings were changed, or something happened that was not logged.
    pub tampering: Vec<String>,
    pub gaps: Vec<String>,
    /// The last person who opened psql as superuser within the past hour.
    pub emergency_access: Option<String>,
    /// Set while the member has segments (batches of audit records) that are waiting to be stored. None of the
    /// member's segments has been stored since this time.
    pub stalled_since: Option<Stamp>,
    /// The member has more segments waiting than it was able to send.
    pub has_backlog: bool,
    /// Why the last attempt to store the member's segments failed.
    pub error: String,
}

/// The reports that the current leader has received, and the result of forwarding records to the SIEM.
#[derive(Clone, Debug, Default)]
pub struct Reports {
    pub members: BTreeMap<Name, Report>,
    /// The result of the last attempt to forward records. `None` before the first attempt.
    pub forwarding: Option<Result<(), String>>,
}

impl Reports {
    pub(crate) fn of(&self, member: &Name, now: Stamp) -> Option<&Report> {
        let report = self.members.get(member);
        report.filter(|report| now.millis_since(report.received) <= FRESH_MS)
    }
}

/// Lists all members. The flag is true if the member's server log is controlled by a hosting provider.
pub(crate) fn members(state: &State) -> impl Iterator<Item = (&Member, bool)> {
    state.groups.values().flat_map(move |group| {
        let is_providers = features::lacks(state, &group.name, Feature::AuditLog);
        group.members.iter().map(move |member| (member, is_providers))
    })
}

/// Returns the caveats for a search of these tenants. Each caveat names members whose records are missing from the
/// search, and gives the cause. Empty `tenants` means all tenants.
pub fn not_searched(state: &State, reports: &Reports, tenants: &[TenantId], now: Stamp) -> Vec<String> {
    let is_concerned = |member: &&Member| {
        let may_report = |tenant| super::tenants::may_report(state, &member.name, tenant);
        tenants.is_empty() || tenants.iter().any(may_report)
    };
    let mut causes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (member, is_providers) in members(state) {
        let cause = match reports.of(&member.name, now) {
            _ if is_providers => "whose server is external: its log is the provider's",
            _ if member.never_reported(state).is_some() => "whose agent has not reported since it joined",
            None => "which has not reported lately, so its newest records are missing",
            Some(report) if report.has_backlog => "which has more records waiting than it could send",
            Some(_) => continue,
        };
        if is_concerned(&member) {
            causes.entry(cause).or_default().push(member.name.as_str());
        }
    }
    let sentence = |(cause, names): (&str, Vec<&str>)| {
        let mut named = names[..names.len().min(NAMED_MAX)].join(", ");
        if names.len() > NAMED_MAX {
            named.push_str(&format!(" and {} more", names.len() - NAMED_MAX));
        }
        format!("some of PostgreSQL's records of {named}, {cause}")
    };
    causes.into_iter().map(sentence).collect()
}
