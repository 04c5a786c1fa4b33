//! Resolves a claim, such as a slug or a domain, to a tenant's database and endpoints.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::group::external::ProviderCa;
use crate::group::{Endpoint, Group, Member, MemberStatus, primary_opening};
use crate::ids::{Epoch, PlacementNumber, Revision, TenantId};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::relocation::online::switch;
use crate::tenant::readiness::Unready;
use crate::tenant::{AccessMode, Setting, Status, Tenant};
use crate::values::{Claim, Name, Slug};

/// Everything that a service needs to connect to a tenant's database, except the password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Resolution {
    pub tenant: TenantId,
    pub slug: Slug,
    pub status: Status,
    pub region: Name,
    pub group: Name,
    pub epoch: Epoch,
    pub number: PlacementNumber,
    pub role: String,
    pub credential_version: u64,
    /// The endpoints for writing, one for each network. Empty if the tenant cannot be written to now.
    pub write: Arc<[Endpoint]>,
    pub schema_version: u32,
    pub claims: Arc<[Claim]>,
    pub modified: Revision,
    /// Why the agent's login probe fails. Not serialized while the probe succeeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unready: Option<Box<Unready>>,
    /// The name of the tenant's database, if it was adopted. Not serialized otherwise. See [`Resolution::database`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adopted_database: Option<String>,
    /// This field is not serialized, so that earlier releases can still read archived events. Watches still deliver
    /// the field, because they are served from memory.
    #[serde(skip)]
    pub settings: BTreeMap<String, Setting>,
    /// Set if the group has standbys or is external. Also set while clients must wait for the switch of an online
    /// move, or for the primary to confirm the tenant's logins. Never set for a fenced group. Not serialized, like
    /// `settings`.
    #[serde(skip)]
    pub replicas: Option<Box<Replicas>>,
    /// Not serialized, like `settings`.
    #[serde(skip)]
    pub attributes: Attributes,
    /// Not serialized, like `settings`.
    #[serde(skip)]
    pub trust: Trust,
}

/// Which CA signs the certificate of a tenant's server: the cluster's CA, or the CA of an external provider. A
/// taken-over server that keeps its certificate counts as a provider's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    #[default]
    Cluster,
    /// The provider's CA. `None` until the group's agent has reported that CA.
    Provider(Option<Arc<ProviderCa>>),
}

impl Trust {
    /// Which CA the clients of a group's tenants must trust.
    pub fn of(state: &State, group: &Name) -> Trust {
        match state.external_groups.get(group) {
            Some(external) => Trust::Provider(external.ca.clone()),
            None => state.kept_ca(group).map_or(Trust::Cluster, |ca| Trust::Provider(Some(ca.clone()))),
        }
    }

    /// The roots that a client must trust.
    pub fn pem<'a>(&'a self, state: &'a State) -> &'a str {
        match self {
            Trust::Cluster => &state.cluster.root_ca_pem,
            Trust::Provider(ca) => ca.as_ref().map_or("", |ca| &ca.pem),
        }
    }

    pub fn provider_ca(&self) -> Option<&ProviderCa> {
        match self {
            Trust::Cluster => None,
            Trust::Provider(ca) => ca.as_deref(),
        }
    }
}

/// The attributes by which a client's job can select tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    pub channel: Option<Name>,
    pub labels: BTreeMap<String, String>,
    /// The tenant is a copy that was restored from another tenant, and has not gone live.
    pub is_copy: bool,
}

/// The endpoints of a group with standbys, in all networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replicas {
    /// The endpoints of the standbys that may serve reads.
    pub read: Vec<Endpoint>,
    /// The endpoints of every member.
    pub members: Vec<Endpoint>,
    pub has_primary: bool,
    /// The primary is available, but clients must wait because the tenant's online move is switching.
    pub is_switching: bool,
}

impl Resolution {
    /// The name of the database to connect to.
    pub fn database(&self) -> &str {
        self.adopted_database.as_deref().unwrap_or(self.tenant.as_str())
    }

    /// Whether a service may connect now.
    pub fn serves(&self) -> bool {
        self.status == Status::Active && !self.write.is_empty()
    }

    /// Whether the tenant is temporarily unavailable. Either its group has no primary, or the primary has not yet
    /// confirmed the tenant's logins.
    pub fn is_changing_primary(&self) -> bool {
        self.status == Status::Active && self.replicas.as_ref().is_some_and(|r| !r.has_primary)
    }

    /// Whether the tenant is waiting for the switch of an online move. If so, `is_changing_primary` is also true.
    pub fn is_switching(&self) -> bool {
        self.status == Status::Active && self.replicas.as_ref().is_some_and(|r| r.is_switching)
    }

    /// The write endpoint in one network.
    pub fn endpoint(&self, network: &str) -> Option<&Endpoint> {
        self.write.iter().find(|e| e.is_in(network))
    }
}

/// Looks a claim up.
pub fn by_claim(state: &State, claim: &Claim) -> Result<Resolution, Refusal> {
    let id = state.claims.get(claim).ok_or_else(|| Refusal::TenantNotFound(claim.to_string()))?;
    let tenant = state.tenant(id)?;
    Ok(of(state, tenant))
}

/// A tenant's resolution. It names no host if the tenant's group is fenced or unknown.
pub fn of(state: &State, tenant: &Tenant) -> Resolution {
    let group = state.groups.get(&tenant.placement.group);
    let open = group.filter(|_| tenant.access_mode != AccessMode::Fenced && tenant.dispute.is_none());
    let mut write = open.map(|group| write_endpoints(state, group, &tenant.id)).unwrap_or_default();
    let mut replicas = open.and_then(|group| replicas(state, group, &tenant.id));
    if tenant.operation.is_some() && !write.is_empty() && switch::is_held(state, &tenant.id) {
        write = Arc::default();
        let replicas = replicas.get_or_insert_default();
        (replicas.has_primary, replicas.is_switching) = (false, true);
    }
    Resolution {
        tenant: tenant.id.clone(),
        slug: tenant.slug.clone(),
        status: tenant.status,
        region: group.map_or_else(|| tenant.placement.group.clone(), |g| g.region.clone()),
        group: tenant.placement.group.clone(),
        epoch: group.map(|g| server_epoch(state, g)).unwrap_or_default(),
        number: tenant.placement.number,
        role: tenant.role(),
        credential_version: tenant.credential.version,
        write,
        schema_version: tenant.schema.applied,
        claims: tenant.claims.clone(),
        modified: group.map_or(tenant.modified, |g| g.modified.max(tenant.modified)),
        unready: tenant.unready.clone(),
        adopted_database: state.adoption_of(tenant).map(|adoption| adoption.database.clone()),
        settings: tenant.settings.clone(),
        replicas,
        attributes: Attributes {
            channel: Some(tenant.schema.channel.clone()),
            labels: tenant.labels.clone(),
            is_copy: state.cdc.copies.contains(&tenant.id),
        },
        trust: Trust::of(state, &tenant.placement.group),
    }
}

/// The epoch that clients see. An external group's epoch also increases when another agent takes over the same server.
/// Those increases are subtracted here, because a higher epoch makes clients abort their transactions.
fn server_epoch(state: &State, group: &Group) -> Epoch {
    let external = state.external_groups.get(&group.name);
    let skipped = external.map_or(0, |external| external.agent_epochs);
    let offset = state.taken_over.get(&group.name).map_or(0, |record| record.client_epoch_offset);
    Epoch(group.epoch.0.saturating_sub(skipped).saturating_add_signed(offset))
}

fn replicas(state: &State, group: &Group, tenant: &TenantId) -> Option<Box<Replicas>> {
    let is_awaited = primary_opening::is_awaited(state, group, tenant);
    if group.fenced || lacks_ca(state, group) {
        return None;
    }
    if let Some(server) = state.external_server(group) {
        return Some(Box::new(Replicas {
            read: server.readers.clone(),
            members: Vec::new(),
            has_primary: !is_awaited,
            is_switching: false,
        }));
    }
    if group.members.len() == 1 && !is_awaited {
        return None;
    }
    let replication = state.replication_of(group);
    let endpoints = |member: &Member| member.facts.endpoints.to_vec();
    let is_readable = |m: &&Member| m.status == MemberStatus::Ready && replication.readable.contains(&m.name);
    Some(Box::new(Replicas {
        read: group.standbys().filter(is_readable).flat_map(endpoints).collect(),
        members: group.members.iter().flat_map(endpoints).collect(),
        has_primary: replication.has_primary() && !is_awaited,
        is_switching: false,
    }))
}

/// Whether an external server's CA is still unknown, so that a client could not verify the server.
fn lacks_ca(state: &State, group: &Group) -> bool {
    let external = state.external_groups.get(&group.name);
    external.is_some_and(|external| external.ca.is_none())
}

fn write_endpoints(state: &State, group: &Group, tenant: &TenantId) -> Arc<[Endpoint]> {
    let is_closed = group.fenced || !state.has_primary(&group.name) || lacks_ca(state, group);
    if is_closed || primary_opening::is_awaited(state, group, tenant) {
        return Arc::default();
    }
    group
        .primary_member()
        .filter(|member| member.status != MemberStatus::Joining)
        .map(|member| member.facts.endpoints.clone())
        .unwrap_or_default()
}

/// Explains how a claim resolves, with one line for each rule that applies.
pub fn explain(state: &State, claim: &Claim) -> Vec<String> {
    let Some(id) = state.claims.get(claim) else {
        return vec![format!("{claim}: no tenant holds it")];
    };
    let Some(tenant) = state.tenants.get(id) else {
        return vec![format!("{claim}: held by {id}, which is deleted")];
    };
    let mut lines = vec![
        format!("{claim}: held by tenant {} ({id})", tenant.slug),
        format!("tenant is {}", tenant.status.as_str()),
    ];
    let unready = tenant.unready.iter();
    lines.extend(unready.map(|unready| format!("NOT READY: {}: {}", unready.cause.as_str(), unready.detail)));
    let clashes = tenant.dispute.iter().flat_map(|dispute| &dispute.clashes);
    lines.extend(clashes.map(|clash| format!("FENCED: {clash}")));
    let Some(group) = state.groups.get(&tenant.placement.group) else {
        return lines;
    };
    lines.push(format!(
        "placement {} in group {} of region {}, epoch {}{}",
        tenant.placement.number,
        group.name,
        group.region,
        group.epoch,
        if group.fenced { ", FENCED" } else { "" }
    ));
    if !state.has_primary(&group.name) {
        lines.push(format!("NO PRIMARY: group {} is electing one", group.name));
    } else if lacks_ca(state, group) {
        lines.push(format!("NO CA: agent {} has yet to report the provider's CA", group.primary));
    } else if primary_opening::is_awaited(state, group, id) {
        lines.push(format!("NOT ADMITTED: agent {} has yet to confirm the tenant's logins", group.primary));
    }
    let is_held = switch::is_held(state, id);
    if is_held {
        lines.push(
            "SWITCHING: clients hold new transactions until the tenant's move switches over".to_owned(),
        );
    }
    let is_closed = tenant.dispute.is_some() || is_held;
    for endpoint in write_endpoints(state, group, id).iter().filter(|_| !is_closed) {
        lines.push(format!(
            "write {}:{}/{} as {} over network {}, verify-full, credential v{}",
            endpoint.host,
            endpoint.port,
            state.database_of(tenant),
            tenant.role(),
            endpoint.network,
            tenant.credential.version
        ));
    }
    lines
}
