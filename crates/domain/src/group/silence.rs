//! Records which members have stopped sending heartbeats.
//!
//! Heartbeats stay in the leader's memory, but the state machine needs to know of silent members when it places a
//! tenant. So the leader commits the start and the end of each silence. A silent member's status is shown as unknown.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::MemberStatus;
use crate::group::liveness::{AGENT_SILENT_MS, AgentLiveness};
use crate::ids::Stamp;
use crate::machine::audit_resource::AuditResource;
use crate::machine::state::{Change, State};
use crate::tenant::Tenant;
use crate::values::Name;

/// How often the leader calls [`Detector::round`].
pub const ROUND_MS: u64 = 250;
const SILENT_ROUNDS: u64 = AGENT_SILENT_MS / ROUND_MS;
/// The most names in each list of one report. The rest go into the next report.
const NAMES_MAX: usize = 100;

/// The command that the leader proposes when members stop or resume sending heartbeats.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    pub began: Vec<Name>,
    pub ended: Vec<Name>,
}

/// Finds silent members during one leader's term.
///
/// The detector counts its own rounds instead of elapsed time. Otherwise a leader that is new, was frozen or had a
/// clock jump would find every heartbeat overdue, and mark every member as silent. An overloaded leader runs fewer
/// rounds, and therefore waits longer.
#[derive(Debug, Default)]
pub struct Detector {
    /// Each member's last heartbeat, and the rounds since it arrived.
    quiet: BTreeMap<Name, (Option<Stamp>, u64)>,
}

impl Detector {
    /// Returns a report of the silences that have begun or ended and are not yet recorded in State.
    pub fn round(&mut self, state: &State, liveness: &AgentLiveness) -> Option<Report> {
        let before = std::mem::take(&mut self.quiet);
        let members = state.groups.values().flat_map(|group| &group.members);
        for member in members.filter(|member| member.status != MemberStatus::Joining) {
            let seen = liveness.agents.get(&member.name).map(|heartbeat| heartbeat.seen);
            let unchanged = before.get(&member.name).filter(|(last, _)| *last == seen);
            let rounds = unchanged.map_or(0, |(_, rounds)| rounds + 1);
            self.quiet.insert(member.name.clone(), (seen, rounds));
        }
        let has_begun = |name: &&Name| self.quiet[*name].1 >= SILENT_ROUNDS && !state.is_silent(name);
        let has_ended = |name: &&Name| {
            let quiet = self.quiet.get(*name);
            quiet.is_none_or(|(seen, rounds)| seen.is_some() && *rounds < SILENT_ROUNDS)
        };
        let report = Report {
            began: first(self.quiet.keys().filter(has_begun)),
            ended: first(state.silent.iter().filter(has_ended)),
        };
        (report != Report::default()).then_some(report)
    }
}

fn first<'a>(names: impl Iterator<Item = &'a Name>) -> Vec<Name> {
    names.take(NAMES_MAX).cloned().collect()
}

/// Whether a member's last report can be shown as current.
///
/// The report is not current if `State` records the member as silent. Tenant placement uses the same record, so the
/// displayed status agrees with placement. As a fallback, this also checks the heartbeat's age, because a silence
/// cannot be committed while there is no leader or the cluster version is below 11.
pub fn is_current(state: &State, liveness: &AgentLiveness, member: &Name, now: Stamp) -> bool {
    let heartbeat = liveness.agents.get(member);
    !state.is_silent(member)
        && heartbeat.is_some_and(|last| now.millis_since(last.seen) <= 2 * AGENT_SILENT_MS)
}

impl State {
    /// Whether the leader has recorded that a member's agent sends no heartbeats.
    pub fn is_silent(&self, member: &Name) -> bool {
        self.silent.contains(member)
    }

    /// Whether the primary of a tenant's group is silent.
    pub fn is_on_silent_group(&self, tenant: &Tenant) -> bool {
        let group = self.groups.get(&tenant.placement.group);
        group.is_some_and(|group| self.is_silent(&group.primary))
    }
}

impl Report {
    pub(crate) fn summary(&self) -> String {
        let began = self.began.iter().map(|name| format!("{name} is silent"));
        let ended = self.ended.iter().map(|name| format!("{name} is no longer silent"));
        began.chain(ended).collect::<Vec<_>>().join(", ")
    }
}

pub(crate) fn report(state: &mut State, report: Report) -> Change {
    let mut has_changed = false;
    for name in report.began {
        has_changed |= state.silent.insert(name).is_none();
    }
    for name in &report.ended {
        has_changed |= state.silent.remove(name).is_some();
    }
    match has_changed {
        true => Change::of(AuditResource::SilentMembers),
        false => Change::none(),
    }
}
