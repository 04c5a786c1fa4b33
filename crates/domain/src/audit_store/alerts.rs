//! What the leader knows of members' auditing, and the alerts and the caveats of a search that follow from it.

use std::collections::BTreeMap;

use crate::alert::Kind;
use crate::group::Member;
use crate::group::features::{self, Feature};
use crate::ids::{Stamp, TenantId};
use crate::plan::AgentLiveness;
use crate::plan::alerts::AlertEvaluation;
use crate::state::State;
use crate::values::Name;

/// What an agent lists with its steps if it records what happens in PostgreSQL.
pub const CAPABILITY: &str = "audit_log";
/// The action of the record, and the kind of the report, that a use of `reeve-agent psql` leaves.
pub const EMERGENCY_ACCESS: &str = "EMERGENCY ACCESS";
/// An older report counts as missing.
const FRESH_MS: u64 = 30_000;
/// Records that wait for longer raise an alert.
const STALLED_MS: u64 = 30_000;
/// A break keeps its alert open for as long as an agent reports a problem.
const BREAK_MS: u64 = 3_600_000;
/// The members that one caveat names.
const NAMED_MAX: usize = 5;

/// A member's last report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub received: Stamp,
    /// Its logging was changed, or something happened that it did not log.
    pub tampering: Vec<String>,
    pub gaps: Vec<String>,
    /// Who last opened psql as superuser, if that was in the last hour.
    pub emergency_access: Option<String>,
    /// Since when it has had segments without any being stored.
    pub stalled_since: Option<Stamp>,
    /// It has more segments than it could send.
    pub has_backlog: bool,
    /// Why its segments were last not stored.
    pub error: String,
}

/// What one leader has received and tried.
#[derive(Clone, Debug, Default)]
pub struct Reports {
    pub members: BTreeMap<Name, Report>,
    /// The last attempt to forward records. `None` before the first.
    pub forwarding: Option<Result<(), String>>,
}

impl Reports {
    fn of(&self, member: &Name, now: Stamp) -> Option<&Report> {
        let report = self.members.get(member);
        report.filter(|report| now.millis_since(report.received) <= FRESH_MS)
    }
}

/// Each member, and whether its server's log is the provider's.
fn members(state: &State) -> impl Iterator<Item = (&Member, bool)> {
    state.groups.values().flat_map(move |group| {
        let is_providers = features::lacks(state, &group.name, Feature::AuditLog);
        group.members.iter().map(move |member| (member, is_providers))
    })
}

/// Adds the alerts about auditing to an evaluation. Those of a member without a recent report stay as they are.
pub fn evaluate(
    evaluation: &mut AlertEvaluation,
    state: &State,
    reports: &Reports,
    liveness: &AgentLiveness,
    now: Stamp,
) {
    match &reports.forwarding {
        None => evaluation.cannot_tell(Kind::AuditForwardingStalled, super::RESOURCE),
        Some(Err(why)) => evaluation.say(Kind::AuditForwardingStalled, super::RESOURCE, why.clone()),
        Some(Ok(())) => {}
    }
    for (member, is_providers) in members(state) {
        if is_providers || !member.facts.steps.contains(CAPABILITY) {
            continue;
        }
        let (name, report) = (member.name.as_str(), reports.of(&member.name, now));
        let broken = state.audit_store.breaks.get(&member.name);
        let broken = broken.filter(|broken| now.millis_since(broken.at) < BREAK_MS);
        let mut gaps: Vec<String> = broken.map(|broken| broken.detail.clone()).into_iter().collect();
        gaps.extend(report.iter().flat_map(|report| report.gaps.clone()));
        if !gaps.is_empty() {
            evaluation.say_all(Kind::AuditLogGap, name, &gaps);
        }
        let Some(report) = report else {
            for kind in [
                Kind::AuditLoggingChanged,
                Kind::AuditLogGap,
                Kind::AuditRecordsNotStored,
                Kind::EmergencyAccess,
            ] {
                evaluation.cannot_tell(kind, name);
            }
            match liveness.hears(&member.name, now) {
                true => evaluation.say(Kind::AuditLogSilent, name, "its agent sends heartbeats".to_owned()),
                false => evaluation.cannot_tell(Kind::AuditLogSilent, name),
            }
            continue;
        };
        if !report.tampering.is_empty() {
            evaluation.say_all(Kind::AuditLoggingChanged, name, &report.tampering);
        }
        if let Some(detail) = &report.emergency_access {
            evaluation.say(Kind::EmergencyAccess, name, detail.clone());
        }
        // Without any store, BackupStoreMissing says what to do.
        match report.stalled_since.filter(|_| !state.backup_stores.is_empty()) {
            Some(since) if now.millis_since(since) >= STALLED_MS => {
                let why = Some(report.error.as_str()).filter(|why| !why.is_empty());
                let why = why.unwrap_or("the store has not answered");
                evaluation.say(Kind::AuditRecordsNotStored, name, why.to_owned());
            }
            Some(_) => evaluation.cannot_tell(Kind::AuditRecordsNotStored, name),
            None => {}
        }
    }
}

/// The members' records that a search of these tenants cannot see. No tenants: all of them.
pub fn not_searched(state: &State, reports: &Reports, tenants: &[TenantId], now: Stamp) -> Vec<String> {
    let is_concerned = |member: &&Member| {
        let may_report = |tenant| super::tenants::may_report(state, &member.name, tenant);
        tenants.is_empty() || tenants.iter().any(may_report)
    };
    let mut causes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (member, is_providers) in members(state) {
        let cause = match reports.of(&member.name, now) {
            _ if is_providers => "whose server is external: its log is the provider's",
            _ if !member.facts.steps.contains(CAPABILITY) => "whose agent is too old to record them",
            None => "which has not reported lately, so its newest are missing",
            Some(report) if report.has_backlog => "which has more waiting for the store than it could send",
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
