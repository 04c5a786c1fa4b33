//! Derives whether each stream may run, and what state it is in.

use std::collections::BTreeMap;

use super::report::{Observations, Observed};
use super::{Definition, PER_GROUP_MAX, Sink, Stream, handover};
use crate::group::external::features::{self, Feature};
use crate::group::{Group, MemberStatus};
use crate::ids::Stamp;
use crate::machine::state::State;
use crate::tenant::{self, Tenant};
use crate::values::Name;

/// A report that is older than this is ignored.
const REPORT_MS: u64 = 15_000;

/// The phase of a stream. The variants are ordered from healthiest to least healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Streaming,
    Snapshot,
    Paused,
    AwaitingRestart,
    Pending,
    Unknown,
    Failing,
    Stopped,
    Refused,
}

/// Why the registry does not let a stream send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hold {
    /// The stream is paused. The agent keeps the stream's replication slot.
    Paused(String),
    /// The tenant's database is being created or removed. The registry does not send the stream to the agent.
    NoDatabase,
    /// The stream is not allowed to run, for example because of its sink's region. The registry does not send the
    /// stream to the agent, so the agent drops the replication slot.
    Stopped(String),
}

/// A stream with everything that determines its status.
#[derive(Clone, Debug)]
pub struct View<'a> {
    pub stream: &'a Stream,
    pub definition: &'a Definition,
    pub tenant: &'a Tenant,
    pub group: &'a Group,
    pub hold: Option<Hold>,
    /// Whether the agent of the group's primary has stopped reporting.
    is_silent: bool,
    /// Reeve can change the server's settings and restart it.
    can_restart: bool,
    /// The group has too many streams that arrived before this one.
    is_over_limit: bool,
}

/// The current status of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status<'a> {
    pub phase: Phase,
    pub detail: String,
    /// The primary's report on this generation, if it is recent.
    pub observed: Option<&'a Observed>,
}

impl Status<'_> {
    /// The primary's report, if it contains a measured lag.
    /// Until a stream's snapshot is complete, its lag is measured only while the stream is waiting.
    pub fn with_lag(&self) -> Option<&Observed> {
        self.observed.filter(|seen| {
            let has_begun = matches!(seen.phase, Phase::Streaming | Phase::Failing | Phase::Paused);
            self.is_waiting() || (seen.position.is_some() && has_begun)
        })
    }

    /// Whether the stream is blocked, for example by an open transaction. `detail` names the cause.
    pub fn is_waiting(&self) -> bool {
        self.phase != Phase::Paused && self.observed.is_some_and(|seen| !seen.waiting.is_empty())
    }

    /// Whether a running stream omits some tables. Omitted tables are the only error that agents report for a running
    /// stream, so it is enough to check that the report has an error.
    pub fn is_partial(&self) -> bool {
        matches!(self.phase, Phase::Streaming | Phase::Snapshot)
            && self.observed.is_some_and(|seen| !seen.error.is_empty())
    }
}

impl Phase {
    /// The phase as operators see it.
    pub fn as_str(self) -> &'static str {
        match self {
            Phase::Streaming => "streaming",
            Phase::Snapshot => "sending its snapshot",
            Phase::Paused => "paused",
            Phase::AwaitingRestart => "waiting for a restart of PostgreSQL",
            Phase::Pending => "not started",
            Phase::Unknown => "not reported by its agent",
            Phase::Failing => "failing",
            Phase::Stopped => "stopped",
            Phase::Refused => "refused",
        }
    }
}

/// The streams of the group `only`, or of all groups if that is `None`, sorted by id.
pub fn views<'a>(state: &'a State, only: Option<&Name>) -> Vec<View<'a>> {
    let view = |stream: &'a Stream| {
        let tenant = state.tenant(&stream.tenant).ok();
        let tenant = tenant.filter(|tenant| only.is_none_or(|group| tenant.placement.group == *group))?;
        Some(View {
            stream,
            definition: state.cdc.definitions.get(&stream.definition)?,
            tenant,
            group: state.groups.get(&tenant.placement.group)?,
            hold: None,
            is_silent: state.is_on_silent_group(tenant),
            can_restart: !features::lacks(state, &tenant.placement.group, Feature::Settings),
            is_over_limit: false,
        })
    };
    let mut views: Vec<View<'a>> = state.cdc.streams.values().filter_map(view).collect();
    views.sort_by_key(|view| view.stream.arrived);
    let mut counts: BTreeMap<&Name, usize> = BTreeMap::new();
    for view in &mut views {
        let group: &'a Group = view.group;
        let count = counts.entry(&group.name).or_default();
        *count += 1;
        view.is_over_limit = *count > PER_GROUP_MAX;
        view.hold = if view.tenant.has_database() { hold(state, view) } else { Some(Hold::NoDatabase) };
    }
    views.sort_by(|a, b| a.stream.id.cmp(&b.stream.id));
    views
}

fn hold(state: &State, view: &View<'_>) -> Option<Hold> {
    let sink = &view.definition.spec.sink;
    if let Err(why) = check_region(view.tenant, sink).and_then(|()| check_host(state, sink)) {
        return Some(Hold::Stopped(why));
    }
    if let Some(why) = features::obstacle(state, &view.group.name, Feature::ChangeStreams) {
        return Some(Hold::Stopped(why));
    }
    let primary = view.group.primary_member();
    let capability = view.stream.continued.map_or(view.definition.capability(), |_| handover::CAPABILITY);
    if let Some(old) = primary.filter(|member| !member.facts.steps.contains(capability)) {
        return Some(Hold::Stopped(format!("agent {} cannot run this stream; upgrade it", old.name)));
    }
    if view.is_over_limit {
        return Some(Hold::Stopped(group_is_full(&view.group.name)));
    }
    let by_user = match (view.definition.paused, view.stream.paused) {
        (true, _) => Some(&view.stream.definition),
        (false, true) => Some(&view.stream.id),
        (false, false) => None,
    };
    let by_user = by_user.map(|id| format!("`reeve cdc resume {id}` continues it"));
    by_user.or_else(|| paused_by(state, view.tenant).map(str::to_owned)).map(Hold::Paused)
}

/// Returns the reason, if any, why all of a tenant's streams are paused. While the tenant's own services are locked
/// out of the database, no rows are sent to a sink either.
pub(super) fn paused_by(state: &State, tenant: &Tenant) -> Option<&'static str> {
    if tenant.status == tenant::Status::Suspended || tenant.dispute.is_some() {
        return Some("the tenant is suspended; it continues when the tenant is resumed");
    }
    let group = state.groups.get(&tenant.placement.group);
    let is_fenced = group.is_some_and(|group| group.fenced);
    is_fenced.then_some("the tenant's group is fenced; it continues when the group is unfenced")
}

pub(super) fn check_region(tenant: &Tenant, sink: &Sink) -> Result<(), String> {
    match tenant.regions.contains(&sink.region) {
        true => Ok(()),
        false => Err(format!(
            "tenant {} does not allow its data in region {}; use a sink in one of its regions, or allow that one",
            tenant.slug, sink.region
        )),
    }
}

pub(super) fn check_host(state: &State, sink: &Sink) -> Result<(), String> {
    state.allowed_hosts.check_all(&sink.url).map(drop)
}

/// Finds a member whose agent lacks `capability`. If that member became the primary, it could not continue the group's
/// streams.
pub(super) fn old_agent<'a>(group: &'a Group, capability: &str) -> Option<&'a Name> {
    let mut joined = group.members.iter().filter(|member| member.status != MemberStatus::Joining);
    let old = joined.find(|member| !member.facts.steps.contains(capability));
    old.map(|member| &member.name)
}

pub(super) fn group_is_full(group: &Name) -> String {
    format!(
        "group {group} runs at most {PER_GROUP_MAX} streams; remove some, or move tenants to another group"
    )
}

/// Returns the reason, if any, why a tenant's streams could not run if the tenant moved to `group`.
pub(crate) fn obstacle(state: &State, tenant: &Tenant, group: &Group) -> Option<String> {
    let own = super::sinks_of(state, &tenant.id).count();
    if own == 0 {
        return None;
    }
    if let Some(why) = features::obstacle(state, &group.name, Feature::ChangeStreams) {
        return Some(why);
    }
    let streams = state.cdc.streams.values().filter(|stream| stream.tenant == tenant.id);
    let mut definitions = streams.filter_map(|stream| state.cdc.definitions.get(&stream.definition));
    if let Some(agent) = definitions.find_map(|definition| old_agent(group, definition.capability())) {
        return Some(format!("agent {agent} cannot run the tenant's change streams; upgrade it"));
    }
    (views(state, Some(&group.name)).len() + own > PER_GROUP_MAX).then(|| group_is_full(&group.name))
}

impl View<'_> {
    /// Whether the registry includes this stream in the list that it sends to the primary's agent.
    pub fn is_ordered(&self) -> bool {
        matches!(self.hold, None | Some(Hold::Paused(_)))
    }

    /// Whether nothing but a missing database holds the stream.
    pub(super) fn sends_once_active(&self, state: &State) -> bool {
        hold(state, self).is_none()
    }

    /// Whether the stream should be sending but is not. A stream that a user has paused never counts as down, whatever
    /// its phase. An operator can therefore silence the reports about a stopped stream by pausing it.
    pub fn is_down(&self, status: &Status<'_>) -> bool {
        (status.phase > Phase::Paused || status.is_waiting())
            && !self.stream.paused
            && !self.definition.paused
    }

    pub fn status<'o>(&self, observations: &'o Observations, now: Stamp) -> Status<'o> {
        let (stream, primary) = (self.stream, &self.group.primary);
        let reported = observations.get(&stream.id).filter(|_| !self.is_silent);
        let recent = reported.filter(|seen| {
            self.is_ordered() && seen.agent == *primary && now.millis_since(seen.received) <= REPORT_MS
        });
        let observed = recent.filter(|seen| seen.generation == stream.generation);
        let (phase, detail) = match (&self.hold, observed) {
            (Some(Hold::Stopped(why)), _) => (Phase::Stopped, why.clone()),
            (Some(Hold::Paused(why)), _) => (Phase::Paused, why.clone()),
            (Some(Hold::NoDatabase), _) => {
                (Phase::Paused, format!("the tenant is {}", self.tenant.status.as_str()))
            }
            (None, Some(seen)) if seen.phase == Phase::AwaitingRestart && seen.error.is_empty() => (
                seen.phase,
                match self.can_restart {
                    true => format!(
                        "PostgreSQL must restart once with wal_level = logical; run `reeve group restart {}`",
                        self.group.name
                    ),
                    false => "the server needs wal_level = logical; set that at the provider".to_owned(),
                },
            ),
            // The agent has yet to learn that the pause is over.
            (None, Some(seen)) if seen.phase == Phase::Paused => (Phase::Pending, String::new()),
            (None, Some(seen)) => (seen.phase, detail_of(seen)),
            (None, None) if !stream.accepted || recent.is_some() => {
                (Phase::Pending, format!("agent {primary} has not started it yet"))
            }
            (None, None) => (
                Phase::Unknown,
                format!("agent {primary} has not reported on it lately; see `reeve group ls`"),
            ),
        };
        Status { phase, detail, observed }
    }
}

fn detail_of(seen: &Observed) -> String {
    let resending = match seen.resending.as_str() {
        "" => String::new(),
        tables => format!("sending again: {tables}"),
    };
    let parts = [&seen.waiting, &seen.error, &resending].map(String::as_str);
    let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    parts.join("; ")
}
