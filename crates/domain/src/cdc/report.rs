//! What primaries report about streams. It stays in the leader's memory, and little of it is committed.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::status::Phase;
use super::{Position, RESOURCE_PREFIX, Refused, Stream};
use crate::ids::{Stamp, StreamId};
use crate::state::{Change, State};
use crate::values::Name;

/// A position that merely advances is committed this often.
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
    /// Its tables have passed the check, whatever has failed since.
    pub accepted: bool,
    pub position: Option<Position>,
    pub lag_bytes: u64,
    pub lag_seconds: u64,
    pub error: String,
    /// Why the stream cannot continue from its position. Empty if it can.
    pub gap: String,
}

/// What must be committed of a primary's reports.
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
    /// The update is ignored in any other.
    pub generation: u64,
    pub news: News,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum News {
    Accepted,
    Refused(String),
    Gap(String),
    Position(Position),
}

/// An agent's text as it is stored and shown.
pub fn printable(text: &str) -> String {
    let plain = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    plain.take(TEXT_CHARS_MAX).collect()
}

/// The stream with this id, if this agent is the primary of its tenant's group.
pub fn run_by<'a>(state: &'a State, agent: &Name, id: &StreamId) -> Option<&'a Stream> {
    let stream = state.cdc.streams.get(id)?;
    let group = state
        .groups
        .get(&state.tenants.get(&stream.tenant)?.placement.group)?;
    state.is_primary(group, agent).then_some(stream)
}

/// What to commit, if anything cannot wait. Positions that could wait come along, so a group has one timer.
pub fn plan(state: &State, agent: &Name, observed: &Observations, now: Stamp) -> Option<Report> {
    let (mut updates, mut is_due) = (Vec::new(), false);
    for (id, seen) in observed {
        let stream = run_by(state, agent, id).filter(|stream| stream.generation == seen.generation);
        if let Some((news, is_urgent)) = stream.and_then(|stream| news(state, stream, seen, now)) {
            is_due |= is_urgent;
            updates.push(Update {
                stream: id.clone(),
                generation: seen.generation,
                news,
            });
        }
    }
    is_due.then(|| Report {
        agent: agent.clone(),
        updates,
    })
}

/// What State lacks of a report, and whether it must be committed now.
fn news(state: &State, stream: &Stream, seen: &Observed, now: Stamp) -> Option<(News, bool)> {
    if seen.phase == Phase::Refused && !state.cdc.definitions.get(&stream.definition)?.accepted {
        return Some((News::Refused(seen.error.clone()), true));
    }
    if !seen.gap.is_empty() {
        return Some((News::Gap(seen.gap.clone()), true));
    }
    let Some(position) = seen.position.filter(|position| advances(stream, *position)) else {
        let has_passed = seen.accepted
            || matches!(
                seen.phase,
                Phase::AwaitingRestart | Phase::Snapshot | Phase::Streaming
            );
        return (has_passed && !stream.accepted).then_some((News::Accepted, true));
    };
    let is_urgent = stream.position.is_none_or(|stored| {
        position.epoch != stored.epoch || now.millis_since(stream.position_time) >= POSITION_EVERY_MS
    });
    Some((News::Position(position), is_urgent))
}

fn advances(stream: &Stream, position: Position) -> bool {
    stream.position.is_none_or(|stored| position.lsn > stored.lsn)
}

impl Report {
    pub(super) fn summary(&self) -> String {
        let parts = self.updates.iter().map(|update| {
            let what = match &update.news {
                News::Accepted => "accepted".to_owned(),
                News::Refused(_) => "refused".to_owned(),
                News::Gap(_) => format!("gap after generation {}", update.generation),
                News::Position(position) => format!("at {}", lsn_text(position.lsn)),
            };
            format!("{} {what}", update.stream)
        });
        parts.collect::<Vec<_>>().join(", ")
    }
}

/// As PostgreSQL writes it.
pub fn lsn_text(lsn: u64) -> String {
    format!("{:X}/{:X}", lsn >> 32, lsn & 0xffff_ffff)
}

pub(super) fn apply(state: &mut State, at: Stamp, report: Report) -> Change {
    let before = state.cdc.clone();
    for update in report.updates {
        let stream = run_by(state, &report.agent, &update.stream);
        if let Some(stream) = stream
            .filter(|stream| stream.generation == update.generation)
            .cloned()
        {
            record(state, at, stream, update.news);
        }
    }
    match state.cdc == before {
        true => Change::none(),
        false => Change::of(format!("{RESOURCE_PREFIX}agent/{}", report.agent)),
    }
}

fn record(state: &mut State, at: Stamp, mut stream: Stream, news: News) {
    let cdc = &mut state.cdc;
    let Some(definition) = cdc.definitions.get_mut(&stream.definition) else {
        return;
    };
    match news {
        News::Refused(why) if !definition.accepted => {
            cdc.remove_definition(&stream.definition);
            cdc.refused.push(Refused {
                id: stream.definition,
                tenant: stream.tenant,
                why,
            });
            if cdc.refused.len() > REFUSED_MAX {
                cdc.refused.remove(0);
            }
            return;
        }
        News::Gap(why) => stream.begin_generation(&why),
        News::Position(position) if advances(&stream, position) => {
            (stream.position, stream.position_time) = (Some(position), at);
            stream.accepted = true;
        }
        News::Accepted => stream.accepted = true,
        News::Refused(_) | News::Position(_) => {}
    }
    if stream.accepted && !definition.accepted {
        Arc::make_mut(definition).accepted = true;
    }
    cdc.streams.insert(stream.id.clone(), stream);
}
