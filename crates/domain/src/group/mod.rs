//! Regions, and groups of PostgreSQL instances that host tenants' databases.
//!
//! Other modules choose a group with [`place`] and [`check_fits`]. They use `external::features` to find out which
//! features work on a group, and `liveness` to find out whether its agents send heartbeats. Failover is in
//! `replication`.

pub mod admission;
pub mod agent_name;
pub mod config;
pub(crate) mod cordon;
pub mod encryption;
pub mod external;
pub mod integrity;
pub mod liveness;
pub mod offline;
mod placement;
pub mod policy;
pub mod primary_opening;
pub mod replication;
pub mod reverted;
pub mod silence;
pub mod taken_over;
pub mod updates;
pub mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use placement::{PlacementObstacle, check_fits, obstacles, place};
pub(crate) use placement::{check_can_adopt, place_preferring, rehearsal_obstacle};
use serde::{Deserialize, Serialize};

use crate::cluster::version;
use crate::group::replication::commands;
use crate::ids::{Epoch, Revision, Stamp};
use crate::machine::audit_resource::AuditResource;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::schema::Support;
use crate::tenant::Class;
use crate::tenant::resolve::Trust;
use crate::values::Name;

/// A region: a legal jurisdiction in which tenants' data may be stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Region {
    pub name: Name,
    pub display_name: String,
}

/// One primary and its standbys, or the agents of an [`external`] server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Group {
    pub name: Name,
    pub region: Name,
    pub class: Class,
    pub epoch: Epoch,
    /// While a group is fenced, the registry never directs clients to it for writes.
    pub fenced: bool,
    pub primary: Name,
    pub members: Vec<Member>,
    /// The most databases that the group may hold.
    pub capacity: u32,
    pub modified: Revision,
}

/// One PostgreSQL instance and its agent, which share a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Member {
    pub name: Name,
    pub status: MemberStatus,
    pub facts: Facts,
    /// The failure domain of the member's host, within the member's region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<Name>,
    /// See [`Group::priority_of`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<u8>,
}

impl Member {
    /// Explains a missing capability if the agent has never reported, and so may well have the capability. The text is
    /// stored in refusals, so it is `None` when a log of release 0.3 or earlier is replayed.
    pub fn never_reported(&self, state: &State) -> Option<String> {
        let is_new_text = state.cluster.version >= version::RELEASE_0_4;
        (is_new_text && self.status == MemberStatus::Joining)
            .then(|| format!("agent {} has not reported since it joined; start it, or remove it", self.name))
    }

    /// The refusal for an agent that has not reported `capability`.
    pub(crate) fn refusal_for(&self, state: &State, capability: &str) -> Refusal {
        match self.never_reported(state) {
            Some(why) => Refusal::field("group", why),
            None => Refusal::AgentTooOld { agent: self.name.clone(), step: capability.to_owned() },
        }
    }
}

/// A member's status, as its agent last reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberStatus {
    Joining,
    Ready,
    Down,
}

/// The rarely changing properties of an instance. Each change is committed to the log as a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Facts {
    /// The instance's addresses. This `Arc` is shared by all tenant resolutions and events that refer to the instance.
    pub endpoints: Arc<[Endpoint]>,
    pub postgres_version: String,
    pub postgres_up: bool,
    pub system_identifier: String,
    /// The schema channels whose folders on this member are invalid, each with its error. Not serialized while empty.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unusable_channels: BTreeMap<Name, String>,
    /// The agent's support for schemas. `None` for an older agent, which can neither fetch pushed schemas nor list its
    /// schema folders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schemas: Option<Support>,
    /// `None` for an agent that cannot apply its group's settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<config::Status>,
    /// The agent can create a database with an ICU locale.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub icu_locales: bool,
    /// `None` before cluster version 10, and until the agent has found out which software is installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub software: Option<updates::software::Software>,
    /// `None` before cluster version 10, and for an agent that does not check its devices.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<encryption::Report>,
    /// The agent supports replication: its PostgreSQL can have standbys or be one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replication: bool,
    /// The capabilities and steps that the agent supports. Steps from before cluster version 9 are not listed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub steps: BTreeSet<String>,
    /// Set by the agents of an external group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external: Option<external::ExternalServer>,
}

impl Facts {
    /// Removes the fields that the signed records on agents leave out.
    pub(crate) fn remove_unrecorded_fields(&mut self) {
        self.schemas = None;
        self.config = None;
        self.icu_locales = false;
        self.software = None;
        self.encryption = None;
        self.replication = false;
        self.steps.clear();
    }
}

/// Where an instance can be reached from one network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    pub network: String,
    pub host: String,
    pub port: u16,
}

impl Endpoint {
    /// Whether the endpoint is in this network. An empty name means the default network.
    pub fn is_in(&self, network: &str) -> bool {
        self.network == if network.is_empty() { "default" } else { network }
    }
}

/// The default capacity of a new group, in databases.
pub const CAPACITY_DEFAULT: u32 = 2000;
/// The most endpoints that an instance may have.
pub const ENDPOINTS_MAX: usize = 16;

impl Group {
    /// The major version of PostgreSQL on the primary, once the agent has reported it.
    pub fn major_version(&self) -> Option<u32> {
        let version = &self.primary_member()?.facts.postgres_version;
        version.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    }

    /// The member that may be written to.
    pub fn primary_member(&self) -> Option<&Member> {
        self.members.iter().find(|m| m.name == self.primary)
    }

    /// Every member but the primary.
    pub fn standbys(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|m| m.name != self.primary)
    }

    /// Why the group cannot rely on `capability`, if any member lacks it. `purpose` follows the words "too old".
    pub(crate) fn missing_capability(
        &self,
        state: &State,
        capability: &str,
        purpose: &str,
    ) -> Option<String> {
        let member = self.members.iter().find(|member| !member.facts.steps.contains(capability))?;
        let agent = &member.name;
        let too_old = || format!("agent {agent} is too old {purpose}; upgrade agent {agent}");
        Some(member.never_reported(state).unwrap_or_else(too_old))
    }

    /// One member for each PostgreSQL server, starting with the primary. All agents of an external group share one
    /// server, so only the acting agent is returned for such a group.
    pub fn servers<'a>(&'a self, state: &State) -> impl Iterator<Item = &'a Member> + use<'a> {
        let has_standbys = !state.is_external(&self.name);
        let standbys = self.standbys().filter(move |_| has_standbys);
        self.primary_member().into_iter().chain(standbys)
    }

    /// Refuses unless `agent` is the group's primary. Used for reports that only the primary may send.
    pub(crate) fn check_primary(&self, state: &State, agent: &Name) -> Result<(), Refusal> {
        match state.is_primary(self, agent) {
            true => Ok(()),
            false => Err(Refusal::Fenced(format!("agent {agent} is not the primary of group {}", self.name))),
        }
    }

    /// Whether this agent is a member of the group.
    pub fn has_member(&self, agent: &Name) -> bool {
        self.members.iter().any(|m| m.name == *agent)
    }

    fn set_facts(&mut self, agent: &Name, facts: Facts) {
        if let Some(member) = self.members.iter_mut().find(|m| m.name == *agent) {
            member.status = match facts.postgres_up {
                true => MemberStatus::Ready,
                false => MemberStatus::Down,
            };
            member.facts = facts;
        }
    }
}

/// Adds a region.
pub fn create_region(state: &mut State, region: Region) -> Result<Change, Refusal> {
    if state.regions.contains_key(&region.name) {
        return Err(Refusal::AlreadyExists(format!("region {}", region.name)));
    }
    let change = Change::of(AuditResource::Region(region.name.clone()));
    state.regions.insert(region.name.clone(), region);
    Ok(change)
}

/// Enrols an agent in a new or an existing group. The first agent determines whether the group is external. `server`
/// is the running server that the agent takes over.
pub fn enrol(
    state: &mut State,
    agent: &Name,
    region: &Name,
    group: &Name,
    is_external: bool,
    server: Option<taken_over::Server>,
) -> Result<(), Refusal> {
    if !state.regions.contains_key(region) {
        return Err(Refusal::RegionUnknown(region.clone()));
    }
    let trust = Trust::of(state, group);
    if let Some(server) = server {
        taken_over::enrol(state, agent, region, group, server)?;
    } else {
        add_agent(state, agent, region, group, is_external)?;
        taken_over::forget_certificate(state, agent, group);
    }
    taken_over::follow_trust(state, group, &trust);
    Ok(())
}

fn add_agent(
    state: &mut State,
    agent: &Name,
    region: &Name,
    group: &Name,
    is_external: bool,
) -> Result<(), Refusal> {
    external::check_kind(state, group, is_external)?;
    if let Some(home) = state.groups.values().find(|g| g.members.iter().any(|m| &m.name == agent)) {
        if &home.name != group {
            return Err(Refusal::AlreadyExists(format!("agent {agent} in group {}", home.name)));
        }
        encryption::joined(state, agent, false);
        return Ok(());
    }
    let member = Member {
        name: agent.clone(),
        status: MemberStatus::Joining,
        facts: Facts::default(),
        zone: None,
        priority: None,
    };
    let revision = state.revision.next();
    match state.groups.get(group) {
        Some(_) if state.cluster.version < version::RELEASE_0_1 => {
            Err(Refusal::AlreadyExists(format!("group {group} with its one member")))
        }
        Some(known) if is_external => {
            external::check_spare(known, region)?;
            let mut next = known.clone();
            next.members.push(member);
            next.modified = revision;
            state.groups.insert(group.clone(), next);
            encryption::joined(state, agent, false);
            Ok(())
        }
        Some(known) => {
            replication::failover::check_standby(state, known, agent, region)?;
            commands::add_member(state, group, member, region)?;
            encryption::joined(state, agent, true);
            Ok(())
        }
        None => {
            let group = Group {
                name: group.clone(),
                region: region.clone(),
                class: Class::Shared,
                epoch: Epoch(1),
                fenced: false,
                primary: agent.clone(),
                members: vec![member],
                capacity: CAPACITY_DEFAULT,
                modified: revision,
            };
            if is_external {
                external::create(state, &group.name);
            }
            state.groups.insert(group.name.clone(), group);
            encryption::joined(state, agent, false);
            Ok(())
        }
    }
}

/// An agent's report about its instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReportMember {
    pub agent: Name,
    pub facts: Facts,
}

/// Stores a member's status and facts. Repeating a report changes nothing.
pub fn report(state: &mut State, at: Stamp, command: ReportMember) -> Result<Change, Refusal> {
    if command.facts.endpoints.len() > ENDPOINTS_MAX {
        return Err(Refusal::field("endpoints", format!("at most {ENDPOINTS_MAX} are allowed")));
    }
    let Some(group) = state.group_of_agent(&command.agent).cloned() else {
        return Err(Refusal::GroupNotFound(format!("of agent {}", command.agent)));
    };
    external::check_kind(state, &group.name, command.facts.external.is_some())?;
    if let Some(stored) = state.external_groups.get(&group.name).cloned() {
        return Ok(external::report(state, at, &group, &stored, command));
    }
    let mut next = group.clone();
    next.set_facts(&command.agent, command.facts);
    if next == group {
        return Ok(Change::none());
    }
    next.modified = state.revision.next();
    let change = Change::group(&next.name);
    config::keep_reported(state, &next);
    state.groups.insert(next.name.clone(), next);
    encryption::admit_standbys(state);
    Ok(change)
}

/// Fences a group. Also raises the group's epoch, so that agents reject steps that were issued before the fence.
pub fn fence(state: &mut State, name: &Name) -> Result<Change, Refusal> {
    edit(state, name, |group| {
        if group.fenced {
            return false;
        }
        group.fenced = true;
        group.epoch = group.epoch.next();
        true
    })
}

/// Lifts the fence, without changing the epoch.
pub fn unfence(state: &mut State, name: &Name) -> Result<Change, Refusal> {
    let change = edit(state, name, |group| std::mem::replace(&mut group.fenced, false))?;
    if change.happened {
        primary_opening::await_group(state, name);
    }
    Ok(change)
}

fn edit(state: &mut State, name: &Name, change: impl FnOnce(&mut Group) -> bool) -> Result<Change, Refusal> {
    let mut group = state.group(name)?.clone();
    if !change(&mut group) {
        return Ok(Change::none());
    }
    group.modified = state.revision.next();
    state.groups.insert(name.clone(), group);
    Ok(Change::group(name))
}
