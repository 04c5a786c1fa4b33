//! Change streams, which send a tenant's changed rows to a sink.
//!
//! ```text
//! Definition (sink, tables, rules) ─► a Stream for its tenant, or one for each tenant of its channel ─► the primary
//! ```
//! Whether a stream may run is never stored: `status` derives it from the tenant, its group and the allowed hosts.

pub mod command;
pub mod edit;
pub mod first_snapshot;
pub mod handover;
pub mod last_event;
pub mod readiness;
pub mod report;
pub mod status;
pub mod unsent;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

pub use command::CdcCommand;

use crate::cluster::version;
use crate::digest;
use crate::ids::{Epoch, Revision, Stamp, StreamId, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::state::State;
use crate::secret::Sealed;
use crate::values::Name;

/// The capability that an agent reports if it can run streams.
pub const CAPABILITY: &str = "cdc";
/// The capability that an agent reports if it also supports edits, sink credentials, several NATS servers and last
/// events. Such an agent also remembers a stream's rules, so the registry can omit them from later messages.
pub const EDIT_CAPABILITY: &str = "cdc_edit";
/// The maximum number of streams that run in one group.
/// Each stream needs a replication slot and a WAL sender, and each WAL sender reads all of the server's WAL.
pub const PER_GROUP_MAX: usize = 100;
/// The maximum number of streams that can be defined for one channel.
pub const PER_CHANNEL_MAX: usize = 8;
/// The maximum number of tables that one stream may list.
pub const TABLES_MAX: usize = 5_000;
/// The size limit for one stream's table names and encoded masking rules.
/// 2,000 tables of 16 columns need about 900 KiB.
pub const RULES_BYTES_MAX: usize = 1_280 << 10;
/// The values of `TABLES_MAX` and `RULES_BYTES_MAX` for agents of release 0.2. They are lower because those agents
/// receive the rules of all their streams in every message.
const TABLES_MAX_0_2: usize = 200;
const RULES_BYTES_MAX_0_2: usize = 32 << 10;
/// The reason for a gap after a move.
const MOVED: &str = "the tenant moved to another group";

/// All streams.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cdc {
    pub definitions: OrdMap<StreamId, Arc<Definition>>,
    /// A stream that was defined for a single tenant has the same id as its definition.
    pub streams: OrdMap<StreamId, Stream>,
    /// The last few streams refused by agents, oldest first. A caller that is waiting for a new stream to start
    /// finds the reason for the refusal here.
    pub refused: Vec<Refused>,
    /// The tenants that are clones. A clone gets no stream from its channel. An entry stays after its tenant is
    /// deleted.
    pub copies: OrdSet<TenantId>,
    /// Removed streams whose sinks have not yet received the last event. Not serialized while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub ended: OrdMap<StreamId, last_event::Ended>,
}

/// A stream as a user defined it, for one tenant or for a whole channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    pub spec: Spec,
    pub paused: bool,
    /// True once an agent has accepted one of this definition's streams. It is also true if there was no stream to
    /// check when the definition was created. If an agent refuses a stream while this flag is false, the whole
    /// definition is removed.
    pub accepted: bool,
    pub created: Stamp,
    pub created_by: String,
    /// The edit history. Not serialized until the first edit.
    #[serde(default, skip_serializing_if = "edit::Edits::is_empty")]
    pub edits: edit::Edits,
}

/// The settings of a definition: which rows to send, and to which sink. An edit replaces every field except `id` and
/// `source`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Spec {
    pub id: StreamId,
    pub source: Source,
    pub sink: Sink,
    /// The tables to stream, each as "schema.table". An empty list means all tables.
    pub tables: Vec<String>,
    /// The masking rules, encoded as agents receive them.
    #[serde(with = "serde_bytes")]
    pub mask: Option<Vec<u8>>,
    /// The whole URL, the credentials, the signing secrets and the masking key.
    pub secrets: Sealed,
    /// The kinds of credentials in `secrets`, such as "bearer_token". Not serialized while empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub credentials: Vec<String>,
    /// Until this time, events are also signed with the secret from before the last rotation.
    /// Not serialized if there is no such secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_secret_until: Option<Stamp>,
}

/// The source of the rows: one tenant, or all tenants of a channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    Tenant(TenantId),
    Channel(Name),
}

/// Where rows are sent. Nothing here is secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sink {
    /// The scheme, host and port, and for NATS the subject.
    pub url: String,
    pub host: String,
    pub region: Name,
}

/// The stream of one tenant's rows to one sink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stream {
    pub id: StreamId,
    pub definition: StreamId,
    pub tenant: TenantId,
    /// The revision at which the stream was created in, or moved to, its current group. If a group has too many
    /// streams, the streams that arrived last do not run.
    pub arrived: Revision,
    /// Whether this stream is paused on its own, independently of the other streams of its channel.
    pub paused: bool,
    /// Whether an agent has confirmed that the stream's tables can be streamed.
    pub accepted: bool,
    /// Starts at 1, and increases whenever the stream needs a new replication slot: for a new snapshot of the
    /// tenant's rows, or after a move.
    pub generation: u64,
    /// Why the last snapshot was needed. Empty for the first one.
    pub gap: String,
    /// `None` until the sink has stored this generation's snapshot.
    pub position: Option<Position>,
    /// When `position` was committed to the Raft log.
    pub position_time: Stamp,
    /// After an edit of the tables or masking rules, the sink's rows may be outdated for a while. This is the number
    /// of the oldest edit that may not be reflected in the sink yet, or 0 if the sink is up to date. Not serialized
    /// while 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub outdated_by: u64,
    /// The number of the last proposed edit that the stream's agent has checked. Not serialized while 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub checked: u64,
    /// Set if the stream has continued through a move since its last snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continued: Option<handover::Continued>,
}

/// The point in the WAL up to which the sink has stored all changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Position {
    pub lsn: u64,
    /// The epoch of the primary that reported this position.
    pub epoch: Epoch,
}

/// A stream that was removed because an agent refused it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Refused {
    pub id: StreamId,
    /// The tenant whose tables were checked.
    pub tenant: TenantId,
    pub why: String,
}

impl Cdc {
    pub fn is_empty(&self) -> bool {
        *self == Cdc::default()
    }

    /// The tenant of a stream. Returns `None` if the id is unknown or identifies a channel's definition.
    pub fn tenant_of(&self, id: &StreamId) -> Option<&TenantId> {
        self.streams.get(id).map(|stream| &stream.tenant)
    }

    /// The stream with this id. If the id identifies a channel's definition, returns the streams of all its tenants.
    pub fn named<'a>(&'a self, id: &'a StreamId) -> impl Iterator<Item = &'a Stream> {
        let all = self.streams.values();
        all.filter(move |stream| stream.id == *id || stream.definition == *id)
    }

    /// Pauses all streams of a definition. Returns whether it was not paused yet.
    pub(crate) fn pause(&mut self, id: &StreamId) -> bool {
        let running = self.definitions.get_mut(id).filter(|definition| !definition.paused);
        running.map(|definition| Arc::make_mut(definition).paused = true).is_some()
    }

    fn remove_definition(&mut self, id: &StreamId) {
        self.definitions.remove(id);
        self.remove_streams(|stream| stream.definition == *id);
        last_event::forget(self, |ended| ended.definition == *id);
    }

    fn remove_streams(&mut self, is_removed: impl Fn(&Stream) -> bool) {
        for stream in self.streams.clone().values().filter(|stream| is_removed(stream)) {
            self.streams.remove(&stream.id);
            self.definitions.remove(&stream.id);
        }
        edit::prune(self);
    }

    fn edit_streams(&mut self, is_edited: impl Fn(&Stream) -> bool, edit: impl Fn(&mut Stream)) {
        for stream in self.streams.clone().values().filter(|stream| is_edited(stream)) {
            self.streams.get_mut(&stream.id).into_iter().for_each(&edit);
        }
        edit::prune(self);
    }

    /// The hash for an audit record about `resource`.
    /// Other definitions' rules are left out, since they may take megabytes.
    pub(crate) fn digest(&self, resource: &AuditResource) -> digest::Hash {
        let named = match resource {
            AuditResource::Stream(id) => self.definitions.get(id),
            _ => None,
        };
        let others = self.definitions.iter();
        let others =
            others.map(|(id, known)| (id, known.accepted, known.edits.changed, known.edits.pending()));
        let others: Vec<_> = others.collect();
        digest::of(&(resource, named, others, &self.streams, &self.refused, &self.ended))
    }
}

impl Definition {
    /// The capability that an agent needs in order to run this definition's streams.
    pub fn capability(&self) -> &'static str {
        match self.edits.is_empty() {
            true => self.spec.capability(),
            false => EDIT_CAPABILITY,
        }
    }
}

impl Spec {
    fn capability(&self) -> &'static str {
        let authority = self.sink.url.split('/').nth(2).unwrap_or_default();
        let is_new = !self.credentials.is_empty()
            || self.former_secret_until.is_some()
            || authority.contains(',')
            || self.tables.len() > TABLES_MAX_0_2
            || self.rules_bytes() > RULES_BYTES_MAX_0_2;
        if is_new { EDIT_CAPABILITY } else { CAPABILITY }
    }

    pub fn rules_bytes(&self) -> usize {
        rules_bytes(&self.tables, self.mask.as_deref())
    }

    /// Whether both specs have the same tables and masking rules.
    fn has_rules_of(&self, other: &Spec) -> bool {
        self.tables == other.tables && self.mask == other.mask
    }
}

/// The size of the table names and masking rules, as counted against [`RULES_BYTES_MAX`].
pub fn rules_bytes(tables: &[String], mask: Option<&[u8]>) -> usize {
    tables.iter().map(String::len).sum::<usize>() + mask.map_or(0, <[u8]>::len)
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Source {
    pub fn tenant(&self) -> Option<&TenantId> {
        match self {
            Source::Tenant(tenant) => Some(tenant),
            Source::Channel(_) => None,
        }
    }

    pub fn channel(&self) -> Option<&Name> {
        match self {
            Source::Tenant(_) => None,
            Source::Channel(channel) => Some(channel),
        }
    }
}

impl Stream {
    fn new(spec: &Spec, tenant: &TenantId, arrived: Revision) -> Stream {
        let id = match spec.source {
            Source::Tenant(_) => spec.id.clone(),
            // If a tenant leaves a channel and comes back, its new stream starts again at generation 1. Including
            // `arrived` gives that stream a new id, so no generation is used twice under one id.
            Source::Channel(_) => id_from(&(&spec.id, tenant, arrived)),
        };
        Stream {
            id,
            definition: spec.id.clone(),
            tenant: tenant.clone(),
            arrived,
            paused: false,
            accepted: false,
            generation: 1,
            gap: String::new(),
            position: None,
            position_time: Stamp::default(),
            outdated_by: 0,
            checked: 0,
            continued: None,
        }
    }

    /// The generation that events carry and users see. It rises only with a gap.
    pub fn event_generation(&self) -> u64 {
        self.continued.map_or(self.generation, |continued| continued.generation)
    }

    fn begin_generation(&mut self, why: &str) {
        self.generation = self.generation.saturating_add(1);
        self.gap = why.to_owned();
        (self.position, self.continued) = (None, None);
        // The new snapshot replaces all rows that were sent under earlier rules.
        self.outdated_by = 0;
    }
}

/// Derives an id from `seed`.
pub fn id_from(seed: &impl Serialize) -> StreamId {
    let hash = digest::of(seed);
    StreamId::from_random(u64::from_be_bytes(hash.first_chunk().copied().unwrap_or_default()))
}

/// The associated data with which a definition's secrets are encrypted.
pub fn secrets_place(id: &StreamId) -> String {
    format!("cdc/{id}")
}

/// The sinks that get a tenant's rows, whether or not their streams run now.
pub fn sinks_of<'a>(
    state: &'a State,
    tenant: &'a TenantId,
) -> impl Iterator<Item = (&'a StreamId, &'a Sink)> {
    let own = state.cdc.streams.values().filter(move |stream| stream.tenant == *tenant);
    own.filter_map(|stream| Some((&stream.id, &state.cdc.definitions.get(&stream.definition)?.spec.sink)))
}

/// Whether a group has any stream whose `accepted` flag has the given value. The flag matters because switching to
/// `wal_level = logical` needs a restart of PostgreSQL. Only an accepted stream justifies that restart.
pub fn has_streams(state: &State, group: &Name, accepted: bool) -> bool {
    let streams = state.cdc.streams.values().filter(|stream| stream.accepted == accepted);
    let mut tenants = streams.filter_map(|stream| state.tenants.get(&stream.tenant));
    tenants.any(|tenant| tenant.placement.group == *group)
}

/// Removes the streams of a tenant that is about to be removed.
pub(crate) fn remove_tenant(state: &mut State, tenant: &TenantId) {
    end_streams(state, last_event::Reason::TenantDeleted, |stream| stream.tenant == *tenant);
    state.cdc.refused.retain(|refused| refused.tenant != *tenant);
}

fn end_streams(state: &mut State, reason: last_event::Reason, is_removed: impl Fn(&Stream) -> bool) {
    crate::tenant::lineage::remember_sinks(state, &is_removed);
    last_event::keep(state, reason, &is_removed);
    state.cdc.remove_streams(is_removed);
}

/// Whether a channel's new tenants get a stream.
pub(crate) fn is_channel_streamed(state: &State, channel: &Name) -> bool {
    let mut definitions = state.cdc.definitions.values();
    definitions.any(|definition| definition.spec.source.channel() == Some(channel))
}

/// Gives a tenant the streams of its channel, and ends the streams that it had from any other channel. Called when a
/// tenant is created or changes its channel.
pub(crate) fn follow_channel(state: &mut State, id: &TenantId) {
    let Some(tenant) = state.tenants.get(id).filter(|_| !state.cdc.copies.contains(id)) else {
        return;
    };
    let of_channel =
        |definition: &&Arc<Definition>| definition.spec.source.channel() == Some(&tenant.schema.channel);
    let wanted: Vec<Arc<Definition>> = state.cdc.definitions.values().filter(of_channel).cloned().collect();
    let is_wanted = |stream: &Stream| wanted.iter().any(|known| known.spec.id == stream.definition);
    let is_removed =
        |stream: &Stream| stream.tenant == *id && stream.id != stream.definition && !is_wanted(stream);
    end_streams(state, last_event::Reason::LeftChannel, is_removed);
    let (cdc, arrived) = (&mut state.cdc, state.revision.next());
    for definition in &wanted {
        if !cdc.named(&definition.spec.id).any(|stream| stream.tenant == *id) {
            let stream = Stream::new(&definition.spec, id, arrived);
            cdc.streams.insert(stream.id.clone(), stream);
        }
    }
}

/// Marks a tenant as a clone, so that it gets no stream from its channel.
pub(crate) fn mark_copy(state: &mut State, id: &TenantId) {
    if state.cluster.version >= version::RELEASE_0_2 {
        state.cdc.copies.insert(id.clone());
    }
}

/// Begins a new generation for each of the tenant's streams, because the tenant's new database does not have their
/// replication slots.
pub(crate) fn database_replaced(state: &mut State, tenant: &TenantId, has_moved: bool) {
    let revision = state.revision.next();
    state.cdc.edit_streams(
        |stream| stream.tenant == *tenant,
        |stream| match has_moved {
            true => {
                stream.arrived = revision;
                stream.begin_generation(MOVED);
            }
            false => stream.begin_generation("the tenant's database was restored"),
        },
    );
}

/// Pauses every stream after a registry restore, because an operator may have removed a stream after the registry's
/// snapshot was taken.
///
/// A stream must not reuse a generation that began after that snapshot, so `revision_bump` is added to its generation.
/// The restore adds the same amount to the registry's revision, to skip all revisions used since the snapshot. The
/// amount is also enough for generations, because each new generation takes at least one revision.
pub(crate) fn registry_restored(state: &mut State, revision_bump: u64) {
    let (cdc, tenants) = (&mut state.cdc, &state.tenants);
    cdc.remove_streams(|stream| !tenants.contains_key(&stream.tenant));
    cdc.ended.clear();
    cdc.edit_streams(
        |_| true,
        |stream| {
            stream.generation = stream.generation.saturating_add(revision_bump);
            stream.begin_generation("the registry was restored from a backup");
        },
    );
    for (id, mut definition) in cdc.definitions.clone() {
        Arc::make_mut(&mut definition).paused = true;
        cdc.definitions.insert(id, definition);
    }
}
