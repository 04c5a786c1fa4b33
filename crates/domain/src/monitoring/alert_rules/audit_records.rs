//! The alerts about PostgreSQL's audit records:
//! gaps, changed logging, emergency access, and records that are not stored.

use std::collections::BTreeSet;

use super::AlertEvaluation;
use crate::audit::store::RESOURCE;
use crate::audit::store::reports::{CAPABILITY, Reports, members};
use crate::group::liveness::AgentLiveness;
use crate::ids::Stamp;
use crate::machine::state::State;
use crate::monitoring::alert::Kind;

/// An alert is raised if audit records have waited this long to be stored.
const STALLED_MS: u64 = 30_000;
/// How long `AuditLogGap` stays open after a break in a member's hash chain of audit records. This matches the time
/// for which an agent keeps reporting a gap that it has detected itself.
const BREAK_MS: u64 = 3_600_000;

/// Adds the alerts about auditing to an evaluation. If a member has no recent report, its alerts stay as they are.
pub fn evaluate(
    evaluation: &mut AlertEvaluation,
    state: &State,
    reports: &Reports,
    liveness: &AgentLiveness,
    now: Stamp,
) {
    match &reports.forwarding {
        None => evaluation.mark_unknown(Kind::AuditForwardingStalled, RESOURCE),
        Some(Err(why)) => evaluation.raise(Kind::AuditForwardingStalled, RESOURCE, why.clone()),
        Some(Ok(())) => {}
    }
    let in_use = super::groups_in_use(state).flat_map(|group| &group.members);
    let in_use: BTreeSet<_> = in_use.map(|member| &member.name).collect();
    for (member, is_providers) in members(state) {
        if is_providers || !in_use.contains(&member.name) || !member.facts.steps.contains(CAPABILITY) {
            continue;
        }
        let (name, report) = (member.name.as_str(), reports.of(&member.name, now));
        let broken = state.audit_store.breaks.get(&member.name);
        let broken = broken.filter(|broken| now.millis_since(broken.at) < BREAK_MS);
        let mut gaps: Vec<String> = broken.map(|broken| broken.detail.clone()).into_iter().collect();
        gaps.extend(report.iter().flat_map(|report| report.gaps.clone()));
        if !gaps.is_empty() {
            evaluation.raise_all(Kind::AuditLogGap, name, &gaps);
        }
        let Some(report) = report else {
            for kind in [
                Kind::AuditLoggingChanged,
                Kind::AuditLogGap,
                Kind::AuditRecordsNotStored,
                Kind::EmergencyAccess,
            ] {
                evaluation.mark_unknown(kind, name);
            }
            match liveness.has_recent_heartbeat(&member.name, now) {
                // The detail means: the agent is alive, but sends no audit reports.
                true => evaluation.raise(Kind::AuditLogSilent, name, "its agent sends heartbeats".to_owned()),
                false => evaluation.mark_unknown(Kind::AuditLogSilent, name),
            }
            continue;
        };
        if !report.tampering.is_empty() {
            evaluation.raise_all(Kind::AuditLoggingChanged, name, &report.tampering);
        }
        if let Some(detail) = &report.emergency_access {
            evaluation.raise(Kind::EmergencyAccess, name, detail.clone());
        }
        // If no backup store exists, skip this alert. `BackupStoreMissing` is raised instead.
        match report.stalled_since.filter(|_| !state.backup_stores.is_empty()) {
            Some(since) if now.millis_since(since) >= STALLED_MS => {
                let why = Some(report.error.as_str()).filter(|why| !why.is_empty());
                let why = why.unwrap_or("the store has not answered");
                evaluation.raise(Kind::AuditRecordsNotStored, name, why.to_owned());
            }
            Some(_) => evaluation.mark_unknown(Kind::AuditRecordsNotStored, name),
            None => {}
        }
    }
}
