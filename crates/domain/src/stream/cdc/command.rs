//! The commands that create, change and remove streams.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::edit::{self, Edit};
use super::report::{self, Report};
use super::{Definition, PER_CHANNEL_MAX, PER_GROUP_MAX, Sink, Source, Spec, Stream, TABLES_MAX, status};
use crate::audit::detail;
use crate::cluster::version::{RELEASE_0_2, RELEASE_0_3, RELEASE_0_5};
use crate::group::Group;
use crate::group::external::features::{self, Feature};
use crate::ids::{Stamp, StreamId, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::command::{Description, Effect, Requirement};
use crate::machine::operation::Operation;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::stream::cdc::last_event;
use crate::tenant::{self, Tenant};
use crate::values::Name;

/// The commands about streams.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum CdcCommand {
    Create(Box<Spec>),
    Manage(Manage),
    Report(Report),
    Edit(Box<Edit>),
    /// An ended stream sends its sink a last event. This command removes the ended streams that failed to do so in
    /// time.
    Expire,
    /// Like `Create`, but refused if the source has a stream to the same sink.
    CreateUnique(Box<Spec>),
}

/// Changes one tenant's stream, or a channel's stream for all of its tenants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manage {
    pub stream: StreamId,
    /// The tenant for which the caller was authorized. `None` for a channel's stream.
    pub tenant: Option<TenantId>,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    Pause,
    Resume,
    Resnapshot,
    Delete,
}

impl CdcCommand {
    pub(crate) fn apply(self, state: &mut State, at: Stamp, actor: &str) -> Result<Change, Refusal> {
        match self {
            CdcCommand::Create(spec) => create(state, at, actor, *spec),
            CdcCommand::CreateUnique(spec) => {
                check_unique(state, &spec)?;
                create(state, at, actor, *spec)
            }
            CdcCommand::Manage(command) => manage(state, command),
            CdcCommand::Report(command) => Ok(report::apply(state, at, command)),
            CdcCommand::Edit(command) => edit::apply(state, *command),
            CdcCommand::Expire => Ok(last_event::expire(state, at)),
        }
    }

    #[rustfmt::skip]
    pub(crate) fn describe(&self) -> Description<'_> {
        use crate::access::role::Action::{ChangeTenant, ExportTenant};
        match self {
            CdcCommand::Create(spec) | CdcCommand::CreateUnique(spec) => {
                let since = if matches!(self, CdcCommand::Create(_)) { RELEASE_0_2 } else { RELEASE_0_5 };
                let requirement = Requirement::Action(ExportTenant, spec.source.tenant());
                Description::new(since, "cdc.create", requirement, Effect::CreatesStream(spec))
                    .implies(&["tenant.export"])
                    .detail(move || spec.summary())
            }
            CdcCommand::Edit(command) => {
                let requirement = Requirement::Action(ExportTenant, command.spec.source.tenant());
                Description::new(RELEASE_0_3, "cdc.update", requirement, Effect::EditsStream(&command.spec))
                    .implies(&["cdc.create", "tenant.export"])
                    .detail(move || command.spec.summary())
            }
            CdcCommand::Expire =>
                Description::new(RELEASE_0_3, "cdc.expire", Requirement::Controller, Effect::Plain)
                    .detail(|| "last events that were not sent in time".to_owned()),
            CdcCommand::Manage(command) => {
                let name = match command.action {
                    Action::Pause => "cdc.pause",
                    Action::Resume => "cdc.resume",
                    Action::Resnapshot => "cdc.resnapshot",
                    Action::Delete => "cdc.delete",
                };
                let requirement = Requirement::Action(ChangeTenant, command.tenant.as_ref());
                Description::new(RELEASE_0_2, name, requirement, Effect::Stream(&command.stream))
            }
            CdcCommand::Report(command) =>
                Description::new(RELEASE_0_2, "cdc.report", Requirement::Agent(&command.agent), Effect::Plain)
                    .detail(move || command.summary()),
        }
    }
}

impl Spec {
    /// Describes the stream for audit records and approvals.
    pub fn summary(&self) -> String {
        let channel = self.source.channel().map(|name| format!("channel {name} "));
        let tables = match self.tables.len() {
            0 => "all tables".to_owned(),
            1..=10 => self.tables.join(" "),
            count => format!("{count} tables"),
        };
        let (channel, sink) = (channel.unwrap_or_default(), &self.sink);
        let stream = detail::of_stream(&sink.url, &sink.region, &tables, self.mask.is_some());
        format!("{channel}{stream}")
    }
}

/// The tenants that a new stream from this source would cover.
pub fn tenants_of<'a>(state: &'a State, source: &Source) -> Vec<&'a Tenant> {
    let channel = match source {
        Source::Tenant(id) => return state.tenant(id).into_iter().collect(),
        Source::Channel(channel) => channel,
    };
    let is_scratch = |id: &TenantId| state.holder(id).is_some_and(Operation::is_on_scratch_tenant);
    let all = state.tenants.values().map(Arc::as_ref);
    all.filter(|tenant| tenant.schema.channel == *channel)
        .filter(|tenant| !state.cdc.copies.contains(&tenant.id) && !is_scratch(&tenant.id))
        .collect()
}

/// The default region of a new sink. There is a default only if all of the source's tenants allow the same single
/// region.
pub fn default_region(state: &State, source: &Source) -> Result<Name, Refusal> {
    check_source(state, source)?;
    only_region(state, source)
}

/// Like [`default_region`], but does not check that a stream can be added to the source. This is used when an existing
/// stream is edited.
pub fn only_region(state: &State, source: &Source) -> Result<Name, Refusal> {
    let tenants = tenants_of(state, source);
    let mut regions: BTreeSet<&Name> = tenants.iter().flat_map(|tenant| &tenant.regions).collect();
    match regions.pop_first().filter(|_| regions.is_empty()) {
        Some(only) => Ok(only.clone()),
        None => Err(Refusal::field("region", "is required; name the region that the sink is in")),
    }
}

/// Normalizes table names to "schema.table". Case is not changed, so each name must be spelled as PostgreSQL stores it.
pub fn parse_tables(names: &[String]) -> Result<Vec<String>, Refusal> {
    if names.len() > TABLES_MAX {
        let why = format!("may have at most {TABLES_MAX} names; name none to stream all tables");
        return Err(Refusal::field("tables", why));
    }
    let mut tables = BTreeSet::new();
    for name in names {
        let name = name.trim();
        let (schema, table) = name.split_once('.').unwrap_or(("public", name));
        let [schema, table] = [schema, table].map(|part| part.trim_matches('"'));
        let is_valid = |part: &str| (1..=63).contains(&part.len()) && !part.contains(char::is_control);
        if !is_valid(schema) || !is_valid(table) {
            let why = "must be names such as visit or billing.invoice, of at most 63 bytes a part";
            return Err(Refusal::field("tables", why));
        }
        tables.insert(format!("{schema}.{table}"));
    }
    Ok(tables.into_iter().collect())
}

fn create(state: &mut State, at: Stamp, actor: &str, spec: Spec) -> Result<Change, Refusal> {
    if state.cdc.definitions.contains_key(&spec.id)
        || state.cdc.streams.contains_key(&spec.id)
        || state.cdc.ended.contains_key(&spec.id)
    {
        return Err(Refusal::AlreadyExists(format!("stream {}", spec.id)));
    }
    check_source(state, &spec.source)?;
    check_sink(state, &spec.sink)?;
    let tenants = tenants_of(state, &spec.source);
    check_tenants(state, &spec, &tenants)?;

    let accepted = !tenants.iter().any(|tenant| is_served(state, tenant));
    let arrived = state.revision.next();
    let streams = tenants.iter().map(|tenant| Stream::new(&spec, &tenant.id, arrived));
    for stream in streams.collect::<Vec<_>>() {
        state.cdc.streams.insert(stream.id.clone(), stream);
    }
    let change = change_of(&spec.id, spec.source.tenant().cloned());
    let definition = Definition {
        spec,
        paused: false,
        accepted,
        created: at,
        created_by: actor.to_owned(),
        edits: Default::default(),
    };
    let id = definition.spec.id.clone();
    state.cdc.definitions.insert(id, Arc::new(definition));
    Ok(change)
}

fn check_unique(state: &State, new: &Spec) -> Result<(), Refusal> {
    let mut specs = state.cdc.definitions.values().map(|known| &known.spec);
    match specs.find(|known| known.source == new.source && known.sink.url == new.sink.url) {
        Some(known) => Err(Refusal::AlreadyExists(format!("stream {} to {}", known.id, known.sink.url))),
        None => Ok(()),
    }
}

pub(super) fn check_sink(state: &State, sink: &Sink) -> Result<(), Refusal> {
    if !state.regions.contains_key(&sink.region) {
        return Err(Refusal::RegionUnknown(sink.region.clone()));
    }
    status::check_host(state, sink).map_err(|why| Refusal::field("sink_url", why))
}

pub(super) fn check_agents(group: &Group, capability: &str) -> Result<(), Refusal> {
    status::old_agent(group, capability).map_or(Ok(()), |agent| {
        Err(Refusal::AgentTooOld { agent: agent.clone(), step: capability.to_owned() })
    })
}

fn is_served(state: &State, tenant: &Tenant) -> bool {
    tenant.status == tenant::Status::Active && status::paused_by(state, tenant).is_none()
}

fn check_source(state: &State, source: &Source) -> Result<(), Refusal> {
    match source {
        Source::Tenant(id) => {
            let tenant = state.tenant(id)?;
            if !is_served(state, tenant) {
                return Err(
                    // Released wording. Users see: "needs an active tenant that is not fenced".
                    tenant.wrong_state("a stream needs a tenant that is served; see `reeve tenant status`"),
                );
            }
        }
        Source::Channel(channel) => {
            let mut tenants = state.tenants.values();
            if !state.schemas.contains_key(channel)
                && !tenants.any(|tenant| tenant.schema.channel == *channel)
            {
                let why = format!("there is no channel {channel}; `reeve schema ls` lists them");
                return Err(Refusal::field("channel", why));
            }
            let definitions = state.cdc.definitions.values();
            if definitions.filter(|known| known.spec.source == *source).count() >= PER_CHANNEL_MAX {
                let why = format!("{channel} has {PER_CHANNEL_MAX} streams, which is the limit; remove one");
                return Err(Refusal::field("channel", why));
            }
        }
    }
    Ok(())
}

fn check_tenants(state: &State, spec: &Spec, tenants: &[&Tenant]) -> Result<(), Refusal> {
    let mut counts: BTreeMap<&Name, usize> = BTreeMap::new();
    let existing = state.cdc.streams.values();
    for tenant in existing.filter_map(|stream| state.tenants.get(&stream.tenant)) {
        *counts.entry(&tenant.placement.group).or_default() += 1;
    }
    for tenant in tenants {
        status::check_region(tenant, &spec.sink).map_err(|why| Refusal::field("region", why))?;
        let group = state.group(&tenant.placement.group)?;
        let field = if spec.source.channel().is_some() { "channel" } else { "tenant" };
        features::require_for(state, tenant, Feature::ChangeStreams, field)?;
        check_agents(group, spec.capability())?;
        let count = counts.entry(&group.name).or_default();
        *count += 1;
        if *count > PER_GROUP_MAX {
            return Err(tenant.wrong_state(&status::group_is_full(&group.name)));
        }
    }
    Ok(())
}

fn manage(state: &mut State, command: Manage) -> Result<Change, Refusal> {
    if command.action == Action::Delete {
        crate::tenant::lineage::remember_sinks(state, |stream| stream.definition == command.stream);
    }
    let (cdc, id) = (&mut state.cdc, &command.stream);
    let is_known = cdc.definitions.contains_key(id) || cdc.streams.contains_key(id);
    if !is_known || cdc.tenant_of(id) != command.tenant.as_ref() {
        return Err(Refusal::StreamNotFound(id.to_string()));
    }
    let parent = cdc.streams.get(id).map(|stream| stream.definition.clone());
    let parent = parent.filter(|parent| parent != id);
    let is_parent_paused = |parent: &StreamId| cdc.definitions.get(parent).is_some_and(|known| known.paused);
    match (command.action, parent) {
        (Action::Delete, Some(parent)) => {
            let why = format!("{id} belongs to the channel's stream {parent}; pause it, or remove {parent}");
            return Err(Refusal::field("stream", why));
        }
        (Action::Resume, Some(parent)) if is_parent_paused(&parent) => {
            let why = format!("{id} belongs to the channel's stream {parent}, which is paused; resume that");
            return Err(Refusal::field("stream", why));
        }
        (Action::Delete, None) => cdc.remove_definition(id),
        (Action::Resnapshot, _) => cdc.edit_streams(
            |stream| stream.id == *id || stream.definition == *id,
            |stream| stream.begin_generation("a new snapshot was requested"),
        ),
        (Action::Pause | Action::Resume, _) => {
            let flag = match cdc.definitions.get_mut(id) {
                Some(definition) => Some(&mut Arc::make_mut(definition).paused),
                None => cdc.streams.get_mut(id).map(|stream| &mut stream.paused),
            };
            let paused = command.action == Action::Pause;
            if flag.is_some_and(|flag| std::mem::replace(flag, paused) == paused) {
                return Ok(Change::none());
            }
        }
    }
    Ok(change_of(id, command.tenant))
}

pub(super) fn change_of(id: &StreamId, tenant: Option<TenantId>) -> Change {
    Change { tenant, ..Change::of(AuditResource::Stream(id.clone())) }
}
