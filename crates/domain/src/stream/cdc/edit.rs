//! Edits of a stream's sink, secrets, tables and masking rules.
//!
//! ```text
//! Edit ─► tables or rules differ? ─ yes ─► Proposal ─► agents check it ─► takes effect, or is refused, as a whole
//!                                 └ no ──► takes effect
//! ```
//! An edit's number is the revision of its command. A restore of the registry advances the revision, so no number is
//! used twice, even after a restore.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::status::{self, View};
use super::{Cdc, Definition, EDIT_CAPABILITY, RULES_BYTES_MAX, Spec, Stream, command};
use crate::digest;
use crate::ids::StreamId;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::lineage;

/// The maximum number of earlier rule sets that one definition keeps.
pub const EARLIER_MAX: usize = 8;
/// The limit on the combined size of a definition's current, earlier and proposed rules. An agent receives all of them
/// in one message.
const ALL_RULES_BYTES_MAX: usize = 2 * RULES_BYTES_MAX;

/// Replaces a definition's spec.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Edit {
    pub spec: Spec,
    /// The value of `Edits::changed` when the caller read the definition. The edit is refused if the definition has
    /// been edited since then.
    pub base: u64,
}

/// A definition's edit history, and its pending edit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Edits {
    /// The revision at which an edit was last proposed or took effect.
    pub changed: u64,
    /// The number of the edit that set the current tables and masking rules. 0 if they were never edited.
    pub in_force: u64,
    pub proposal: Option<Proposal>,
    /// The last edit that did not take effect, and why.
    pub refused: Option<(u64, String)>,
    /// Earlier rules, oldest first. They are kept while a sink may still hold rows that were selected or masked by
    /// those rules.
    pub earlier: Vec<ReplacedDefinition>,
}

/// An edit that takes effect only after the agents have checked it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proposal {
    pub number: u64,
    pub spec: Spec,
}

/// Tables and masking rules that an edit has replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplacedDefinition {
    pub replaced_by: u64,
    pub tables: Vec<String>,
    #[serde(with = "serde_bytes")]
    pub mask: Option<Vec<u8>>,
}

impl Edits {
    pub fn is_empty(&self) -> bool {
        self.changed == 0
    }

    /// The number of the pending edit, or 0 if no edit is pending.
    pub fn pending(&self) -> u64 {
        self.proposal.as_ref().map_or(0, |proposal| proposal.number)
    }

    /// The earlier rules that this stream still needs, because its sink may hold rows that were sent using those rules.
    pub fn earlier_of(&self, stream: &Stream) -> impl Iterator<Item = &ReplacedDefinition> {
        let since = stream.outdated_by;
        let all = self.earlier.iter();
        all.filter(move |earlier| since != 0 && earlier.replaced_by >= since)
    }

    /// A hash that identifies a stream's current, earlier and proposed rules. It is computed from edit numbers, not
    /// from the rules themselves, and is never 0.
    pub fn rules_hash(&self, stream: &Stream) -> u64 {
        let hash = digest::of(&(&stream.id, self.in_force, stream.outdated_by, self.pending()));
        u64::from_be_bytes(hash.first_chunk().copied().unwrap_or_default()).max(1)
    }
}

pub(super) fn apply(state: &mut State, Edit { spec, base }: Edit) -> Result<Change, Refusal> {
    let (id, number) = (spec.id.clone(), state.revision.next().0);
    let known = definition(state, &id)?;
    if known.spec.source != spec.source {
        return Err(Refusal::StreamNotFound(id.to_string()));
    }
    if known.edits.changed != base {
        let why = format!("{id} was edited meanwhile; see `reeve cdc status {id}`, and try again");
        return Err(Refusal::field("stream", why));
    }
    check(state, known, &spec)?;
    let needs_check = !known.spec.has_rules_of(&spec) && !checkers(state, &id).is_empty();
    let change = command::change_of(&id, spec.source.tenant().cloned());

    refuse(&mut state.cdc, &id, "a later edit replaced it".to_owned());
    let proposal = Proposal { number, spec };
    match needs_check {
        true => edit_definition(&mut state.cdc, &id, |definition| {
            definition.edits.changed = number;
            definition.edits.proposal = Some(proposal);
        }),
        false => take_effect(state, proposal),
    }
    Ok(change)
}

/// Finds the definition to edit. A channel's definition has one stream for each tenant. Fails if `id` is such a
/// stream, because only the whole definition can be edited.
pub fn definition<'a>(state: &'a State, id: &StreamId) -> Result<&'a Definition, Refusal> {
    match (state.cdc.definitions.get(id), state.cdc.streams.get(id)) {
        (Some(definition), _) => Ok(definition),
        (None, Some(stream)) => {
            let parent = &stream.definition;
            let why = format!("{id} belongs to the channel's stream {parent}; edit that");
            Err(Refusal::field("stream", why))
        }
        (None, None) => Err(Refusal::StreamNotFound(id.to_string())),
    }
}

fn check(state: &State, known: &Definition, spec: &Spec) -> Result<(), Refusal> {
    // Check the sink only if the edit changes it. An operator must be able to rotate a stream's secret even if the
    // stream is stopped because its sink is no longer allowed.
    let has_new_sink = known.spec.sink != spec.sink;
    if has_new_sink {
        command::check_sink(state, &spec.sink)?;
    }
    for stream in state.cdc.named(&spec.id) {
        let tenant = state.tenant(&stream.tenant)?;
        if has_new_sink {
            status::check_region(tenant, &spec.sink).map_err(|why| Refusal::field("region", why))?;
        }
        command::check_agents(state.group(&tenant.placement.group)?, EDIT_CAPABILITY)?;
    }
    let earlier = &known.edits.earlier;
    let kept = earlier.iter().map(|old| super::rules_bytes(&old.tables, old.mask.as_deref()));
    let bytes = kept.sum::<usize>() + known.spec.rules_bytes() + spec.rules_bytes();
    let is_full = earlier.len() >= EARLIER_MAX || bytes > ALL_RULES_BYTES_MAX;
    let outdated = state.cdc.named(&spec.id).filter(|stream| stream.outdated_by != 0);
    match outdated.min_by_key(|stream| stream.outdated_by) {
        Some(Stream { id, .. }) if is_full && !known.spec.has_rules_of(spec) => {
            let why = format!(
                "{id} has not yet sent the tables that earlier edits changed; let it catch up, or run \
                 `reeve cdc resnapshot {id}`, and try again"
            );
            Err(Refusal::field("stream", why))
        }
        _ => Ok(()),
    }
}

/// The streams whose agents must check a proposal. A channel has one stream for each tenant. A stream is left out if
/// it never ran or if its agent has stopped reporting, so that it cannot block the edit for all other tenants.
pub fn checkers<'a>(state: &'a State, id: &StreamId) -> Vec<&'a Stream> {
    let mut views = status::views(state, None);
    views.retain(|view| view.stream.definition == *id && view.is_ordered());
    let is_running = |view: &View<'_>| view.stream.accepted && !state.is_on_silent_group(view.tenant);
    if views.iter().any(is_running) {
        views.retain(is_running);
    }
    views.into_iter().map(|view| view.stream).collect()
}

/// Whether every agent that must check a definition's proposal has done so.
pub(super) fn is_checked(state: &State, id: &StreamId) -> bool {
    let pending = state.cdc.definitions.get(id).map(|known| known.edits.pending());
    let checkers = checkers(state, id);
    !checkers.is_empty() && checkers.iter().all(|stream| Some(stream.checked) == pending)
}

/// Records one agent's check of a proposal. `error` is empty if the check passed.
pub(super) fn record_check(state: &mut State, stream: &Stream, number: u64, error: &str) {
    let id = &stream.definition;
    let definition = state.cdc.definitions.get(id);
    if number == 0 || definition.is_none_or(|known| known.edits.pending() != number) {
        return;
    }
    if !error.is_empty() && checkers(state, id).iter().any(|one| one.id == stream.id) {
        // Refer to the tenant by its id, not its slug, because this text stays in the state after the tenant is
        // deleted.
        let why = match stream.id == *id {
            true => error.to_owned(),
            false => format!("tenant {}: {error}", stream.tenant),
        };
        refuse(&mut state.cdc, id, why);
    } else if let Some(stream) = state.cdc.streams.get_mut(&stream.id) {
        stream.checked = number;
    }
}

/// Lets a definition's proposal take effect if it has passed every check.
pub(super) fn settle(state: &mut State, id: &StreamId) {
    let definition = state.cdc.definitions.get(id).filter(|_| is_checked(state, id));
    if let Some(proposal) = definition.and_then(|known| known.edits.proposal.clone()) {
        take_effect(state, proposal);
    }
}

fn refuse(cdc: &mut Cdc, id: &StreamId, why: String) {
    edit_definition(cdc, id, |definition| {
        if let Some(proposal) = definition.edits.proposal.take() {
            definition.edits.refused = Some((proposal.number, why));
        }
    });
}

fn take_effect(state: &mut State, Proposal { number, spec }: Proposal) {
    let (id, revision) = (spec.id.clone(), state.revision.next().0);
    lineage::remember_sinks(state, |stream| stream.definition == id);
    let cdc = &mut state.cdc;
    let mut has_new_rules = false;
    edit_definition(cdc, &id, |definition| {
        let old = std::mem::replace(&mut definition.spec, spec);
        let edits = &mut definition.edits;
        (edits.changed, edits.proposal) = (revision, None);
        has_new_rules = !old.has_rules_of(&definition.spec);
        if has_new_rules {
            edits.in_force = number;
            edits.earlier.push(ReplacedDefinition {
                replaced_by: number,
                tables: old.tables,
                mask: old.mask,
            });
        }
    });
    cdc.edit_streams(
        |stream| has_new_rules && stream.definition == id && stream.outdated_by == 0,
        |stream| stream.outdated_by = number,
    );
    prune(cdc);
}

/// Drops the earlier rules that no stream needs.
pub(super) fn prune(cdc: &mut Cdc) {
    for (id, definition) in &cdc.definitions.clone() {
        let Some(oldest) = definition.edits.earlier.first() else {
            continue;
        };
        let outdated = cdc.named(id).map(|stream| stream.outdated_by);
        let needed = outdated.filter(|edit| *edit != 0).min().unwrap_or(u64::MAX);
        if oldest.replaced_by < needed {
            edit_definition(cdc, id, |definition| {
                definition.edits.earlier.retain(|old| old.replaced_by >= needed);
            });
        }
    }
}

fn edit_definition(cdc: &mut Cdc, id: &StreamId, edit: impl FnOnce(&mut Definition)) {
    if let Some(definition) = cdc.definitions.get_mut(id) {
        edit(Arc::make_mut(definition));
    }
}
