//! Hashes the changed object for an audit record, before and after the change.

use serde_bytes::ByteArray;

use crate::cluster::version::RELEASE_0_3;
use crate::digest::{self, Hash};
use crate::machine::audit_resource::AuditResource;
use crate::machine::state::pieces::TenantRow;
use crate::machine::state::tenant_maps::TenantMaps;
use crate::machine::state::{Change, State};
use crate::relocation::evacuation;
use crate::tenant::Tenant;

/// Hashes the current state of every object that a change names.
pub(crate) fn object(state: &State, change: &Change) -> Hash {
    use AuditResource as R;
    let resource = &change.resource;
    match resource {
        R::Keys => digest::of(&(resource, &state.keys)),
        R::Ca => digest::of(&(resource, &state.cluster.root_ca_pem, &state.cluster.issuing_chain_pem)),
        R::Policy(name) => digest::of(&(resource, state.policies.documents.get(name))),
        R::Approval(id) => digest::of(&(resource, state.policies.approvals.get(id))),
        R::AuditStore | R::Checkpoints
            if !(state.audit_regions.is_empty() && state.audit_verification.is_empty()) =>
        {
            let stores = (&state.audit_store, &state.audit_regions, &state.audit_verification);
            digest::of(&(resource, stores, &state.checkpoints))
        }
        R::AuditStore => digest::of(&(resource, &state.audit_store)),
        R::Checkpoints => digest::of(&(resource, &state.checkpoints)),
        R::Maintenance(id) => digest::of(&(resource, state.maintenance.get(id))),
        R::SilentMembers => digest::of(&(resource, &state.silent)),
        R::Damage(member) => digest::of(&(resource, state.damage.get(member))),
        R::WalPosition(group) => digest::of(&(resource, state.wal_positions.get(group))),
        R::MemberEncryption(_) | R::RegionEncryption(_) | R::TenantEncryption(_) => {
            digest::of(&(resource, &state.encryption))
        }
        // A channel lists the hashes of its files' chunks, so the channel's hash covers the content of every file.
        R::Channel(name) => match state.masks.approved.get(name) {
            Some(approved) => digest::of(&(resource, state.schemas.get(name), approved)),
            None => digest::of(&(resource, state.schemas.get(name))),
        },
        R::Rollout(id) => {
            digest::of(&(resource, state.migrations.rollouts.get(id).map(|rollout| rollout.hash())))
        }
        R::DefaultBackupPolicy | R::BackupPolicy(_) | R::BackupStore(_) => of_backups(state, change),
        R::StoreCheck(_) | R::StoreCopy(_) => {
            digest::of(&(resource, &state.store_checks, &state.store_copies))
        }
        R::WalArchives(group) => digest::of(&(resource, state.wal_archives.get(group))),
        R::Evacuation(group) => match evacuation::get(state, group) {
            Ok(evacuation) => digest::of(&(resource, evacuation)),
            Err(_) => of_backups(state, change),
        },
        R::Stream(_) | R::AgentStreams(_) | R::EndedStreams => match state.cluster.version >= RELEASE_0_3 {
            true => state.cdc.digest(resource),
            false => digest::of(&(resource, &state.cdc)),
        },
        R::Webhook(name) => digest::of(&(resource, state.webhooks.hooks.get(name), &state.allowed_hosts)),
        R::AllowedHosts => digest::of(&(resource, None::<()>, &state.allowed_hosts)),
        R::Receiver(name) => digest::of(&(resource, state.alert_receivers.get(name), &state.allowed_hosts)),
        R::Mute(id) => digest::of(&(resource, state.alert_mutes.get(id))),
        R::Alert(id) if state.incidents.contains_key(id) => digest::of(&(resource, state.incidents.get(id))),
        R::Cluster
        | R::Node(_)
        | R::OperationLimits
        | R::Principal(_)
        | R::Token(_)
        | R::Session(_)
        | R::Action(_)
        | R::Logins(_)
        | R::Tenant(_)
        | R::Findings(_)
        | R::Region(_)
        | R::Group(_)
        | R::Channels
        | R::SchemaChunks
        | R::Alert(_)
        | R::Alerts
        | R::Other(_) => with_group_maps(state, change, of_rows(state, change)),
    }
}

/// Hashes the backup settings, and the backups of the tenant that a change names.
fn of_backups(state: &State, change: &Change) -> Hash {
    let catalog = change.tenant.as_ref().and_then(|id| state.backups.get(id));
    let hash = digest::of(&(&change.resource, &state.backup_stores, state.backup_policy, catalog));
    match state.stores_without_registry.is_empty() {
        true => hash,
        false => digest::of(&(ByteArray::new(hash), &state.stores_without_registry)),
    }
}

/// Extends a hash with what `State` keeps about the changed group outside its row.
fn with_group_maps(state: &State, change: &Change, hash: Hash) -> Hash {
    let group = change.group.as_ref();
    let hash = match group.and_then(|name| state.external_groups.get(name)) {
        // Leave out the CA because it is large. A new CA still changes the result, because `external` includes each
        // CA's hash.
        Some(external) => digest::of(&(ByteArray::new(hash), external.without_ca())),
        None => hash,
    };
    let hash = match group.and_then(|name| state.taken_over.get(name)) {
        Some(record) => digest::of(&(ByteArray::new(hash), record)),
        None => hash,
    };
    let hash = match group.and_then(|name| state.wal_positions.get(name)) {
        Some(record) => digest::of(&(ByteArray::new(hash), record)),
        None => hash,
    };
    let is_cordoned = group.is_some_and(|name| state.cordoned.contains(name));
    match group.and_then(|name| state.offline_sites.get(name)) {
        None if !is_cordoned => hash,
        site => digest::of(&(ByteArray::new(hash), is_cordoned, site)),
    }
}

/// Hashes the tenant, the operation and the group that a change names.
fn of_rows(state: &State, change: &Change) -> Hash {
    // Nodes of two releases must compute the same hash, so a map is added only from a new cluster version on.
    let TenantMaps {
        locales,
        // No release hashes these.
        database_settings: _,
        tenant_limits: _,
        adoptions: _,
        copy_origins: _,
        copies: _,
        skipping_rollouts: _,
        // These are hashed for resources of their own.
        encrypted: _,
        backups: _,
        // These record what has happened to a tenant, not how it is set up.
        tenant_schemas: _,
        drift_requests: _,
        holders: _,
        suspensions: _,
        readers: _,
        logins: _,
        location_history: _,
        former_sinks: _,
        left_databases: _,
        erasures: _,
        deleted_resources: _,
    } = state.tenant_maps();
    let tenant = change.tenant.as_ref().and_then(|id| state.tenants.get(id));
    let operation = change.operation.as_ref().and_then(|id| state.operations.get(id));
    let group = change.group.as_ref().and_then(|name| state.groups.get(name));
    let tenant = tenant.map(|tenant| ByteArray::new(of_row(tenant)));
    let config = change.group.as_ref().and_then(|name| state.group_configs.get(name));
    let locale = change.tenant.as_ref().and_then(|id| locales.get(id));
    if let Some(replication) = change.group.as_ref().and_then(|name| state.replication.get(name)) {
        return digest::of(&(&change.resource, tenant, operation, group, config, locale, replication));
    }
    if config.is_some() || locale.is_some() {
        return digest::of(&(&change.resource, tenant, operation, group, config, locale));
    }
    digest::of(&(&change.resource, tenant, operation, group))
}

/// Hashes a `Tenant`. The hash is cached until the tenant is next edited, because most changes do not edit it.
fn of_row(tenant: &Tenant) -> Hash {
    let reckon = || digest::of(&TenantRow::of(tenant));
    let hash = tenant.digest.get_or_reckon(reckon);
    debug_assert_eq!(hash, reckon(), "the cached hash of {} is stale", tenant.id);
    hash
}
