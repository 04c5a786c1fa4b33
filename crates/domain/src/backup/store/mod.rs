//! Backup stores: folders or buckets, each in one region.

pub mod check;
pub mod copy;
pub mod encryption;
pub mod in_use;

use serde::{Deserialize, Serialize};

use super::{policy, wal_archive};
use crate::audit::store::{choose as audit_store, regional};
use crate::cluster::version::RELEASE_0_4;
use crate::ids::{Revision, Stamp, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::operation::Operation;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::secret::Sealed;
use crate::tenant::Tenant;
use crate::values::Name;

/// The maximum number of stores in one cluster.
pub const STORES_MAX: usize = 256;
/// The longest window for point-in-time recovery.
pub const PITR_DAYS_MAX: u32 = 366;
const PITR_DAYS_DEFAULT: u32 = 7;

/// Where a region's backups go.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Store {
    pub name: Name,
    pub region: Name,
    /// `file:///a/folder`, `s3://bucket/prefix`, `gs://bucket/prefix`, or the `https://` URL of an Azure container.
    pub url: String,
    /// Set for every bucket, also on Azure and Google.
    pub s3: Option<S3>,
    /// The point-in-time recovery window, in days. 0 means that WAL is not archived in this store.
    pub pitr_days: u32,
    pub added: Stamp,
    /// The revision at which the store was first added. A region's new backups go to its most recently added store.
    pub revision: Revision,
    /// Whether the store has ever held backups. Such a store should never be empty, because the tenants' backup keys
    /// stay in it. An empty folder therefore means that the store is not mounted.
    ///
    /// If someone really did empty the folder, adding the store again resets this flag.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_held_backups: bool,
    /// Set by a recovery for each store that it did not take over, because the former cluster may still use the store.
    /// Adding the store again clears it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_read_only: bool,
}

/// How to reach a bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct S3 {
    pub endpoint: String,
    pub region: String,
    pub virtual_hosted: bool,
    pub ca_pem: String,
    pub allow_plain_http: bool,
    pub skip_checksum: bool,
    /// The encrypted access keys. If `None`, each agent uses the IAM role of its host.
    pub keys: Option<Sealed>,
    /// Whether uploads ask S3 to encrypt them with S3's own keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sse_s3: bool,
    /// The KMS key with which uploads ask S3 to encrypt them, or empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sse_kms_key_id: String,
}

/// Adds a store, or replaces the settings of one with the same name, region and URL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Add {
    pub name: Name,
    pub region: Name,
    pub url: String,
    pub s3: Option<S3>,
    /// If `None`, a new store gets 7 days, and an existing store keeps its window.
    pub pitr_days: Option<u32>,
    /// Makes the store a copy of the named store, so that it gets no new backups itself. `None` does not change an
    /// existing store: a copy stays a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<Name>,
    /// Whether the store may hold the registry's own backups. If `None`, a new store may hold them, and an existing
    /// store keeps its setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry_backups: Option<bool>,
}

/// Removes a store from the registry. Nothing in it is deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Remove {
    pub name: Name,
    /// Remove the store even if it holds backups. Those backups are dropped from the catalog, unless the store's copy
    /// has them.
    pub force: bool,
    /// Whether the registry backs itself up into the store. The proposing node sets this field, because the answer
    /// depends on the node's settings.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub holds_registry_backups: bool,
}

/// The store that receives a region's new backups.
pub fn current<'a>(state: &'a State, region: &Name) -> Option<&'a Store> {
    let here = state.backup_stores.values().filter(|s| s.region == *region);
    let originals = here.filter(|store| !state.store_copies.contains_key(&store.name));
    originals.max_by_key(|store| (!store.is_read_only, store.revision))
}

/// The store whose point-in-time window `command` would shorten. A command can do that by changing the store's
/// settings, or by adding a store with a shorter window that becomes the region's current store.
pub fn shortened_by<'a>(state: &'a State, command: &Add) -> Option<&'a Store> {
    let (store, days) = match state.backup_stores.get(&command.name) {
        Some(known) => (known, command.pitr_days?),
        None if command.copy_of.is_some() => return None,
        None => (current(state, &command.region)?, command.pitr_days.unwrap_or(PITR_DAYS_DEFAULT)),
    };
    (days < store.pitr_days).then_some(store)
}

/// The store for a tenant's next backup. Prefers the region that the tenant is in, and falls back to the tenant's
/// other allowed regions.
pub fn for_tenant<'a>(state: &'a State, tenant: &Tenant) -> Option<&'a Store> {
    let group = state.groups.get(&tenant.placement.group);
    let own = group.map(|g| &g.region).filter(|r| tenant.regions.contains(r));
    own.into_iter().chain(&tenant.regions).find_map(|region| current(state, region))
}

/// Like [`for_tenant`], but returns a refusal that explains how to add a store.
pub(crate) fn require<'a>(state: &'a State, tenant: &Tenant) -> Result<&'a Store, Refusal> {
    for_tenant(state, tenant).ok_or_else(|| {
        let home = tenant.regions.first().map_or("REGION", Name::as_str);
        Refusal::StoreNotFound(format!(
            "no region of tenant {} has a backup store; add one with `reeve backup store add URL --region {home}`",
            tenant.slug
        ))
    })
}

/// A store by its name.
pub fn get<'a>(state: &'a State, name: &Name) -> Result<&'a Store, Refusal> {
    state.backup_stores.get(name).ok_or_else(|| {
        Refusal::StoreNotFound(format!("no backup store {name}; `reeve backup store ls` lists them"))
    })
}

pub(super) fn add(state: &mut State, at: Stamp, command: Add) -> Result<Change, Refusal> {
    let registry_backups = command.registry_backups;
    let (store, original) = validate(state, at, command)?;
    if registry_backups == Some(false) {
        state.stores_without_registry.insert(store.name.clone());
    } else if registry_backups == Some(true) {
        state.stores_without_registry.remove(&store.name);
    }
    let change = changed(&store.name);
    state.store_checks.remove(&store.name);
    copy::added(state, &store, original);
    state.backup_stores.insert(store.name.clone(), store);
    Ok(change)
}

/// Validates `command`. Returns the store that would be added and, if that store is a copy, the name of its original.
pub(super) fn validate(state: &State, at: Stamp, command: Add) -> Result<(Store, Option<Name>), Refusal> {
    if !state.regions.contains_key(&command.region) {
        return Err(Refusal::RegionUnknown(command.region));
    }
    let known = state.backup_stores.get(&command.name);
    if let Some(known) = known.filter(|known| (&known.region, &known.url) != (&command.region, &command.url))
    {
        let what = format!("backup store {} ({} in {})", known.name, known.url, known.region);
        return Err(Refusal::AlreadyExists(what));
    }
    if known.is_none() && state.backup_stores.len() >= STORES_MAX {
        let why = format!("there are {STORES_MAX} stores already, which is the limit; remove one first");
        return Err(Refusal::field("name", why));
    }
    let original = copy::validate(state, &command)?;
    let inherited = original.or(known).map(|store| store.pitr_days);
    let pitr_days = command.pitr_days.or(inherited).unwrap_or(PITR_DAYS_DEFAULT);
    if pitr_days > PITR_DAYS_MAX {
        let why = format!("is {pitr_days}; at most {PITR_DAYS_MAX} are allowed");
        return Err(Refusal::field("pitr_days", why));
    }
    let (added, revision) = known.map_or((at, state.revision.next()), |k| (k.added, k.revision));
    let store = Store {
        name: command.name,
        region: command.region,
        url: command.url,
        s3: command.s3,
        pitr_days,
        added,
        revision,
        has_held_backups: false,
        is_read_only: false,
    };
    encryption::validate(state, &store)?;
    Ok((store, original.map(|store| store.name.clone())))
}

pub(super) fn remove(state: &mut State, at: Stamp, command: &Remove) -> Result<Change, Refusal> {
    let store = get(state, &command.name)?.clone();
    let name = &store.name;
    let uses_it = |operation: &&Operation| operation.backups().iter().any(|b| b.store == *name);
    if let Some(operation) = state.open_operations().find(uses_it) {
        let why = format!("operation {} is using it; wait for that, or cancel it", operation.id);
        return Err(Refusal::field("store", why));
    }
    let own_data = registry_data(state, command).filter(|_| !command.force);
    let needs_force = |why: String| match own_data {
        Some(data) => Refusal::field("store", format!("{why}; the store also holds {data}")),
        None => Refusal::field("store", why),
    };
    // With `--force`, the copy replaces the store, and anything that is not yet copied is dropped from the catalog.
    if let Some(copy) = copy::copy_of(state, name).filter(|_| !command.force) {
        let why = format!(
            // Released wording. Users see: "use --force to replace the store with that copy, losing whatever is not
            // copied yet".
            "store {} is its copy; use --force to let that take its place, with what has been copied so far",
            copy.name
        );
        return Err(needs_force(why));
    }
    let audited = regional::present(state).find(|(_, used)| used.url == store.url);
    if let Some((region, _)) = audited.filter(|_| !command.force) {
        let why = format!(
            "it is the audit store of region {region}; choose another with `reeve audit set --regional-store`, or use \
             --force to let that region's records wait"
        );
        return Err(needs_force(why));
    }
    let stored = state.backups.iter().filter(|(_, catalog)| {
        let mut backups = catalog.backups.iter();
        backups.any(|backup| backup.at.store == *name && !backup.copied)
    });
    let stored: Vec<&TenantId> = stored.map(|(tenant, _)| tenant).collect();
    if let Some(held) = stored.iter().find(|tenant| policy::is_held(state, tenant)) {
        let why = format!("it holds backups of tenant {held}, which is under a legal hold");
        return Err(Refusal::field("store", why));
    }
    if !stored.is_empty() && !command.force {
        let why = format!(
            "it holds backups of {} tenants; add another store and let them expire, or use --force to drop them from \
             the catalog",
            stored.len()
        );
        return Err(needs_force(why));
    }
    if let Some(group) = wal_archive::groups_in(state, name).next().filter(|_| !command.force) {
        let why = format!(
            "it holds the WAL archive of group {group}; add another store and let it expire, or use --force to give it up"
        );
        return Err(needs_force(why));
    }
    if let Some(data) = own_data {
        let why = format!("it holds {data}; use --force to remove it anyway, and keep its files");
        return Err(Refusal::field("store", why));
    }
    crate::tenant::location_history::record_removed_store(state, name);
    copy::removed(state, at, &store);
    wal_archive::forget_store(state, name);
    for tenant in state.backups.clone().keys() {
        super::edit(state, tenant, |catalog| {
            catalog.backups.retain(|backup| backup.at.store != *name);
            catalog.incomplete.retain(|backup| backup.store != *name);
        });
    }
    state.backup_stores.remove(name);
    state.stores_without_registry.remove(name);
    Ok(changed(name))
}

/// Describes the registry's own data in the store that `command` removes, for use in a refusal. Returns `None` if the
/// registry writes nothing to that store.
fn registry_data(state: &State, command: &Remove) -> Option<&'static str> {
    let is_audit_store = state.cluster.version >= RELEASE_0_4
        && audit_store(state, "").is_ok_and(|store| store.name == command.name);
    match (command.holds_registry_backups, is_audit_store) {
        (true, true) => Some("the registry's backups and the fleet's audit records"),
        (true, false) => Some("the registry's backups"),
        (false, true) => Some("the fleet's audit records"),
        (false, false) => None,
    }
}

fn changed(name: &Name) -> Change {
    Change::of(AuditResource::BackupStore(name.clone()))
}
