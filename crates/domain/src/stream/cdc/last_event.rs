//! Tracks change streams that ended because their tenant was deleted or left the channel. Such a stream is kept until
//! its sink has received a last event, which announces that the stream has ended.

use serde::{Deserialize, Serialize};

use super::{Cdc, EDIT_CAPABILITY, Sink, Stream, status};
use crate::cluster::version;
use crate::group::Group;
use crate::ids::{Stamp, StreamId, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::state::{Change, State};
use crate::secret::Sealed;
use crate::values::{Name, Slug};

/// How long an agent keeps trying to send the last event.
pub const KEPT_MS: u64 = 24 * 3_600_000;

/// An ended stream, with the data that an agent needs in order to send its last event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ended {
    /// The id of the stream's definition. Decrypting `secrets` needs this id, because it is part of the associated
    /// data.
    pub definition: StreamId,
    pub tenant: TenantId,
    pub slug: Slug,
    /// The tenant's last group, whose primary sends the event.
    pub group: Name,
    /// The generation of the last event. It is higher than every generation that the stream has had.
    pub generation: u64,
    pub reason: Reason,
    pub at: Stamp,
    pub sink: Sink,
    pub secrets: Sealed,
    /// Until this time, events are also signed with the secret from before the last rotation.
    pub former_secret_until: Option<Stamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    TenantDeleted,
    LeftChannel,
}

impl Reason {
    /// The reason as it is written in the last event.
    pub fn as_str(self) -> &'static str {
        match self {
            Reason::TenantDeleted => "tenant_deleted",
            Reason::LeftChannel => "left_channel",
        }
    }
}

impl Ended {
    pub fn has_expired(&self, now: Stamp) -> bool {
        now.millis_since(self.at) >= KEPT_MS
    }
}

/// The ended streams for which this group's primary should now send a last event.
pub fn ordered<'a>(
    state: &'a State,
    group: &'a Group,
    now: Stamp,
) -> impl Iterator<Item = (&'a StreamId, &'a Ended)> {
    let primary = group.primary_member();
    let is_capable = primary.is_some_and(|member| member.facts.steps.contains(EDIT_CAPABILITY));
    state.cdc.ended.iter().filter(move |(_, ended)| {
        is_capable
            && ended.group == group.name
            && !ended.has_expired(now)
            && status::check_host(state, &ended.sink).is_ok()
    })
}

/// The ended stream with this id, provided that this agent is the primary of the tenant's last group.
pub fn run_by<'a>(state: &'a State, agent: &Name, id: &StreamId) -> Option<&'a Ended> {
    let ended = state.cdc.ended.get(id)?;
    let group = state.groups.get(&ended.group)?;
    state.is_primary(group, agent).then_some(ended)
}

/// Records the matching streams as ended, so that their sinks get a last event. Streams that never ran are skipped.
/// Call this before removing the streams, while their tenant still exists.
pub(crate) fn keep(state: &mut State, reason: Reason, is_removed: impl Fn(&Stream) -> bool) {
    if state.cluster.version < version::RELEASE_0_3 {
        return;
    }
    let streams = state.cdc.streams.values();
    for stream in streams.filter(|stream| stream.accepted && is_removed(stream)) {
        let definition = state.cdc.definitions.get(&stream.definition);
        let Some((definition, tenant)) = definition.zip(state.tenants.get(&stream.tenant)) else {
            continue;
        };
        let ended = Ended {
            definition: stream.definition.clone(),
            tenant: tenant.id.clone(),
            slug: tenant.slug.clone(),
            group: tenant.placement.group.clone(),
            generation: stream.generation.saturating_add(1),
            reason,
            at: state.clock,
            sink: definition.spec.sink.clone(),
            secrets: definition.spec.secrets.clone(),
            former_secret_until: definition.spec.former_secret_until,
        };
        state.cdc.ended.insert(stream.id.clone(), ended);
    }
}

/// Removes ended streams with their secrets, whether or not their last events were sent.
pub(crate) fn forget(cdc: &mut Cdc, is_forgotten: impl Fn(&Ended) -> bool) {
    let all = std::mem::take(&mut cdc.ended).into_iter();
    cdc.ended = all.filter(|(_, ended)| !is_forgotten(ended)).collect();
}

pub(super) fn expire(state: &mut State, at: Stamp) -> Change {
    let before = state.cdc.ended.len();
    forget(&mut state.cdc, |ended| ended.has_expired(at));
    match state.cdc.ended.len() == before {
        true => Change::none(),
        false => Change::of(AuditResource::EndedStreams),
    }
}
