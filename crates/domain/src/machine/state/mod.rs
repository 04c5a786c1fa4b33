//! The registry's replicated state. Cloning it is cheap.

pub(super) mod packed;
pub mod pieces;
mod receivers;
pub mod tenant_maps;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::access::policy::{Policies, Resource};
use crate::access::principal::{JoinToken, Principal, Validity};
use crate::audit::Head;
use crate::backup::{self, Catalog};
use crate::cluster::registry_restore::RevisionBump;
use crate::digest::{self, Hash};
use crate::group::replication::{Phase, Replication};
use crate::group::{Group, Region, config};
use crate::ids::{AlertId, FindingId, NodeId, OperationId, Revision, Stamp, TenantId, TokenId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::operation::{self, Limits, Operation, Priority};
use crate::machine::refusal::Refusal;
use crate::machine::request::Requests;
use crate::monitoring::alert::{self, Alert};
use crate::relocation;
use crate::schema::migration::{Migrations, past_versions};
use crate::schema::{Channel, ChunkHash, StoredChunk};
use crate::secret::Sealed;
use crate::tenant::credential::CredentialHolder;
use crate::tenant::credential::readers::Readers;
use crate::tenant::isolation::Finding;
use crate::tenant::{Class, Status, Tenant, erasure, location_history};
use crate::values::{Claim, Name};

/// The registry's state. A field that is marked "left out" is omitted when the state is serialized or hashed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct State {
    pub revision: Revision,
    /// The latest timestamp of any log entry that was applied.
    pub clock: Stamp,
    pub cluster: Cluster,
    pub policy_rev: u64,
    pub nodes: OrdMap<NodeId, Node>,
    pub next_node: NodeId,
    pub regions: OrdMap<Name, Region>,
    pub groups: OrdMap<Name, Group>,
    /// The tenants, by id. Changing one entry of an `OrdMap` copies the adjacent entries, so tenants and operations
    /// are wrapped in an `Arc`, which is cheap to copy.
    #[serde(deserialize_with = "packed::tenants")]
    pub tenants: OrdMap<TenantId, Arc<Tenant>>,
    /// The ids of deleted tenants, which are never reused. Those of previews and rehearsals expire.
    pub tombstones: OrdMap<TenantId, Stamp>,
    #[serde(deserialize_with = "packed::map")]
    pub claims: OrdMap<Claim, TenantId>,
    /// Which databases a group holds.
    pub placed: OrdMap<Name, OrdSet<TenantId>>,
    pub operations: OrdMap<OperationId, Arc<Operation>>,
    /// Operations that have started and not ended.
    pub open: OrdSet<OperationId>,
    /// Queued operations, in the order in which they start. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdSet::is_empty")]
    pub queued: OrdSet<(Priority, Revision, OperationId)>,
    /// Ended operations, ordered by end time. The oldest are moved to the archive.
    pub ended: OrdSet<(Stamp, OperationId)>,
    pub principals: OrdMap<String, Principal>,
    pub tokens: OrdMap<TokenId, JoinToken>,
    pub requests: Requests,
    /// Last record of each audit shard.
    #[serde(deserialize_with = "packed::map")]
    pub heads: OrdMap<Arc<str>, Head>,
    /// The ranges of revisions that were skipped when the registry was restored from a backup. Left out while empty.
    #[serde(rename = "leaps", default, skip_serializing_if = "Vec::is_empty")]
    pub revision_bumps: Vec<RevisionBump>,
    /// Isolation findings, open and recently closed. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub findings: OrdMap<FindingId, Finding>,
    /// The clients that received each tenant's password. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub holders: OrdMap<TenantId, Vec<CredentialHolder>>,
    /// The principals that have read each tenant's current password. Left out while empty.
    #[serde(default, skip_serializing_if = "Readers::is_empty")]
    pub readers: Readers,
    /// Alerts, open and recently resolved. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub alerts: OrdMap<AlertId, Alert>,
    /// Each alert's incidents, open and recently resolved. Read them with `alert::incidents`, which also covers the
    /// alerts that have no entry here. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub incidents: OrdMap<AlertId, Arc<Vec<alert::Incident>>>,
    /// The mutes of alerts. Some may have expired a moment ago. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub alert_mutes: OrdMap<crate::ids::MuteId, alert::Mute>,
    /// The alert webhook has been notified of every change to an alert up to this revision.
    #[serde(rename = "alerts_told", default, skip_serializing_if = "Option::is_none")]
    pub alerts_delivered: Option<Revision>,
    /// Where alerts are sent. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub alert_receivers: OrdMap<Name, crate::monitoring::receiver::Receiver>,
    /// Which alerts a receiver has accepted, and the status of the configured webhook. Left out while empty.
    #[serde(default, skip_serializing_if = "crate::monitoring::receiver::Deliveries::is_empty")]
    pub alert_deliveries: crate::monitoring::receiver::Deliveries,
    /// The schema channels that were pushed. Left out while empty, so that earlier states keep their hashes.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub schemas: OrdMap<Name, Arc<Channel>>,
    /// The compressed content of the channels' files. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub schema_chunks: OrdMap<ChunkHash, StoredChunk>,
    /// The newest certificate issued to each agent, service and person, by principal. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub certificates: OrdMap<String, Validity>,
    /// The PostgreSQL settings of groups. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub group_configs: OrdMap<Name, config::Config>,
    /// The root CA's key and rotation. Left out while empty.
    #[serde(default, skip_serializing_if = "crate::cluster::ca::Ca::is_empty")]
    pub ca: crate::cluster::ca::Ca,
    /// Requirements and attestations of encryption at rest. Left out while empty.
    #[serde(default, skip_serializing_if = "crate::group::encryption::Encryption::is_empty")]
    pub encryption: crate::group::encryption::Encryption,
    /// Signed checkpoints of the audit logs, and the retention of records. Left out while empty.
    #[serde(default, skip_serializing_if = "crate::audit::checkpoint::Checkpoints::is_empty")]
    pub checkpoints: crate::audit::checkpoint::Checkpoints,
    /// Change streams. Left out while empty.
    #[serde(default, skip_serializing_if = "crate::stream::cdc::Cdc::is_empty")]
    pub cdc: crate::stream::cdc::Cdc,
    /// The groups that take no new tenants. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdSet::is_empty")]
    pub cordoned: OrdSet<Name>,
    /// The groups that keep working, together with their local services, while they are cut off from the registry.
    /// Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub offline_sites: OrdMap<Name, crate::group::offline::Site>,
    /// The ICU locale of each tenant that has one. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub locales: OrdMap<TenantId, String>,
    /// The database settings of each tenant that has any. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub database_settings: OrdMap<TenantId, crate::tenant::database_settings::DatabaseSettings>,
    /// The tenants whose connection limit or quota was changed. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub tenant_limits: OrdMap<TenantId, crate::tenant::limits::Limits>,
    /// The groups that get no new databases for lack of disk space or connections. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub shortages: OrdMap<Name, crate::group::usage::shortage::Shortage>,
    /// The error of each node whose key provider cannot decrypt the key ring. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub key_failures: OrdMap<NodeId, String>,
    /// The members whose agents send no heartbeats. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdSet::is_empty")]
    pub silent: OrdSet<Name>,
    /// The damaged databases of each member that has some. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub damage: OrdMap<Name, crate::group::integrity::Damaged>,
    /// The audit store, and the head of each member's chain of audit records. Left out while empty.
    #[serde(default, skip_serializing_if = "crate::audit::store::AuditStore::is_empty")]
    pub audit_store: crate::audit::store::AuditStore,
    /// The regions' own audit stores. Left out while empty.
    #[serde(default, skip_serializing_if = "crate::audit::store::regional::Regions::is_empty")]
    pub audit_regions: crate::audit::store::regional::Regions,
    /// The scheduled verification of the audit stores. Left out while empty.
    #[serde(default, skip_serializing_if = "crate::audit::store::verification::Verification::is_empty")]
    pub audit_verification: crate::audit::store::verification::Verification,
    /// For each tenant, the sinks that received its rows through change streams that no longer exist. An entry stays
    /// after its tenant is deleted. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub former_sinks: OrdMap<TenantId, OrdSet<crate::tenant::lineage::Destination>>,
    /// Personal and read-only database logins. Some may have expired. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub logins: OrdMap<crate::ids::LoginId, crate::access::database_login::Login>,
    /// The tenants that are copies of other tenants, and the masking keys of running copies and exports. Left out
    /// while empty.
    #[serde(default, skip_serializing_if = "crate::backup::mask::Masks::is_empty")]
    pub masks: crate::backup::mask::Masks,
    /// The groups that have held each tenant's rows. Left out while empty.
    #[serde(default, skip_serializing_if = "location_history::LocationHistory::is_empty")]
    pub location_history: location_history::LocationHistory,
    /// The tenants that were erased. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub erasures: OrdMap<TenantId, erasure::erase::Erasure>,
    /// The replication state of each group that has had a second member. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub replication: OrdMap<Name, Replication>,
    /// The groups whose server is run by an external provider. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub external_groups: OrdMap<Name, crate::group::external::ExternalGroup>,
    /// The groups whose server Reeve has taken over. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub taken_over: OrdMap<Name, crate::group::taken_over::TakenOver>,
    /// The confirmations that the registry still awaits from each group's primary. Clients are sent to a primary only
    /// after its agent confirms that PostgreSQL admits them. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub openings: OrdMap<Name, crate::group::primary_opening::Opening>,
    /// The WAL position of each group's primary, and whether that primary's data was reverted to an earlier state.
    /// Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub wal_positions: OrdMap<Name, crate::group::reverted::Record>,
    /// Access policies and approvals. Left out while unused.
    #[serde(default, skip_serializing_if = "Policies::is_unused")]
    pub policies: Policies,
    /// The hosts that webhooks and sinks may use. Left out while empty.
    #[serde(default, skip_serializing_if = "crate::stream::allowed_hosts::AllowedHosts::is_empty")]
    pub allowed_hosts: crate::stream::allowed_hosts::AllowedHosts,
    /// Webhooks and their events. Left out while there is no webhook.
    #[serde(default, skip_serializing_if = "crate::stream::webhook::Webhooks::is_empty")]
    pub webhooks: crate::stream::webhook::Webhooks,
    /// The key ring. Left out until keys are first changed.
    #[serde(default, skip_serializing_if = "crate::cluster::keys::Keys::is_empty")]
    pub keys: crate::cluster::keys::Keys,
    /// Where backups go. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub backup_stores: OrdMap<Name, backup::Store>,
    /// A backup store is tested before it is added or changed. This is the last such test of each store. Left out
    /// while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub store_checks: OrdMap<Name, backup::store::check::Check>,
    /// The backup stores that are copies of other stores. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub store_copies: OrdMap<Name, backup::store::copy::StoreCopy>,
    /// The backup stores that must not hold backups of the registry itself. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdSet::is_empty")]
    pub stores_without_registry: OrdSet<Name>,
    /// The backup policy for tenants without a policy of their own. Left out while the built-in policy applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_policy: Option<backup::Policy>,
    /// Each tenant's backups. An entry stays after its tenant is deleted. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub backups: OrdMap<TenantId, Arc<Catalog>>,
    /// Each group's WAL archives, oldest first. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub wal_archives: OrdMap<Name, Vec<backup::wal_archive::Archive>>,
    /// Each group's last drain or recovery. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub evacuations: OrdMap<Name, Arc<relocation::evacuation::Evacuation>>,
    /// Rollouts, and the schema status of migrated tenants. Left out while empty.
    #[serde(default, skip_serializing_if = "Migrations::is_empty")]
    pub migrations: Migrations,
    /// API tokens, sessions, and the people who use single sign-on. Left out while empty.
    #[serde(default, skip_serializing_if = "crate::access::identity::Identities::is_empty")]
    pub identities: crate::access::identity::Identities,
    /// Maintenance runs, open and recently ended. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub maintenance: OrdMap<crate::ids::MaintenanceId, Arc<crate::tenant::maintenance::Run>>,
    /// The tenants whose database was adopted, and has not moved since. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub adoptions: OrdMap<TenantId, crate::tenant::adoption::Adoption>,
    /// The adopted databases that their tenants left behind. An entry stays after its tenant is removed. Left out
    /// while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub left_databases: OrdMap<TenantId, crate::tenant::adoption::LeftDatabase>,
    /// Who suspended each tenant, and why. Left out while empty.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub suspensions: OrdMap<TenantId, crate::tenant::suspension::Suspension>,
    /// The previews and rehearsals that exist, or were removed recently. Left out while empty.
    #[serde(default, skip_serializing_if = "backup::branch::traces::Traces::is_empty")]
    pub branch_traces: backup::branch::traces::Traces,
}

/// The cluster itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    pub name: String,
    pub id: String,
    /// The cluster version. A command that needs a higher version is not proposed.
    pub version: u32,
    pub root_ca_pem: String,
    pub issuing_chain_pem: String,
    pub issuing_key: Option<Sealed>,
    pub audit_key: Option<Sealed>,
    /// When the registry was last restored from a backup. `State::holders` may lack clients that received a password
    /// before that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holders_since: Option<Stamp>,
    /// How many operations may run at once. `None` means the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<Limits>,
}

impl Cluster {
    /// How many operations may run at once.
    pub fn operation_limits(&self) -> Limits {
        self.limits.unwrap_or_default()
    }
}

/// A node of the registry's cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    pub id: NodeId,
    pub api: String,
    pub peer: String,
    pub joined: Stamp,
    /// The new id under which this node has rejoined. This field is set while the cluster still needs the node to vote
    /// under its old id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<NodeId>,
}

/// The maximum number of ended operations that stay in State.
pub const ENDED_MAX: usize = 1_000;

/// Describes what a command changed. The command's events and audit record are derived from this description.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// False if the command was a repeat or changed nothing. It then gets no revision and no audit record.
    pub happened: bool,
    pub resource: AuditResource,
    pub tenant: Option<TenantId>,
    pub operation: Option<OperationId>,
    pub group: Option<Name>,
}

impl Change {
    /// Nothing changed.
    pub fn none() -> Change {
        Change::default()
    }

    /// A resource changed.
    pub fn of(resource: AuditResource) -> Change {
        Change { happened: true, resource, ..Change::default() }
    }

    /// A tenant changed.
    pub fn tenant(id: &TenantId) -> Change {
        Change { tenant: Some(id.clone()), ..Change::of(AuditResource::Tenant(id.clone())) }
    }

    /// A group changed.
    pub fn group(name: &Name) -> Change {
        Change { group: Some(name.clone()), ..Change::of(AuditResource::Group(name.clone())) }
    }

    /// A principal changed.
    pub fn principal(id: &str) -> Change {
        Change::of(AuditResource::Principal(id.to_owned()))
    }

    /// Records that this operation changed too.
    pub fn with_operation(mut self, id: &OperationId) -> Change {
        self.operation = Some(id.clone());
        self
    }

    /// Records that this group changed too.
    pub fn with_group(mut self, name: &Name) -> Change {
        self.group = Some(name.clone());
        self
    }

    /// The shard of the audit log that records this change as `action`.
    pub(crate) fn shard(&self, state: &State, action: &str) -> String {
        let tenant = self.tenant.as_ref().and_then(|id| state.branch_traces.chain_of(id, action));
        tenant.map_or("fleet", TenantId::as_str).to_owned()
    }
}

impl State {
    /// Whether the registry was ever restored from a backup, and so may have forgotten what happened after that backup.
    pub fn was_restored(&self) -> bool {
        !self.revision_bumps.is_empty()
    }

    /// The hash of the State. It is the same on every node that has applied the same log.
    pub fn hash(&self) -> Hash {
        self.hash_in_pieces(|| {})
    }

    /// Like [`State::hash`], but hashes piece by piece and calls `between` after each piece, so that the caller can
    /// yield.
    pub fn hash_in_pieces(&self, between: fn()) -> Hash {
        digest::of_large(self, between)
    }

    /// Like [`State::hash`], but without the clock and the saved results of requests. Those two change even when a
    /// command is refused.
    pub fn content_hash(&self) -> Hash {
        let content = State { clock: Stamp::default(), requests: Default::default(), ..self.clone() };
        content.hash()
    }

    /// A tenant by its id.
    pub fn tenant(&self, id: &TenantId) -> Result<&Tenant, Refusal> {
        self.tenants.get(id).map(Arc::as_ref).ok_or_else(|| Refusal::TenantNotFound(id.to_string()))
    }

    /// A tenant by its id or slug.
    pub fn find_tenant(&self, text: &str) -> Result<&Tenant, Refusal> {
        let by_id = TenantId::parse(text).ok().and_then(|id| self.tenants.get(&id));
        let by_slug = || {
            let slug = crate::values::Slug::parse(text).ok()?;
            self.tenants.get(self.claims.get(&Claim::Slug(slug))?)
        };
        by_id.or_else(by_slug).map(Arc::as_ref).ok_or_else(|| Refusal::TenantNotFound(text.to_owned()))
    }

    /// The ids of deleted tenants, except the previews and rehearsals whose removal was confirmed.
    pub fn deleted_tenants(&self) -> impl Iterator<Item = &TenantId> {
        self.tombstones.keys().filter(move |id| !self.branch_traces.is_removed(id))
    }

    /// A group by its name.
    pub fn group(&self, name: &Name) -> Result<&Group, Refusal> {
        self.groups.get(name).ok_or_else(|| Refusal::GroupNotFound(name.to_string()))
    }

    /// The group that an agent serves.
    pub fn group_of_agent(&self, agent: &Name) -> Option<&Group> {
        self.groups.values().find(|g| g.members.iter().any(|m| &m.name == agent))
    }

    /// A group's replication state. For a group that has never had a standby, this returns a single-member state.
    pub fn replication_of(&self, group: &Group) -> Cow<'_, Replication> {
        match self.replication.get(&group.name) {
            Some(replication) => Cow::Borrowed(replication),
            None => Cow::Owned(Replication::of_single_member(group)),
        }
    }

    /// Whether a group has a primary. This is false from the start of an election until the winner admits clients.
    pub fn has_primary(&self, group: &Name) -> bool {
        self.replication.get(group).is_none_or(Replication::has_primary)
    }

    /// Whether a group has a primary that is not about to be replaced. An external group is steady if its agent can
    /// use the server. While a group is not steady, its operations wait, and failed attempts do not count towards a
    /// step's limit on attempts.
    pub fn is_steady(&self, group: &Name) -> bool {
        let replication = self.replication.get(group);
        replication.is_none_or(|r| r.phase == Phase::Steady)
            && !self.is_server_unusable(group)
            && !self.is_reverted(group)
    }

    /// Whether this agent is its group's primary now. Callers use this to reject a former primary's reports about
    /// steps and checks.
    pub fn is_primary(&self, group: &Group, agent: &Name) -> bool {
        group.primary == *agent && self.has_primary(&group.name)
    }

    /// How many databases a group holds.
    pub fn databases_in(&self, group: &Name) -> usize {
        self.placed.get(group).map_or(0, OrdSet::len)
    }

    /// Whether a group is dedicated to one tenant. Placement calls this for every group, so it must be fast. It looks
    /// up only one tenant. The rehearsals of a dedicated tenant share its group and its class.
    pub fn has_dedicated(&self, group: &Name) -> bool {
        let may_rehearse = self.cluster.version >= crate::cluster::version::RELEASE_0_5;
        let held = self.placed.get(group).filter(|held| may_rehearse || held.len() == 1);
        held.and_then(|held| self.tenants.get(held.get_min()?))
            .is_some_and(|tenant| tenant.class == Class::Dedicated)
    }

    /// The operation that has locked a tenant, if any.
    pub fn holder(&self, tenant: &TenantId) -> Option<&Operation> {
        let held = self.tenants.get(tenant)?.operation.as_ref()?;
        self.operations.get(held).map(Arc::as_ref)
    }

    /// Operations that have not ended, with the queued ones last.
    pub fn open_operations(&self) -> impl Iterator<Item = &Operation> {
        self.begun_operations().chain(self.queued_operations())
    }

    /// Operations that have started and not ended.
    pub fn begun_operations(&self) -> impl Iterator<Item = &Operation> {
        self.open.iter().filter_map(|id| self.operations.get(id).map(Arc::as_ref))
    }

    /// Queued operations, the next one first.
    pub fn queued_operations(&self) -> impl Iterator<Item = &Operation> {
        let known = |id| self.operations.get(id).map(Arc::as_ref);
        self.queued.iter().filter_map(move |(_, _, id)| known(id))
    }

    /// Stores an operation, and updates the indexes of queued, open and ended operations.
    pub(crate) fn store_operation(&mut self, operation: Operation) {
        let queue_key = |operation: &Operation| {
            let entered = operation.entered.unwrap_or_default();
            (operation.priority, entered, operation.id.clone())
        };
        if let Some(former) = self.operations.get(&operation.id) {
            self.queued.remove(&queue_key(former));
        }
        self.open.remove(&operation.id);
        match operation.ended {
            Some(ended) => {
                self.ended.insert((ended, operation.id.clone()));
            }
            None if operation.status == operation::Status::Queued => {
                self.queued.insert(queue_key(&operation));
            }
            None => {
                self.open.insert(operation.id.clone());
            }
        }
        location_history::record_operation(self, &operation);
        self.operations.insert(operation.id.clone(), Arc::new(operation));
    }

    pub(crate) fn add_tenant(&mut self, tenant: Tenant) {
        let mut placed = self.placed.get(&tenant.placement.group).cloned().unwrap_or_default();
        placed.insert(tenant.id.clone());
        self.placed.insert(tenant.placement.group.clone(), placed);
        self.tenants.insert(tenant.id.clone(), Arc::new(tenant));
    }

    /// Removes a tenant and frees its claims, such as its slug. Call this only after verifying that the tenant's
    /// database is gone, or was released.
    pub(crate) fn remove_tenant(&mut self, id: &TenantId, at: Stamp) {
        let Some(tenant) = self.tenants.get(id).cloned() else {
            return;
        };
        location_history::record(self, id, &tenant.placement.group);
        backup::deleted::remember(self, at, &tenant);
        if self.policies.are_in_force() {
            let resource = Resource::of(self, &tenant);
            self.policies.deleted.insert(id.clone(), resource);
        }
        crate::stream::cdc::remove_tenant(self, id);
        self.tenants.remove(id);
        for claim in tenant.claims.iter() {
            self.claims.remove(claim);
        }
        if let Some(mut placed) = self.placed.get(&tenant.placement.group).cloned() {
            placed.remove(id);
            self.placed.insert(tenant.placement.group.clone(), placed);
        }
        self.tenant_maps_mut().remove(id);
        crate::schema::migration::new_versions::release(self, &tenant.schema.channel);
        crate::schema::migration::private_channel::remove(self, at, id, &tenant.schema.channel);
        crate::tenant::maintenance::remove_tenant(self, at, id);
        self.tombstones.insert(id.clone(), at);
    }

    /// Removes the incidents and the mutes of erased tenants. Both outlive a tenant's deletion.
    pub(crate) fn erase_incidents(&mut self, ids: &BTreeSet<TenantId>, at: Stamp) {
        alert::end_mutes(self, at, |mute| mute.selector.tenant.as_ref().is_some_and(|id| ids.contains(id)));
        alert::erase_incidents(self, ids);
    }

    /// Ends every mute of alerts.
    pub(crate) fn end_mutes(&mut self, at: Stamp) {
        alert::end_mutes(self, at, |_| true);
    }

    pub(crate) fn edit_tenant(
        &mut self,
        id: &TenantId,
        at: Stamp,
        edit: impl FnOnce(&mut Tenant) -> Result<(), Refusal>,
    ) -> Result<Change, Refusal> {
        let mut tenant = self.tenant(id)?.clone();
        edit(&mut tenant)?;
        tenant.updated = at;
        tenant.modified = self.revision.next();
        self.tenants.insert(id.clone(), Arc::new(tenant));
        Ok(Change::tenant(id))
    }

    pub(crate) fn set_status(&mut self, id: &TenantId, at: Stamp, status: Status) -> Result<(), Refusal> {
        self.edit_tenant(id, at, |tenant| {
            tenant.status = status;
            Ok(())
        })
        .map(drop)
    }

    /// Records that a tenant's database was swapped or moved. Places the tenant on `group` and increments its
    /// placement number.
    pub(crate) fn set_placement(&mut self, id: &TenantId, at: Stamp, group: &Name) -> Result<(), Refusal> {
        let has_moved = self.tenant(id)?.placement.group != *group;
        crate::stream::cdc::database_replaced(self, id, has_moved);
        self.place(id, at, group)
    }

    /// Like [`State::set_placement`], but leaves the tenant's change streams to the caller.
    pub(crate) fn place(&mut self, id: &TenantId, at: Stamp, group: &Name) -> Result<(), Refusal> {
        let before = self.tenant(id)?.placement.group.clone();
        if before != *group {
            location_history::record(self, id, &before);
        }
        self.placed.entry(before).or_default().remove(id);
        self.placed.entry(group.clone()).or_default().insert(id.clone());
        self.edit_tenant(id, at, |tenant| {
            tenant.placement.group = group.clone();
            tenant.placement.number = tenant.placement.number.next();
            Ok(())
        })
        .map(drop)
    }

    pub(crate) fn set_schema(
        &mut self,
        id: &TenantId,
        at: Stamp,
        version: u32,
        checksum: &str,
    ) -> Result<(), Refusal> {
        if checksum.len() > 128 {
            return Err(Refusal::field("schema_checksum", "at most 128 characters are allowed"));
        }
        past_versions::record(self, id, at, version);
        self.migrations.version_changed(id, version);
        self.edit_tenant(id, at, |tenant| {
            tenant.schema.applied = version;
            tenant.schema.checksum = checksum.to_owned();
            Ok(())
        })
        .map(drop)
    }

    /// Releases an operation's lock on a tenant.
    pub(crate) fn free_tenant(&mut self, id: &TenantId, at: Stamp) {
        // The operation may have removed the tenant.
        let _ = self.edit_tenant(id, at, |tenant| {
            tenant.operation = None;
            Ok(())
        });
    }
}
