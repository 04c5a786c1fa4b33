//! Decides whether a stream continues without a gap when its tenant moves to another group.
//!
//! ```text
//! source: refuse writes ─► mark the end of the changes ─► the sink has stored them ─┐
//! target: create a slot ─► publish the tables ─► mark the start ────────────────────┴─► switch
//! ```
//! A stream that continues begins a new generation, because it has a new slot and new positions. Its events keep the
//! generation of their snapshot, and an offset keeps their LSNs rising. The sink therefore notices nothing.

use serde::{Deserialize, Serialize};

use super::status::{self, Hold, View};
use super::{Position, Stream};
use crate::cluster::version::RELEASE_0_4;
use crate::group::Group;
use crate::ids::{Stamp, StreamId, TenantId};
use crate::machine::operation::{Goal, Operation, Task};
use crate::machine::state::State;
use crate::tenant::Tenant;
use crate::values::Name;

/// The capability that an agent reports if it can hand streams over, continue them, and open a first snapshot.
pub const CAPABILITY: &str = "cdc_move";
/// How far the LSNs of events jump in a move. Until the source's agent learns of the switch, it may still send a table
/// again. The IDs of those events must sort before the IDs of the target's events.
const LSN_MARGIN: u64 = 1 << 40;

/// A position that an agent has reported for a stream. See `StreamMark` in `cdc.proto`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mark {
    pub stream: StreamId,
    pub generation: u64,
    pub edit: u64,
    pub lsn: u64,
    pub tables_hash: u64,
}

/// What the agents have reported about the streams of a moving tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Handover {
    /// The end of the tenant's changes on the source.
    ends: Vec<Mark>,
    /// How far each sink has stored the source's changes.
    sent: Vec<Mark>,
    /// Where each stream starts on the target.
    starts: Vec<Mark>,
}

/// How the events of a stream are numbered after a move without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Continued {
    /// The generation of the last snapshot.
    pub generation: u64,
    pub lsn_offset: u64,
}

/// The streams that a move tries to continue on its target. Empty if the operation is not a move.
pub fn candidates<'a>(state: &'a State, operation: &Operation) -> Vec<View<'a>> {
    let Some(Task::Move(task)) = operation.task.as_deref() else {
        return Vec::new();
    };
    if !is_supported(state, &task.from, &task.to) {
        return Vec::new();
    }
    let mut views = status::views(state, Some(&task.from));
    views.retain(|view| view.stream.tenant == operation.tenant && view.stream.accepted && view.is_ordered());
    views
}

/// Says why a tenant cannot move, if it has a paused stream. The move would drop the slot that retains the stream's
/// unsent changes.
pub(crate) fn pause_obstacle(state: &State, tenant: &Tenant) -> Option<String> {
    Handover::default().pause_obstacle(state, tenant)
}

/// The streams for which a move may have created a slot in `group`.
pub fn arriving<'a>(state: &'a State, group: &Name) -> Vec<&'a Stream> {
    let is_arriving = |stream: &&Stream| {
        let Some(Task::Move(task)) = state.holder(&stream.tenant).and_then(|holder| holder.task.as_deref())
        else {
            return false;
        };
        task.to == *group
            && state.tenant(&stream.tenant).is_ok_and(|tenant| tenant.placement.group == task.from)
            && is_supported(state, &task.from, &task.to)
    };
    state.cdc.streams.values().filter(is_arriving).collect()
}

fn is_supported(state: &State, from: &Name, to: &Name) -> bool {
    is_supported_by(state, from) && is_supported_by(state, to)
}

/// Whether all agents of the group have [`CAPABILITY`]. A failover may make any of them the primary.
pub(super) fn is_supported_by(state: &State, group: &Name) -> bool {
    let is_able = |group: &Group| status::old_agent(group, CAPABILITY).is_none();
    state.cluster.version >= RELEASE_0_4 && state.group(group).is_ok_and(is_able)
}

impl Handover {
    pub fn is_empty(&self) -> bool {
        *self == Handover::default()
    }

    /// Whether the source has marked the end of this stream's changes.
    pub fn has_end(&self, stream: &Stream) -> bool {
        find(&self.ends, stream).is_some()
    }

    /// Records the result of a step.
    pub(crate) fn record(&mut self, goal: Goal, marks: &[Mark]) {
        match goal {
            Goal::FreezeWrites => self.ends = marks.to_vec(),
            Goal::ConfirmFreeze => self.sent = marks.to_vec(),
            Goal::FollowChanges => (self.ends, self.sent) = (marks.to_vec(), marks.to_vec()),
            Goal::SwapDatabase | Goal::FinishCopy => self.starts = marks.to_vec(),
            _ => {}
        }
    }

    /// Like [`pause_obstacle`], but ignores a stream whose sink has stored all changes of the source.
    pub(crate) fn pause_obstacle(&self, state: &State, tenant: &Tenant) -> Option<String> {
        // A stream without a position starts with a snapshot anyway.
        let is_unsent = |stream: &Stream| {
            stream.tenant == tenant.id && stream.position.is_some() && self.sent_end(stream).is_none()
        };
        if state.cluster.version < RELEASE_0_4 || !state.cdc.streams.values().any(is_unsent) {
            return None;
        }
        let views = status::views(state, Some(&tenant.placement.group));
        views.iter().filter(|view| is_unsent(view.stream)).find_map(|view| {
            let (id, Some(Hold::Paused(how))) = (&view.stream.id, &view.hold) else {
                return None;
            };
            Some(format!(
                "a move would lose the unsent changes of change stream {id}, which is paused ({how}); let it \
                 continue, or accept a gap with `reeve cdc resnapshot {id}`"
            ))
        })
    }

    /// The end of the stream's changes on the source, if its sink has stored them all.
    fn sent_end(&self, stream: &Stream) -> Option<&Mark> {
        let is_sent = |end: &&Mark| find(&self.sent, stream).is_some_and(|sent| sent.lsn >= end.lsn);
        // A slot can be past the end although the sink lacks its snapshot.
        find(&self.ends, stream).filter(is_sent).filter(|_| stream.position.is_some())
    }

    /// A warning for each stream that would not continue if the tenant switched now.
    pub(crate) fn warnings(
        &self,
        state: &State,
        tenant: &TenantId,
        (from, to): (&Name, &Name),
    ) -> Vec<String> {
        let warning = |view: &View<'_>| {
            let (stream, id) = (view.stream, &view.stream.id);
            let why = match is_supported(state, from, to) {
                true => self.check(state, stream).err()?,
                false => "an agent of one of the two groups is too old to continue it",
            };
            let what = match &view.hold {
                Some(Hold::Stopped(cause)) => format!("was not running: {cause}"),
                Some(Hold::Paused(how)) if stream.position.is_none() => format!("is paused: {how}"),
                Some(Hold::Paused(how)) => format!("is paused, and has a gap: {how}"),
                _ if !stream.accepted => format!(
                    "was not running: it was refused, or had not started; see `reeve cdc status {id}`"
                ),
                _ if stream.position.is_none() => {
                    format!("had not sent its snapshot, and starts over; see `reeve cdc status {id}`")
                }
                _ => format!("has a gap, and sends a new snapshot: {why}"),
            };
            Some(format!("change stream {id} {what}"))
        };
        let views = status::views(state, Some(from));
        let own =
            views.iter().filter(|view| view.stream.tenant == *tenant && state.cluster.version >= RELEASE_0_4);
        own.filter_map(warning).collect()
    }

    /// Begins the next generation of each of the tenant's streams, with or without a gap.
    pub(crate) fn switch(&self, state: &mut State, at: Stamp, tenant: &TenantId, (from, to): (&Name, &Name)) {
        let (is_supported, arrived) = (is_supported(state, from, to), state.revision.next());
        let epoch = state.group(to).map(|group| group.epoch).unwrap_or_default();
        let own = state.cdc.streams.values().filter(|stream| stream.tenant == *tenant);
        for mut stream in own.cloned().collect::<Vec<_>>() {
            match self.check(state, &stream) {
                Ok((end, start)) if is_supported => {
                    let last = end.lsn.saturating_add(stream.continued.map_or(0, |known| known.lsn_offset));
                    stream.continued = Some(Continued {
                        generation: stream.event_generation(),
                        lsn_offset: last.saturating_add(LSN_MARGIN).saturating_sub(start.lsn),
                    });
                    stream.generation = stream.generation.saturating_add(1);
                    (stream.position, stream.position_time) = (Some(Position { lsn: start.lsn, epoch }), at);
                }
                _ => {
                    // Skip the next generation. The target may have a slot for it, which the agent would mistake for
                    // the slot of an interrupted snapshot.
                    stream.generation = stream.generation.saturating_add(u64::from(is_supported));
                    stream.begin_generation(super::MOVED);
                }
            }
            stream.arrived = arrived;
            state.cdc.streams.insert(stream.id.clone(), stream);
        }
        super::edit::prune(&mut state.cdc);
    }

    /// Returns the stream's end on the source and its start on the target, or the reason why it cannot continue. The
    /// reasons are stored in the operation.
    fn check(&self, state: &State, stream: &Stream) -> Result<(&Mark, &Mark), &'static str> {
        let end = self.sent_end(stream).ok_or("its sink had not stored all changes of the source")?;
        let start = find(&self.starts, stream).ok_or("the target could not create its replication slot")?;
        let edit = state.cdc.definitions.get(&stream.definition).map(|known| known.edits.in_force);
        if edit != Some(end.edit) || edit != Some(start.edit) {
            return Err("it was edited during the switch");
        }
        match end.tables_hash == start.tables_hash {
            true => Ok((end, start)),
            false => Err("the target cannot stream the same tables as the source"),
        }
    }
}

fn find<'a>(marks: &'a [Mark], stream: &Stream) -> Option<&'a Mark> {
    marks.iter().find(|mark| mark.stream == stream.id && mark.generation == stream.generation)
}
