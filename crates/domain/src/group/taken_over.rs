//! Taken-over groups: Reeve runs a server that ran before Reeve, and that may hold databases which are not tenants.
//!
//! Such a group is an ordinary group with one more record. It is either new, or was the server's external group.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::config::{SettingState, SettingStatus, Status};
use super::external::ProviderCa;
use super::replication::commands::Action;
use super::{Facts, Group, Member, MemberStatus, encryption, primary_opening};
use crate::access::principal;
use crate::access::role::Role;
use crate::consequence::{Consequence, Kind, some_names};
use crate::machine::operation::Operation;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::relocation::move_tenant;
use crate::tenant::resolve::Trust;
use crate::values::Name;

/// The largest CA that a server may keep. It must fit in the group's signed record, because no agent reports it again
/// after a restore of the registry.
pub const CA_BYTES_MAX: usize = 128 << 10;

/// The state of a taken-over group, in addition to its [`Group`]. Every change to this value also updates
/// `Group::modified`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TakenOver {
    /// The id that marks this cluster's objects on the server, as on an external server.
    pub cluster_id: String,
    pub system_identifier: String,
    /// The agent on the host that was taken over. Old URLs name that host.
    pub agent: Name,
    /// The CA of the certificate that this agent's host has kept. See [`State::kept_ca`].
    pub ca: Option<Arc<ProviderCa>>,
    /// Added to the group's epoch to give the epoch that clients see. Clients read a CA only when they open a pool,
    /// and replace their pools only in a new epoch. Raising the group's own epoch would restart its running steps.
    pub client_epoch_offset: i64,
}

/// The server that a joining agent takes over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Server {
    pub system_identifier: String,
    /// `None` if the server gets Reeve's certificate.
    pub ca: Option<Arc<ProviderCa>>,
}

impl State {
    /// Whether Reeve has taken this group's server over.
    pub fn is_taken_over(&self, group: &Name) -> bool {
        self.taken_over.contains_key(group)
    }

    /// Whether this group's server may hold databases and roles that Reeve did not create.
    pub fn is_shared(&self, group: &Name) -> bool {
        self.is_external(group) || self.is_taken_over(group)
    }

    /// The CA of a taken-over server's own certificate, while the server uses that certificate. No other host has it,
    /// so it is used only while its host is the group's only member.
    pub fn kept_ca(&self, group: &Name) -> Option<&Arc<ProviderCa>> {
        let record = self.taken_over.get(group)?;
        let members = &self.groups.get(group)?.members;
        record.ca.as_ref().filter(|_| members.iter().all(|member| member.name == record.agent))
    }

    /// The id with which a new external or taken-over group marks its objects.
    ///
    /// A group claims its server by creating a role that is named after this id. If a second group tries to claim the
    /// same server, it finds that role and fails. This works only if all such groups have the same id, so it is copied
    /// from an existing group. The cluster's own id may have changed in a restore.
    pub(super) fn shared_cluster_id(&self) -> String {
        let external = self.external_groups.values().map(|group| &group.cluster_id);
        let mut ids = external.chain(self.taken_over.values().map(|group| &group.cluster_id));
        ids.next().unwrap_or(&self.cluster.id).clone()
    }
}

fn refuse(why: impl Into<String>) -> Refusal {
    Refusal::field("take_over", why.into())
}

/// Refuses an agent and a token that disagree about a takeover. The agent of a server that is already taken over may
/// join again with an ordinary token.
pub(crate) fn check_token(
    state: &State,
    token: &principal::JoinToken,
    has_server: bool,
) -> Result<(), Refusal> {
    let record = state.taken_over.get(token.group.as_ref().unwrap_or(&token.name));
    match (token.take_over, has_server) {
        (true, false) => Err(refuse(
            "the token is for taking over a running server, and this agent takes none over; \
             join with --take-over, or create a token without it",
        )),
        (false, true) if record.is_none_or(|record| record.agent != token.name) => Err(refuse(
            "this agent takes over a running server, and the token is not for that; create a token with --take-over",
        )),
        _ => Ok(()),
    }
}

/// Checks that `agent` may take a server over as the group `name`. The server is known only when the agent joins.
pub fn check(state: &State, agent: &Name, region: &Name, name: &Name) -> Result<(), Refusal> {
    if let Some(home) = state.group_of_agent(agent).filter(|home| home.name != *name) {
        return Err(Refusal::AlreadyExists(format!("agent {agent} in group {}", home.name)));
    }
    let Some(group) = state.groups.get(name) else {
        return Ok(());
    };
    match (state.taken_over.get(name), state.external_groups.get(name)) {
        (Some(record), _) if record.agent == *agent => Ok(()),
        (Some(record), _) => Err(refuse(format!(
            "agent {} has already taken over the server of group {name}; to add a standby, leave out --take-over",
            record.agent
        ))),
        (None, None) => {
            Err(refuse(format!("group {name} runs its own PostgreSQL; choose another group name")))
        }
        (None, Some(external)) if external.system_identifier.is_empty() => Err(refuse(format!(
            "no agent of the external group {name} has reached its server yet; start one, or choose another group name"
        ))),
        (None, Some(_)) if *region != group.region => {
            Err(Refusal::field("region", format!("the server of group {name} is in region {}", group.region)))
        }
        (None, Some(_)) => check_idle(state, name),
    }
}

/// An operation cannot change agents midway, because the two kinds of agent carry out its steps in different ways.
fn check_idle(state: &State, name: &Name) -> Result<(), Refusal> {
    let is_here = |operation: &&Operation| {
        operation.group(state).is_ok_and(|group| group.name == *name)
            || state.tenant(&operation.tenant).is_ok_and(|tenant| tenant.placement.group == *name)
            || move_tenant::involves(state, &operation.tenant, name)
    };
    let running: Vec<_> = state.begun_operations().filter(is_here).map(|operation| &operation.id).collect();
    match running.is_empty() {
        true => Ok(()),
        false => Err(refuse(format!(
            "group {name} has operations that have not ended: {}; wait for them or cancel them, and try again",
            some_names(running)
        ))),
    }
}

/// Enrols the agent that takes `server` over.
pub(super) fn enrol(
    state: &mut State,
    agent: &Name,
    region: &Name,
    name: &Name,
    server: Server,
) -> Result<(), Refusal> {
    check(state, agent, region, name)?;
    let (known, external) = (state.taken_over.get(name).cloned(), state.external_groups.get(name).cloned());
    let wanted = known.as_ref().map(|record| &record.system_identifier);
    let wanted = wanted.or(external.as_ref().map(|external| &external.system_identifier));
    if let Some(wanted) = wanted.filter(|wanted| **wanted != server.system_identifier) {
        return Err(refuse(format!(
            "group {name} has another server: its system identifier is {wanted}, and this server's is {}; \
             choose another group name",
            server.system_identifier
        )));
    }
    let mut record = known.unwrap_or_else(|| TakenOver {
        cluster_id: state.shared_cluster_id(),
        system_identifier: server.system_identifier,
        agent: agent.clone(),
        ca: None,
        client_epoch_offset: 0,
    });
    record.ca = server.ca;
    match external {
        Some(external) => {
            replace_agents(state, agent, name)?;
            record.cluster_id = external.cluster_id;
            // The server is the same, so clients keep their epoch, and with it their transactions.
            record.client_epoch_offset = (-1_i64).saturating_sub_unsigned(external.agent_epochs);
        }
        None => super::add_agent(state, agent, region, name, false)?,
    }
    if !state.is_taken_over(name) {
        // An earlier token would add a standby without the operator having accepted its consequences.
        let is_stale = |token: &principal::JoinToken| {
            token.role == Role::Agent
                && !token.take_over
                && token.group.as_ref().unwrap_or(&token.name) == name
        };
        state.tokens = state.tokens.clone().into_iter().filter(|(_, token)| !is_stale(token)).collect();
    }
    store(state, name, record);
    Ok(())
}

/// Makes `agent` the only member of an external group, which is then no longer external. The agent inherits the acting
/// agent's facts, so that tenants resolve until it reports its own.
fn replace_agents(state: &mut State, agent: &Name, name: &Name) -> Result<(), Refusal> {
    let mut group = state.group(name)?.clone();
    let acting = group.primary_member().cloned();
    let (status, facts) = acting.map_or((MemberStatus::Joining, Facts::default()), |m| (m.status, m.facts));
    let member = Member { name: agent.clone(), status, facts: as_own(facts), zone: None, priority: None };
    // This includes an agent with the new agent's name, whose old certificate must stop working too.
    for former in std::mem::replace(&mut group.members, vec![member]) {
        let principal = principal::agent_principal(state, &former.name);
        if state.principals.contains_key(&principal) {
            principal::revoke(state, &principal)?;
        }
    }
    group.primary = agent.clone();
    group.epoch = group.epoch.next();
    state.groups.insert(name.clone(), group);
    state.external_groups.remove(name);
    encryption::joined(state, agent, false);
    Ok(())
}

/// Converts an external agent's facts. The server's settings are kept, because clients get their time zone from them.
fn as_own(mut facts: Facts) -> Facts {
    let settings = facts.external.take().map(|server| server.settings).unwrap_or_default();
    let applied = |running| SettingStatus { state: SettingState::Applied, running, message: String::new() };
    let settings = settings.into_iter().map(|(name, value)| (name, applied(value))).collect();
    Facts { config: Some(Status { settings, ..Status::default() }), ..facts }
}

/// Call when an agent joins without a server. If it has the name of the agent that took the server over, it runs on a
/// new host, which lacks the old certificate.
pub(super) fn forget_certificate(state: &mut State, agent: &Name, name: &Name) {
    if let Some(record) = state.taken_over.get(name).filter(|record| record.agent == *agent).cloned() {
        store(state, name, TakenOver { ca: None, ..record });
    }
}

/// Call after a change of a group's members, with the trust from before. If clients must now trust another CA, this
/// makes them replace their pools. If the server must change its certificate too, they wait until its agent confirms.
pub(super) fn follow_trust(state: &mut State, name: &Name, before: &Trust) {
    let after = Trust::of(state, name);
    let Some(mut record) = state.taken_over.get(name).filter(|_| after != *before).cloned() else {
        return;
    };
    record.client_epoch_offset = record.client_epoch_offset.saturating_add(1);
    store(state, name, record);
    if *before == Trust::Cluster || after == Trust::Cluster {
        primary_opening::await_group(state, name);
    }
}

fn store(state: &mut State, name: &Name, record: TakenOver) {
    let revision = state.revision.next();
    if let Some(group) = state.groups.get_mut(name) {
        group.modified = revision;
    }
    state.taken_over.insert(name.clone(), record);
}

/// The consequences of inviting `agent` into the group `name`.
pub fn invitation_consequences(state: &State, name: &Name, agent: &Name) -> Vec<Consequence> {
    let group = state.groups.get(name).filter(|_| state.is_taken_over(name));
    let Some(group) = group.filter(|group| group.members.len() == 1 && !group.has_member(agent)) else {
        return Vec::new();
    };
    let primary = &group.primary;
    let old_urls = Kind::OldUrls.because(format!(
        "with a standby, group {name} fails over by itself, and {primary} stops PostgreSQL if it is cut off from both \
         the standby and the registry. {}",
        left_behind(state, group)
    ));
    let certificate = state.kept_ca(name).map(|_| {
        Kind::ServerCertificate.because(format!(
            "every member of a group with standbys uses Reeve's certificate, so clients that verify the present \
             certificate of {primary} need Reeve's CA. Reeve's own clients reconnect with it"
        ))
    });
    std::iter::once(old_urls).chain(certificate).collect()
}

/// The consequence of an operator's command, if the group was taken over.
pub fn consequence(state: &State, group: &Group, action: &Action) -> Option<Consequence> {
    let record = state.taken_over.get(&group.name)?;
    let primary = &group.primary;
    if *primary != record.agent || group.members.len() == 1 {
        return None;
    }
    match action {
        Action::Switchover { .. } | Action::Failover { .. } => Some(
            Kind::OldUrls.because(format!("{primary} stops accepting writes. {}", left_behind(state, group))),
        ),
        Action::RemoveMember(name) if record.ca.is_some() && group.standbys().all(|m| m.name == *name) => {
            Some(Kind::ServerCertificate.because(format!(
                "without standbys, {primary} uses its own certificate again, so clients that verify Reeve's need the \
                 former CA. Reeve's own clients reconnect with it"
            )))
        }
        _ => None,
    }
}

/// Says which clients stay with the present primary when another member replaces it.
fn left_behind(state: &State, group: &Group) -> String {
    let tenants = state.placed.get(&group.name).into_iter().flatten().filter_map(|id| state.tenant(id).ok());
    let unsealed = tenants.filter(|tenant| state.is_unsealed(tenant));
    let mut slugs: Vec<&str> = unsealed.map(|tenant| tenant.slug.as_str()).collect();
    slugs.sort_unstable();
    let old_logins = match slugs.is_empty() {
        true => String::new(),
        false => format!("the old logins of {}; ", some_names(slugs)),
    };
    format!(
        "These do not follow a new primary: {old_logins}the clients of databases that are not tenants; and replication \
         slots that Reeve did not create"
    )
}
