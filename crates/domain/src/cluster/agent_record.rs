//! Records that describe an agent's group and tenants. The registry signs the records, and the agent stores them
//! unchanged.
//!
//! If the registry's data is lost, a restore uses these records to recover the groups and tenants.
//!
//! The records omit a tenant's display name, labels and audit key. Erasing a tenant must destroy the audit key, so no
//! agent may keep a copy of the key.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::backup::restore::window;
use crate::cluster::version::RELEASE_0_5;
use crate::group::external::ExternalGroup;
use crate::group::replication::Replication;
use crate::group::{Group, Region};
use crate::ids::{Revision, Stamp, TenantId};
use crate::machine::state::State;
use crate::tenant::adoption::Adoption;
use crate::tenant::credential::Credential;
use crate::tenant::profile::registered::Registered;
use crate::tenant::{AccessMode, Class, Placement, Schema, Setting, Status, Tenant};
use crate::values::{Cidr, Claim, Name, Slug};

/// The current version of the record format.
pub const FORMAT: u32 = 1;

/// The capability that an agent reports if it can read [`HostedTenant::registered`].
pub const CAPABILITY: &str = "registered_records";

/// The largest number that a record may contain. A counter that rises by a million per second would need 140 years to
/// reach it.
pub const NUMBER_MAX: u64 = 1 << 52;

/// A record contains a number that is too large to come from a working registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "its {what} is {number}, above the maximum of {NUMBER_MAX}: it was forged, or its registry was faulty"
)]
pub struct NumberOutOfRange {
    pub what: &'static str,
    pub number: u64,
}

/// One record that the registry sent to one agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Statement {
    pub format: u32,
    pub cluster: String,
    pub cluster_id: String,
    /// The agent that received the record.
    pub agent: Name,
    /// The revision of the record's content. If two records have the same subject, the newer record wins.
    pub revision: Revision,
    /// When the record was made.
    pub at: Stamp,
    #[serde(rename = "said")]
    pub body: StatementBody,
}

/// The content of a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatementBody {
    /// The agent's own group.
    Group(Box<HostedGroup>),
    /// A tenant that is on the agent's group, or that has moved away from that group. The tenant's placement names its
    /// current group.
    Hosts(Box<HostedTenant>),
    /// The tenant was deleted. Its id is never used again.
    Gone(TenantId),
}

/// A group and its region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostedGroup {
    pub group: Group,
    pub region: Region,
    /// Omitted for a group that never had a standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
    /// The encrypted key ring. A tenant's password may be encrypted with a key that was created after the registry's
    /// last backup. A restore gets that key from this ring.
    /// Omitted if no agent of the group supports key rings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_ring: Option<std::sync::Arc<crate::cluster::keys::Ring>>,
    /// Set for an external group. The hosting provider's CA is left out, because the agent that manages the server
    /// reports that CA again after the registry is restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external: Option<ExternalGroup>,
    /// Set for a taken-over group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken_over: Option<crate::group::taken_over::TakenOver>,
}

/// The data that a restored registry needs to resolve a tenant again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HostedTenant {
    pub id: TenantId,
    pub slug: Slug,
    pub status: Status,
    pub access_mode: AccessMode,
    pub regions: Vec<Name>,
    pub class: Class,
    pub claims: Vec<Claim>,
    pub placement: Placement,
    pub schema: Schema,
    pub allowlist: Vec<Cidr>,
    pub connections_max: u32,
    pub settings: BTreeMap<String, Setting>,
    pub credential: Credential,
    pub legal_hold: bool,
    pub created: Stamp,
    /// Omitted for a database that is named after `id`. Earlier releases can then read the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Adoption>,
    /// Omitted while a node, or the agent that gets the record, runs a release before 0.5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registered: Option<Registered>,
}

/// The tenant or group that a record is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    Group(Name),
    Tenant(TenantId),
}

impl Subject {
    pub fn tenant(&self) -> Option<&TenantId> {
        match self {
            Subject::Group(_) => None,
            Subject::Tenant(id) => Some(id),
        }
    }
}

impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Subject::Group(name) => write!(f, "group/{name}"),
            Subject::Tenant(id) => write!(f, "tenant/{id}"),
        }
    }
}

impl Statement {
    /// Checks that no number exceeds [`NUMBER_MAX`]. A larger number could overflow when the registry later increments
    /// it.
    pub fn check(&self) -> Result<(), NumberOutOfRange> {
        let own = [("revision", self.revision.0), ("time", self.at.0)];
        let body = match &self.body {
            StatementBody::Group(hosting) => [
                ("epoch", hosting.group.epoch.0),
                ("group's revision", hosting.group.modified.0),
                ("election's epoch", hosting.replication.as_ref().map_or(0, |r| r.epoch.0)),
            ],
            StatementBody::Hosts(hosted) => [
                ("placement number", hosted.placement.number.0),
                ("credential's version", hosted.credential.version),
                ("time of creation", hosted.created.0),
            ],
            StatementBody::Gone(_) => [("", 0); 3],
        };
        let absurd = own.into_iter().chain(body).find(|(_, number)| *number > NUMBER_MAX);
        absurd.map_or(Ok(()), |(what, number)| Err(NumberOutOfRange { what, number }))
    }
}

impl StatementBody {
    /// The tenant or group that the record is about.
    pub fn subject(&self) -> Subject {
        match self {
            StatementBody::Group(hosting) => Subject::Group(hosting.group.name.clone()),
            StatementBody::Hosts(hosted) => Subject::Tenant(hosted.id.clone()),
            StatementBody::Gone(id) => Subject::Tenant(id.clone()),
        }
    }

    /// The record as an agent without [`CAPABILITY`] gets it.
    pub fn without_registered(mut self) -> StatementBody {
        if let StatementBody::Hosts(hosted) = &mut self {
            hosted.registered = None;
        }
        self
    }
}

impl HostedTenant {
    /// The part of a tenant that goes into its agent's record.
    pub fn of(state: &State, tenant: &Tenant) -> HostedTenant {
        let adoption = state.adoption_of(tenant).cloned();
        let registered = (state.cluster.version >= RELEASE_0_5).then(|| Registered::of(state, &tenant.id));
        let tenant = tenant.clone();
        HostedTenant {
            adoption,
            registered,
            id: tenant.id,
            slug: tenant.slug,
            status: tenant.status,
            access_mode: tenant.access_mode,
            regions: tenant.regions,
            class: tenant.class,
            claims: tenant.claims.to_vec(),
            placement: tenant.placement,
            schema: tenant.schema,
            allowlist: tenant.allowlist,
            connections_max: tenant.connections_max,
            settings: tenant.settings,
            credential: tenant.credential,
            legal_hold: tenant.legal_hold,
            created: tenant.created,
        }
    }
}

/// Whether both tenants would produce the same record, given the same adoption and [`Registered`]. The function
/// destructures `Tenant` in full, so adding a field to `Tenant` causes a compile error here.
pub fn has_same_record(one: &Tenant, other: &Tenant) -> bool {
    let Tenant {
        id,
        slug,
        display_name: _,
        status,
        access_mode,
        regions,
        class,
        claims,
        placement,
        schema,
        allowlist,
        connections_max,
        settings,
        labels: _,
        credential,
        audit_key: _,
        legal_hold,
        created,
        updated: _,
        modified: _,
        operation: _,
        dispute: _,
        // Records omit this: a restored registry checks readiness again.
        unready: _,
        digest: _,
    } = one;
    (id, slug, status, access_mode) == (&other.id, &other.slug, &other.status, &other.access_mode)
        && (regions, class, claims) == (&other.regions, &other.class, &other.claims)
        && (placement, schema, allowlist) == (&other.placement, &other.schema, &other.allowlist)
        && (connections_max, settings) == (&other.connections_max, &other.settings)
        && (credential, legal_hold, created) == (&other.credential, &other.legal_hold, &other.created)
}

/// Builds a tenant's record for the agents of `group`. If `state` has neither the tenant nor its tombstone, this
/// returns `None` rather than `Gone`, because `state` may be stale and the tenant may exist.
pub fn of_tenant(state: &State, group: &Name, id: &TenantId) -> Option<(Revision, StatementBody)> {
    match state.tenants.get(id) {
        Some(tenant) if &tenant.placement.group == group || window::has_left(state, id, group) => {
            Some((tenant.modified, StatementBody::Hosts(Box::new(HostedTenant::of(state, tenant)))))
        }
        Some(_) => None,
        None if state.tombstones.contains_key(id) => Some((state.revision, StatementBody::Gone(id.clone()))),
        None => None,
    }
}

/// Builds a group's record for the agents of that group.
pub fn of_group(state: &State, group: &Group) -> Option<(Revision, StatementBody)> {
    let region = state.regions.get(&group.region)?.clone();
    let is_readable = group.members.iter().any(crate::cluster::keys::is_capable);
    let key_ring = state.keys.ring.clone().filter(|_| is_readable);
    let mut group = group.clone();
    // Leave out what the agent reports again after a restore.
    for member in &mut group.members {
        member.facts.remove_unrecorded_fields();
    }
    Some((
        group.modified,
        StatementBody::Group(Box::new(HostedGroup {
            replication: state.replication.get(&group.name).cloned(),
            external: (state.external_groups.get(&group.name)).map(ExternalGroup::without_ca),
            taken_over: state.taken_over.get(&group.name).cloned(),
            key_ring,
            group,
            region,
        })),
    ))
}

/// Wraps a record's content in a [`Statement`] for one agent.
pub fn state_to(
    state: &State,
    agent: &Name,
    at: Stamp,
    (revision, body): (Revision, StatementBody),
) -> Statement {
    Statement {
        format: FORMAT,
        cluster: state.cluster.name.clone(),
        cluster_id: state.cluster.id.clone(),
        agent: agent.clone(),
        revision,
        at,
        body,
    }
}
