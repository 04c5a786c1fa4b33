//! Hashes the changed object for an audit record, before and after the change.

use serde_bytes::ByteArray;

use crate::backup;
use crate::digest::{self, Hash};
use crate::machine::state::pieces::TenantRow;
use crate::machine::state::{Change, State};
use crate::relocation;
use crate::schema;
use crate::schema::migration::rollout::{self, Rollout};
use crate::tenant::Tenant;
use crate::values::Name;

/// Hashes the current state of every object that a change names.
pub(crate) fn object(state: &State, change: &Change) -> Hash {
    if change.resource == crate::cluster::keys::RESOURCE {
        return digest::of(&(&change.resource, &state.keys));
    }
    if let Some(name) = change.resource.strip_prefix(schema::RESOURCE_PREFIX) {
        // A channel lists the hashes of its files' chunks, so the channel's hash covers the content of every file.
        let channel = Name::parse(name).ok().and_then(|name| state.schemas.get(&name));
        return digest::of(&(&change.resource, channel));
    }
    let is_about_auditing = [crate::audit::store::RESOURCE, crate::audit::checkpoint::RESOURCE]
        .contains(&change.resource.as_str());
    if is_about_auditing && !(state.audit_regions.is_empty() && state.audit_verification.is_empty()) {
        let stores = (&state.audit_store, &state.audit_regions, &state.audit_verification);
        return digest::of(&(&change.resource, stores, &state.checkpoints));
    }
    if change.resource == crate::audit::store::RESOURCE {
        return digest::of(&(&change.resource, &state.audit_store));
    }
    if change.resource.starts_with(crate::stream::cdc::RESOURCE_PREFIX) {
        return match state.cluster.version >= crate::cluster::version::RELEASE_0_3 {
            true => state.cdc.digest(&change.resource),
            false => digest::of(&(&change.resource, &state.cdc)),
        };
    }
    if change.resource == crate::cluster::ca::RESOURCE {
        return digest::of(&(&change.resource, &state.cluster.root_ca_pem, &state.cluster.issuing_chain_pem));
    }
    if change.resource == crate::audit::checkpoint::RESOURCE {
        return digest::of(&(&change.resource, &state.checkpoints));
    }
    if change.resource.starts_with(crate::group::encryption::RESOURCE_PREFIX) {
        return digest::of(&(&change.resource, &state.encryption));
    }
    if let Some(rest) = change.resource.strip_prefix(crate::stream::webhook::RESOURCE_PREFIX) {
        let name = rest.strip_prefix("hook/").and_then(|name| Name::parse(name).ok());
        let hook = name.and_then(|name| state.webhooks.hooks.get(&name));
        return digest::of(&(&change.resource, hook, &state.allowed_hosts));
    }
    if let Some(name) = change.resource.strip_prefix("policy/") {
        let name = Name::parse(name).ok();
        return digest::of(&(&change.resource, name.and_then(|name| state.policies.documents.get(&name))));
    }
    if let Some(id) = change.resource.strip_prefix("approval/") {
        let id = crate::ids::ApprovalId::parse(id).ok();
        return digest::of(&(&change.resource, id.and_then(|id| state.policies.approvals.get(&id))));
    }
    if let Some(evacuation) = relocation::evacuation::of_resource(state, &change.resource) {
        return digest::of(&(&change.resource, evacuation));
    }
    if change.resource.starts_with(backup::RESOURCE_PREFIX) {
        if let Some(group) = &change.group {
            return digest::of(&(&change.resource, state.wal_archives.get(group)));
        }
        if change.resource.matches('/').count() == 3 {
            // `backup/store/NAME/check` or `backup/store/NAME/copy`.
            return digest::of(&(&change.resource, &state.store_checks, &state.store_copies));
        }
        let catalog = change.tenant.as_ref().and_then(|id| state.backups.get(id));
        let hash = digest::of(&(&change.resource, &state.backup_stores, state.backup_policy, catalog));
        return match state.stores_without_registry.is_empty() {
            true => hash,
            false => digest::of(&(ByteArray::new(hash), &state.stores_without_registry)),
        };
    }
    if let Some(id) = change.resource.strip_prefix(rollout::RESOURCE_PREFIX) {
        return digest::of(&(&change.resource, rollout::find(state, id).ok().map(Rollout::hash)));
    }
    if let Some(id) = change.resource.strip_prefix(crate::tenant::maintenance::RESOURCE_PREFIX) {
        let id = crate::ids::MaintenanceId::parse(id).ok();
        return digest::of(&(&change.resource, id.and_then(|id| state.maintenance.get(&id))));
    }
    if let Some(member) = change.resource.strip_prefix(crate::group::integrity::RESOURCE_PREFIX) {
        let damaged = Name::parse(member).ok().and_then(|name| state.damage.get(&name));
        return digest::of(&(&change.resource, damaged));
    }
    if change.resource == crate::group::silence::RESOURCE {
        return digest::of(&(&change.resource, &state.silent));
    }
    if let Some(group) = change.resource.strip_prefix(crate::group::reverted::RESOURCE_PREFIX) {
        let record = Name::parse(group).ok().and_then(|name| state.wal_positions.get(&name));
        return digest::of(&(&change.resource, record));
    }
    let hash = of_rows(state, change);
    let group = change.group.as_ref();
    let hash = match group.and_then(|name| state.external_groups.get(name)) {
        // Leave out the CA because it is large. A new CA still changes the result, because `external` includes each
        // CA's hash.
        Some(external) => digest::of(&(ByteArray::new(hash), external.without_ca())),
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
    let tenant = change.tenant.as_ref().and_then(|id| state.tenants.get(id));
    let operation = change.operation.as_ref().and_then(|id| state.operations.get(id));
    let group = change.group.as_ref().and_then(|name| state.groups.get(name));
    let tenant = tenant.map(|tenant| ByteArray::new(of_row(tenant)));
    let config = change.group.as_ref().and_then(|name| state.group_configs.get(name));
    let locale = change.tenant.as_ref().and_then(|id| state.locales.get(id));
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
