//! External groups: a provider runs the server, and the group's members are the agents that manage it.
//!
//! One agent at a time runs the group's operations. This acting agent is stored in `Group::primary`, and the other
//! members are spare agents. An external group has no replication state.

pub mod features;
pub mod handover;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Endpoint, Facts, Group, MemberStatus, ReportMember};
use crate::digest::{self, Hash};
use crate::group::replication::{MEMBERS_MAX, Promotion};
use crate::ids::Stamp;
use crate::machine::operation;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// The largest bundle of a provider's CA certificates.
pub const CA_BYTES_MAX: usize = 256 << 10;
const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";
const PEM_COLUMNS: usize = 64;
/// The last line of a CA's text, if clients must verify only the CA and not the host name.
pub const CA_ONLY_LINE: &str = "Verify: ca\n";

/// What an agent has measured on an external server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExternalServer {
    /// The server's CA, sent only when it changes. State holds one copy per group: see [`State::external_ca`].
    pub server_ca_pem: String,
    /// The provider's reader endpoint in each network. An endpoint is listed only while it works.
    pub readers: Vec<Endpoint>,
    pub capabilities: BTreeSet<String>,
    pub account: String,
    /// The provider's name. Empty if the agent does not recognise the provider.
    pub provider: String,
    /// A value that changes when the server restarts or fails over. Empty if unknown.
    pub incarnation: String,
    /// Why the agent cannot use the server. Empty while the server is usable.
    pub problem: String,
    /// The server's values of the settings that a move compares. Empty before cluster version 13.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

/// The state of an external group, in addition to its [`Group`]. Every change to this value also updates
/// `Group::modified`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExternalGroup {
    /// The id that marks this cluster's objects on the server.
    /// It stays the same when a restore gives the cluster a new id.
    pub cluster_id: String,
    /// The last system identifier that an acting agent reported while it could use the server.
    pub system_identifier: String,
    /// The last incarnation that an acting agent reported while it could use the server.
    pub incarnation: String,
    /// The CA that the acting agent trusts. `None` until that agent has reported a CA.
    pub ca: Option<Arc<ProviderCa>>,
    /// The hash of the CA that each agent trusts.
    pub member_cas: BTreeMap<Name, Hash>,
    /// The last handovers, oldest first.
    pub history: Vec<Promotion>,
    /// How many times the group's epoch was raised only because the acting agent changed. This count is subtracted
    /// from the epoch that clients see. Clients abort their transactions when they see a higher epoch, and that is
    /// unnecessary if the server itself did not change.
    pub agent_epochs: u64,
}

/// The root CAs that verify an external server's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProviderCa {
    /// The hash of the PEM text.
    pub sha256: Hash,
    pub pem: String,
}

impl ProviderCa {
    /// Keeps only the certificates of a PEM file, in a fixed order and layout. Two files with the same certificates
    /// thus give equal values, and a private key in the file never reaches a client. Also keeps a final
    /// [`CA_ONLY_LINE`].
    pub fn parse(text: &str) -> Result<ProviderCa, String> {
        let mut certificates = BTreeSet::new();
        for block in text.split(PEM_BEGIN).skip(1) {
            let body = block.split_once(PEM_END).map_or("", |(body, _)| body);
            let body: Vec<u8> = body.bytes().filter(|b| !b.is_ascii_whitespace()).collect();
            let digits = body.strip_suffix(b"==").or(body.strip_suffix(b"="));
            let is_digit = |b: &u8| b.is_ascii_alphanumeric() || b"+/".contains(b);
            if body.is_empty()
                || !body.len().is_multiple_of(4)
                || !digits.unwrap_or(&body).iter().all(is_digit)
            {
                return Err("has a damaged certificate".to_owned());
            }
            certificates.insert(body);
        }
        if certificates.is_empty() {
            return Err("has no certificate in PEM format".to_owned());
        }
        let mut pem = String::new();
        for body in certificates {
            let lines: Vec<_> = body.chunks(PEM_COLUMNS).map(String::from_utf8_lossy).collect();
            pem.push_str(&format!("{PEM_BEGIN}\n{}\n{PEM_END}\n", lines.join("\n")));
        }
        if text.ends_with(CA_ONLY_LINE) {
            pem.push_str(CA_ONLY_LINE);
        }
        match pem.len() {
            ..=CA_BYTES_MAX => Ok(ProviderCa::of(pem)),
            bytes => Err(format!(
                "has {bytes} bytes, and at most {CA_BYTES_MAX} are allowed; use the provider's bundle for one region"
            )),
        }
    }

    fn of(pem: String) -> ProviderCa {
        let sha256 = digest::of_bytes(&[pem.as_bytes()]);
        ProviderCa { sha256, pem }
    }
}

impl State {
    /// Whether a provider runs this group's server.
    pub fn is_external(&self, group: &Name) -> bool {
        self.external_groups.contains_key(group)
    }

    /// An external group's server, once its acting agent has reported.
    pub fn external_server<'a>(&self, group: &'a Group) -> Option<&'a ExternalServer> {
        let server = group.primary_member()?.facts.external.as_ref();
        server.filter(|_| self.is_external(&group.name))
    }

    /// The CA of an external group's server, once its acting agent has reported it.
    pub fn external_ca(&self, group: &Name) -> Option<&Arc<ProviderCa>> {
        self.external_groups.get(group)?.ca.as_ref()
    }

    /// Whether the acting agent of an external group has reported that it cannot use the server.
    pub fn is_server_unusable(&self, group: &Name) -> bool {
        let acting = || self.groups.get(group)?.primary_member();
        self.is_external(group) && acting().is_some_and(|member| member.status == MemberStatus::Down)
    }
}

/// Refuses an external agent in a Reeve-managed group, and an ordinary agent in an external group. A new group may be
/// of either kind.
pub fn check_kind(state: &State, group: &Name, is_external: bool) -> Result<(), Refusal> {
    if !state.groups.contains_key(group) || state.is_external(group) == is_external {
        return Ok(());
    }
    let why = match is_external {
        true => format!(
            "group {group} runs its own PostgreSQL, so an agent for an external server cannot be part of it; \
             choose another group name"
        ),
        false => format!(
            "group {group} is external, so an agent that runs its own PostgreSQL cannot be part of it; \
             invite and configure the agent as an external one, or choose another group name"
        ),
    };
    Err(Refusal::field("external", why))
}

/// Refuses an external agent that has an ordinary join token, and an ordinary agent that has an external join token.
pub(crate) fn check_token(is_external_token: bool, is_external_agent: bool) -> Result<(), Refusal> {
    let why = match (is_external_token, is_external_agent) {
        (true, false) => {
            "the token is for an external group, and this agent runs its own PostgreSQL; \
             set postgres.mode = \"external\", or create a token without --external"
        }
        (false, true) => {
            "this agent manages an external server, and the token is for a group that runs its own PostgreSQL; \
             create a token with --external"
        }
        _ => return Ok(()),
    };
    Err(Refusal::field("external", why))
}

/// Checks that another agent may join an external group. `region` is the new agent's region.
pub fn check_spare(group: &Group, region: &Name) -> Result<(), Refusal> {
    let name = &group.name;
    if group.members.len() >= MEMBERS_MAX {
        let why = format!("group {name} already has {MEMBERS_MAX} agents; remove one first");
        return Err(Refusal::field("group", why));
    }
    if *region != group.region {
        let why = format!(
            "group {name} is in region {}, and its agents must be too, because tenants' data passes through them",
            group.region
        );
        return Err(Refusal::field("region", why));
    }
    Ok(())
}

/// Makes a new group external.
pub(super) fn create(state: &mut State, group: &Name) {
    let external = ExternalGroup { cluster_id: state.shared_cluster_id(), ..ExternalGroup::default() };
    state.external_groups.insert(group.clone(), external);
}

/// Whether State already has this CA for the agent. If so, the agent's report can leave the CA out.
pub fn has_ca(state: &State, group: &Group, agent: &Name, ca: &ProviderCa) -> bool {
    state.external_groups.get(&group.name).is_some_and(|external| {
        let is_published = external.ca.as_ref().is_some_and(|own| own.sha256 == ca.sha256);
        external.member_cas.get(agent) == Some(&ca.sha256) && (is_published || *agent != group.primary)
    })
}

/// Stores an agent's facts.
/// If the acting agent reports a new CA or incarnation, a new epoch begins, so that clients replace their pools.
pub(super) fn report(
    state: &mut State,
    at: Stamp,
    before: &Group,
    external_before: &ExternalGroup,
    command: ReportMember,
) -> Change {
    let ReportMember { agent, mut facts } = command;
    let (mut group, mut external) = (before.clone(), external_before.clone());
    let pem = (facts.external.as_mut()).map(|server| std::mem::take(&mut server.server_ca_pem));
    let ca = pem.filter(|pem| !pem.is_empty()).map(ProviderCa::of);
    if let Some(ca) = &ca {
        external.member_cas.insert(agent.clone(), ca.sha256);
    }
    if agent == group.primary {
        let has_new_ca = ca.is_some_and(|ca| external.set_ca(ca));
        if external.follow(&facts) || has_new_ca {
            group.epoch = group.epoch.next();
        }
    }
    group.set_facts(&agent, facts);
    if (&group, &external) == (before, external_before) {
        return Change::none();
    }
    store(state, at, group, external)
}

/// Stores a changed group. If an outage has ended or a new epoch has begun, restarts the group's open steps on the
/// acting agent.
pub(super) fn store(state: &mut State, at: Stamp, mut group: Group, external: ExternalGroup) -> Change {
    let name = group.name.clone();
    let was_unusable = state.is_server_unusable(&name);
    let has_new_epoch = state.groups.get(&name).is_some_and(|old| old.epoch != group.epoch);
    group.modified = state.revision.next();
    state.groups.insert(name.clone(), group);
    state.external_groups.insert(name.clone(), external);
    if has_new_epoch || (was_unusable && !state.is_server_unusable(&name)) {
        operation::follow_primary(state, at, &name);
    }
    Change::group(&name)
}

impl ExternalGroup {
    /// Copies the server's system identifier and incarnation from the acting agent's facts. Returns whether the server
    /// has restarted or failed over.
    pub(super) fn follow(&mut self, facts: &Facts) -> bool {
        let Some(server) = facts.external.as_ref().filter(|_| facts.postgres_up) else {
            return false;
        };
        if !facts.system_identifier.is_empty() {
            self.system_identifier.clone_from(&facts.system_identifier);
        }
        if server.incarnation.is_empty() {
            return false;
        }
        let former = std::mem::replace(&mut self.incarnation, server.incarnation.clone());
        !former.is_empty() && former != server.incarnation
    }

    /// Stores the CA, and returns whether it replaced a different CA.
    fn set_ca(&mut self, ca: ProviderCa) -> bool {
        if self.ca.as_deref() == Some(&ca) {
            return false;
        }
        self.ca.replace(Arc::new(ca)).is_some()
    }

    /// A copy for the recovery record that each agent stores. The copy omits the CA, which is too large for the record.
    pub(crate) fn without_ca(&self) -> ExternalGroup {
        ExternalGroup { ca: None, ..self.clone() }
    }

    /// Puts the CA back into a value that came from an agent's recovery record. The CA is taken from State, but only
    /// if the acting agent trusts that same CA.
    pub(crate) fn with_ca_of(mut self, state: &State, group: &Group) -> ExternalGroup {
        let trusted = self.member_cas.get(&group.primary);
        let known = state.external_ca(&group.name);
        self.ca = known.filter(|ca| Some(&ca.sha256) == trusted).cloned();
        self
    }
}
