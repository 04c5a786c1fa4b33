//! Handles the reports that primaries send about their streams. Reports stay in the leader's memory, and only
//! important changes are committed to the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::status::Phase;
use super::{Position, Refused, Stream, edit, last_event};
use crate::group::replication::Lsn;
use crate::ids::{Stamp, StreamId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// How often a stream's position is committed when nothing else has changed.
const POSITION_EVERY_MS: u64 = 600_000;
const REFUSED_MAX: usize = 32;
const TEXT_CHARS_MAX: usize = 1_000;

/// The last report on each stream.
pub type Observations = BTreeMap<StreamId, Observed>;

/// One report on one stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observed {
    pub agent: Name,
    pub received: Stamp,
    pub generation: u64,
    pub phase: Phase,
    /// The agent has found that the stream's tables can be streamed. This stays true after a later failure.
    pub accepted: bool,
    pub position: Option<Position>,
    pub lag_bytes: u64,
    pub lag_seconds: u64,
    pub error: String,
    /// Why the stream cannot continue from its position. Empty if it can.
    pub gap: String,
    /// What blocks the stream, as a sentence that begins with "waiting for". Empty if the stream is not waiting.
    pub waiting: String,
    /// The tables that are being sent again, and why.
    pub resending: String,
    /// The number of the last edit that the sink has caught up with, by storing all the affected tables.
    pub applied_edit: u64,
    /// The last proposed edit that the agent has checked.
    pub checked_proposal: u64,
    /// Why the agent refused `checked_proposal`. Empty if the check passed.
    pub proposal_error: String,
    /// The stream has ended, and the sink has stored the final event that announces this.
    pub ended: bool,
}

/// The parts of a primary's reports that must be committed to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    pub agent: Name,
    pub updates: Vec<Update>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Update {
    pub stream: StreamId,
    /// The update is ignored unless the stream is still in this generation.
    pub generation: u64,
    #[serde(rename = "news")]
    pub body: ReportBody,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum ReportBody {
    Accepted,
    Refused(String),
    Gap(String),
    Position(Position),
    /// The sink has caught up with the edit that has this number.
    Applied(u64),
    /// The agent has checked a proposed edit. `error` is empty if the check passed.
    Checked {
        proposal: u64,
        error: String,
    },
    /// The sink has stored the stream's final event.
    Ended,
}

/// Makes a text from an agent safe to store and show, by replacing control characters and limiting the length.
pub fn printable(text: &str) -> String {
    let plain = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    plain.take(TEXT_CHARS_MAX).collect()
}

/// The stream with this id, if this agent is the primary of its tenant's group.
pub fn run_by<'a>(state: &'a State, agent: &Name, id: &StreamId) -> Option<&'a Stream> {
    let stream = state.cdc.streams.get(id)?;
    let group = state.groups.get(&state.tenants.get(&stream.tenant)?.placement.group)?;
    state.is_primary(group, agent).then_some(stream)
}

/// Returns a report to commit if any update is urgent. The report then includes every new position, urgent or not. The
/// streams' `POSITION_EVERY_MS` intervals therefore restart together, and one commit can cover them all next time.
pub fn plan(state: &State, agent: &Name, observed: &Observations, now: Stamp) -> Option<Report> {
    let (mut updates, mut is_due) = (Vec::new(), false);
    let mut examined = BTreeSet::new();
    for (id, seen) in observed {
        let mut all = Vec::new();
        if let Some(stream) = run_by(state, agent, id).filter(|stream| stream.generation == seen.generation) {
            // List the position before the updates about edits. An edit must not be recorded as applied without the
            // position at which the sink had stored the edit's rows.
            all.extend(unrecorded(state, stream, seen, now));
            let of_edits = unrecorded_edits(state, stream, seen, &mut examined);
            all.extend(of_edits.into_iter().map(|body| (body, true)));
        }
        if seen.ended && is_ended(state, agent, id, seen.generation) {
            all.push((ReportBody::Ended, true));
        }
        for (body, is_urgent) in all {
            is_due |= is_urgent;
            updates.push(Update { stream: id.clone(), generation: seen.generation, body });
        }
    }
    is_due.then(|| Report { agent: agent.clone(), updates })
}

/// Returns the part of a report that is not yet in the state, and whether that part must be committed now.
fn unrecorded(state: &State, stream: &Stream, seen: &Observed, now: Stamp) -> Option<(ReportBody, bool)> {
    if seen.phase == Phase::Refused && !state.cdc.definitions.get(&stream.definition)?.accepted {
        return Some((ReportBody::Refused(seen.error.clone()), true));
    }
    if !seen.gap.is_empty() {
        return Some((ReportBody::Gap(seen.gap.clone()), true));
    }
    let Some(position) = seen.position.filter(|position| advances(stream, *position)) else {
        let has_passed = seen.accepted
            || matches!(seen.phase, Phase::AwaitingRestart | Phase::Snapshot | Phase::Streaming);
        return (has_passed && !stream.accepted).then_some((ReportBody::Accepted, true));
    };
    let is_urgent = stream.position.is_none_or(|stored| {
        position.epoch != stored.epoch || now.millis_since(stream.position_time) >= POSITION_EVERY_MS
    });
    Some((ReportBody::Position(position), is_urgent))
}

/// Returns a report's updates about edits. `examined` holds the definitions for which `edit::is_checked` has already
/// been called, so that it is called only once for each definition.
fn unrecorded_edits<'a>(
    state: &State,
    stream: &'a Stream,
    seen: &Observed,
    examined: &mut BTreeSet<&'a StreamId>,
) -> Vec<ReportBody> {
    let Some(definition) = state.cdc.definitions.get(&stream.definition) else {
        return Vec::new();
    };
    let (edits, mut all) = (&definition.edits, Vec::new());
    if stream.outdated_by != 0 && seen.applied_edit == edits.in_force {
        all.push(ReportBody::Applied(seen.applied_edit));
    }
    let proposal = edits.pending();
    // A proposal takes effect only when a check is committed. But the last missing check can also become unnecessary,
    // because its tenant leaves or its agent stops reporting. In that case, commit an earlier check again.
    let mut is_complete =
        || examined.insert(&stream.definition) && edit::is_checked(state, &stream.definition);
    if proposal != 0 && seen.checked_proposal == proposal && (stream.checked != proposal || is_complete()) {
        let error = seen.proposal_error.clone();
        all.push(ReportBody::Checked { proposal, error });
    }
    all
}

fn is_ended(state: &State, agent: &Name, id: &StreamId, generation: u64) -> bool {
    last_event::run_by(state, agent, id).is_some_and(|ended| ended.generation == generation)
}

fn advances(stream: &Stream, position: Position) -> bool {
    stream.position.is_none_or(|stored| position.lsn > stored.lsn)
}

impl Report {
    pub(super) fn summary(&self) -> String {
        let parts = self.updates.iter().map(|update| {
            let what = match &update.body {
                ReportBody::Accepted => "accepted".to_owned(),
                ReportBody::Refused(_) => "refused".to_owned(),
                ReportBody::Gap(_) => format!("gap after generation {}", update.generation),
                ReportBody::Position(position) => format!("at {}", Lsn(position.lsn)),
                ReportBody::Applied(edit) => format!("applied edit {edit}"),
                ReportBody::Checked { proposal, error } if error.is_empty() => {
                    format!("accepted edit {proposal}")
                }
                ReportBody::Checked { proposal, .. } => format!("refused edit {proposal}"),
                ReportBody::Ended => "sent its last event".to_owned(),
            };
            format!("{} {what}", update.stream)
        });
        parts.collect::<Vec<_>>().join(", ")
    }
}

pub(super) fn apply(state: &mut State, at: Stamp, report: Report) -> Change {
    let before = state.cdc.clone();
    let mut checked = BTreeSet::new();
    for update in report.updates {
        if update.body == ReportBody::Ended
            && is_ended(state, &report.agent, &update.stream, update.generation)
        {
            state.cdc.ended.remove(&update.stream);
        }
        let stream = run_by(state, &report.agent, &update.stream);
        if let Some(stream) = stream.filter(|stream| stream.generation == update.generation).cloned() {
            if let ReportBody::Checked { proposal, error } = &update.body {
                edit::record_check(state, &stream, *proposal, error);
                checked.insert(stream.definition);
            } else {
                record(state, at, stream, update.body);
            }
        }
    }
    for id in &checked {
        edit::settle(state, id);
    }
    edit::prune(&mut state.cdc);
    match state.cdc == before {
        true => Change::none(),
        false => Change::of(AuditResource::AgentStreams(report.agent)),
    }
}

fn record(state: &mut State, at: Stamp, mut stream: Stream, body: ReportBody) {
    let cdc = &mut state.cdc;
    let Some(definition) = cdc.definitions.get_mut(&stream.definition) else {
        return;
    };
    match body {
        ReportBody::Refused(why) if !definition.accepted => {
            cdc.remove_definition(&stream.definition);
            cdc.refused.push(Refused { id: stream.definition, tenant: stream.tenant, why });
            if cdc.refused.len() > REFUSED_MAX {
                cdc.refused.remove(0);
            }
            return;
        }
        ReportBody::Gap(why) => stream.begin_generation(&why),
        ReportBody::Position(position) if advances(&stream, position) => {
            (stream.position, stream.position_time) = (Some(position), at);
            stream.accepted = true;
        }
        ReportBody::Accepted => stream.accepted = true,
        ReportBody::Applied(edit) if edit == definition.edits.in_force => stream.outdated_by = 0,
        ReportBody::Refused(_)
        | ReportBody::Position(_)
        | ReportBody::Applied(_)
        | ReportBody::Checked { .. }
        | ReportBody::Ended => {}
    }
    if stream.accepted && !definition.accepted {
        Arc::make_mut(definition).accepted = true;
    }
    cdc.streams.insert(stream.id.clone(), stream);
}
