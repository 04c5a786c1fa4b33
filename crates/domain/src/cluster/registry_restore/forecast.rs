//! Predicts which data can be recovered from one backup store, and decides which of the old groups are recovered.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::recovery_store::{self, Inventory, Note};
use crate::access::principal;
use crate::access::role::Role;
use crate::backup::deleted::marker;
use crate::backup::{Backup, Store, restore, wal_archive};
use crate::group::Group;
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::relocation::newest::{self, Candidate, Place};
use crate::relocation::{evacuation, survey};
use crate::schema::migration::scratch;
use crate::tenant::{Status, Tenant};
use crate::values::{Name, Slug};

/// Describes the fleet in a registry backup, and the data that the backup store holds for that fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forecast {
    pub cluster: String,
    /// When the registry's backup was made.
    pub saved: Stamp,
    /// The store's region. The tenants are recovered into a new group in this region.
    pub region: Name,
    /// The store's name in the registry. Empty in a progress file of release 0.4.
    #[serde(default)]
    pub store: String,
    /// A name for the new group and its agent. No group, agent or WAL archive has had this name.
    pub new_group: Name,
    /// The names that a group, an agent or a WAL archive has had.
    #[serde(default)]
    pub used_names: BTreeSet<Name>,
    /// The new groups that the operator has chosen on other hosts. If there are any, `new_group` is not created.
    #[serde(default)]
    pub targets: Vec<Target>,
    /// The old nodes' API addresses.
    pub nodes: Vec<String>,
    /// The old nodes' peer addresses.
    pub peers: Vec<String>,
    /// The names of the services that are enrolled.
    pub services: Vec<String>,
    /// The old groups, except those that an earlier recovery has emptied. The group with the most tenants in its WAL archive comes first.
    pub groups: Vec<GroupForecast>,
    /// The WAL archives that the registry does not know, and that were written after the registry's backup. The key is
    /// the archive's folder, and the value is the archive's end. A tenant may have been recovered or moved to the
    /// server that wrote such an archive.
    #[serde(default)]
    pub newer_archives: BTreeMap<String, Stamp>,
    /// The URLs of the store's [other places](super::other_copies) that have newer data.
    #[serde(default)]
    pub newer_copies: Vec<String>,
    pub notes: Vec<Note>,
}

/// A new group that other hosts provide.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The old group whose tenants it takes.
    pub lost: Option<Name>,
    pub new: Name,
}

/// One group of the old fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupForecast {
    pub name: Name,
    pub region: Name,
    pub primary: Name,
    pub is_external: bool,
    /// The server may have had databases that are not tenants.
    #[serde(default)]
    pub is_taken_over: bool,
    /// The addresses of the members' PostgreSQL servers.
    pub addresses: Vec<String>,
    /// The members' agents that are not revoked.
    pub agents: Vec<Name>,
    /// The major version of PostgreSQL that wrote the group's newest archive in the store.
    pub postgres: Option<u32>,
    /// An operator has changed the group's PostgreSQL settings.
    pub has_settings: bool,
    /// Sorted by slug.
    pub tenants: Vec<TenantForecast>,
}

/// One tenant of the old fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantForecast {
    pub id: TenantId,
    pub slug: Slug,
    pub source: Expected,
    /// The time of the tenant's last backup in this store.
    pub backup: Option<Stamp>,
}

/// Where a tenant's data is expected to come from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expected {
    /// A WAL archive that ends at about this time.
    Archive(Stamp),
    /// A WAL archive with a gap. The string names the first segment after the gap. A recovery fails at the gap.
    ArchiveWithGap(String),
    Backup(Stamp),
    /// The store records that the tenant was deleted after the registry's backup. A recovery deletes the tenant again.
    Deleted {
        is_erased: bool,
    },
    /// The tenant's newest data is in the store with this name.
    OtherStore(Name),
    Nothing,
    /// The tenant had this status, which means that it had no complete database.
    Unfinished(Status),
}

/// Why a recovery skips a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    External,
    /// A server still answers at this address, which belongs to a member of the group.
    Answers(String),
    OtherRegion,
    /// This major version of PostgreSQL wrote the group's archive, but the new group runs a different version.
    OtherVersion(u32),
}

/// Builds the forecast from a State that has [adopted](recovery_store::adopt) the store.
pub fn of(state: &State, store: &Store, inventory: &Inventory, saved: Stamp, notes: Vec<Note>) -> Forecast {
    let groups = state.groups.values().filter(|group| !evacuation::is_recovered(state, &group.name));
    let groups = groups.map(|group| of_group(state, group, &store.name, inventory));
    let mut groups: Vec<GroupForecast> = groups.collect();
    groups.sort_by_key(|group| {
        let archived = group.tenants.iter().filter(|t| matches!(t.source, Expected::Archive(_)));
        Reverse((archived.count(), group.tenants.len()))
    });
    let services = state.principals.values().filter(|p| p.role == Role::Service && !p.revoked);
    let used_names = used_names(state, store, inventory);
    Forecast {
        cluster: state.cluster.name.clone(),
        saved,
        region: store.region.clone(),
        store: store.name.to_string(),
        new_group: unused_name(&store.region, &used_names),
        used_names,
        targets: Vec::new(),
        nodes: state.nodes.values().map(|node| node.api.clone()).collect(),
        peers: state.nodes.values().map(|node| node.peer.clone()).collect(),
        services: services.filter_map(|p| p.id.rsplit('/').next()).map(str::to_owned).collect(),
        groups,
        newer_archives: newer_archives(state, &store.name, inventory, saved),
        newer_copies: Vec::new(),
        notes,
    }
}

fn newer_archives(
    state: &State,
    store: &Name,
    inventory: &Inventory,
    saved: Stamp,
) -> BTreeMap<String, Stamp> {
    let is_unknown = |folder: &str| {
        recovery_store::reference(store, folder).is_some_and(|at| wal_archive::find(state, &at).is_none())
    };
    let ends = inventory.archives.iter().map(|(folder, found)| (folder.clone(), found.range.until));
    ends.filter(|(folder, end)| *end > saved && is_unknown(folder)).collect()
}

fn of_group(state: &State, group: &Group, store: &Name, inventory: &Inventory) -> GroupForecast {
    let placed =
        state.placed.get(&group.name).into_iter().flatten().filter(|id| !scratch::is_scratch(state, id));
    let mut tenants: Vec<&Tenant> = placed.filter_map(|id| state.tenant(id).ok()).collect();
    tenants.sort_by_key(|tenant| tenant.slug.as_str());
    let of_tenant = |tenant: &Tenant| TenantForecast {
        id: tenant.id.clone(),
        slug: tenant.slug.clone(),
        source: unless_deleted(state, tenant, inventory, expected(state, tenant, store, inventory)),
        backup: last_backup(state, tenant)
            .filter(|backup| backup.at.store == *store)
            .map(|backup| backup.data_time),
    };
    let is_valid = |agent: &Name| {
        state.principals.get(&principal::agent_principal(state, agent)).is_some_and(|known| !known.revoked)
    };
    let endpoints = group.members.iter().flat_map(|member| member.facts.endpoints.iter());
    let addresses = endpoints.map(|endpoint| match endpoint.host.contains(':') {
        true => format!("[{}]:{}", endpoint.host, endpoint.port),
        false => format!("{}:{}", endpoint.host, endpoint.port),
    });
    let mut archives = wal_archive::of(state, &group.name).iter().rev();
    let found = archives.find_map(|archive| inventory.archives.get(&archive.at.folder()));
    GroupForecast {
        name: group.name.clone(),
        region: group.region.clone(),
        primary: group.primary.clone(),
        is_external: state.is_external(&group.name),
        is_taken_over: state.is_taken_over(&group.name),
        addresses: addresses.collect(),
        agents: group.members.iter().map(|member| member.name.clone()).filter(is_valid).collect(),
        postgres: found.map(|found| found.postgres),
        has_settings: state.group_configs.contains_key(&group.name),
        tenants: tenants.into_iter().map(of_tenant).collect(),
    }
}

/// Predicts the source that the tenant's recovery will choose.
fn expected(state: &State, tenant: &Tenant, store: &Name, inventory: &Inventory) -> Expected {
    let status = restore::origin(state, tenant).1;
    let is_recoverable = matches!(status, Status::Active | Status::Suspended)
        || survey::is_deletion_interruptible(state, tenant);
    if !is_recoverable {
        return Expected::Unfinished(status);
    }
    let Some(Candidate { place, time }) = newest::expected(state, tenant) else {
        return Expected::Nothing;
    };
    match place {
        Place::Archive(at) if at.store != *store => Expected::OtherStore(at.store.clone()),
        Place::Backup(backup) if backup.at.store != *store => Expected::OtherStore(backup.at.store.clone()),
        Place::Archive(at) => inventory
            .gaps
            .get(&at.folder())
            .cloned()
            .map_or(Expected::Archive(time), Expected::ArchiveWithGap),
        Place::Backup(_) => Expected::Backup(time),
    }
}

fn last_backup<'a>(state: &'a State, tenant: &Tenant) -> Option<&'a Backup> {
    state.backups.get(&tenant.id)?.latest()
}

/// Returns `Expected::Deleted` if the tenant's recovery will find a deletion marker in the store, and `source`
/// otherwise. A recovery reads the marker only if `source` is an archive or a backup.
fn unless_deleted(state: &State, tenant: &Tenant, inventory: &Inventory, source: Expected) -> Expected {
    let is_read = matches!(source, Expected::Archive(_) | Expected::ArchiveWithGap(_) | Expected::Backup(_));
    match inventory.deletions.get(&tenant.id) {
        Some(found) if is_read && found.at >= marker::outdated_before(state, tenant) => {
            Expected::Deleted { is_erased: found.is_erased }
        }
        _ => source,
    }
}

fn used_names(state: &State, store: &Store, inventory: &Inventory) -> BTreeSet<Name> {
    let archives =
        inventory.archives.keys().filter_map(|folder| recovery_store::reference(&store.name, folder));
    let principals = state.principals.values().filter_map(|p| Name::parse(p.id.rsplit('/').next()?).ok());
    let agents =
        principals.filter(|name| state.principals.contains_key(&principal::agent_principal(state, name)));
    let groups = state.groups.values().map(|group| group.name.clone());
    groups.chain(agents).chain(archives.map(|at| at.group)).collect()
}

/// The first unused name among REGION-1, REGION-2 and so on. `db-N` is used if the region's name is too long.
fn unused_name(region: &Name, used: &BTreeSet<Name>) -> Name {
    let name = |prefix: &str, number: u32| Name::parse(&format!("{prefix}-{number}")).ok();
    let mut names = (1..u32::MAX).filter_map(|n| name(region.as_str(), n).or_else(|| name("db", n)));
    names.find(|name| !used.contains(name)).unwrap_or_else(|| region.clone())
}

impl Forecast {
    /// Whether the machine that runs the recovery also runs the new group.
    pub fn is_local(&self) -> bool {
        self.targets.is_empty()
    }

    /// The group that takes the tenants of `lost`. If no target names `lost`, this is the first target that names no
    /// old group, or else the first target.
    pub fn target_of(&self, lost: &Name) -> &Name {
        let find = |lost: Option<&Name>| self.targets.iter().find(|target| target.lost.as_ref() == lost);
        let target = find(Some(lost)).or(find(None)).or(self.targets.first());
        target.map_or(&self.new_group, |target| &target.new)
    }

    /// The major version of PostgreSQL that the new group needs, or `None` if no lost group has a WAL archive.
    /// `answering` lists the addresses of the old servers that still answer.
    pub fn postgres(&self, answering: &BTreeSet<String>) -> Option<u32> {
        let mut lost = self.groups.iter().filter(|group| self.obstacle(group, answering, None).is_none());
        lost.find_map(|group| group.postgres)
    }

    /// Why `group` cannot be recovered into a new group that runs the major version `postgres`. `None` means that
    /// `group` is lost and will be recovered.
    pub fn obstacle(
        &self,
        group: &GroupForecast,
        answering: &BTreeSet<String>,
        postgres: Option<u32>,
    ) -> Option<Obstacle> {
        let address = group.addresses.iter().find(|address| answering.contains(*address));
        let other_version = group.postgres.filter(|own| postgres.is_some_and(|new| new != *own));
        match (address, other_version) {
            _ if group.is_external => Some(Obstacle::External),
            (Some(address), _) => Some(Obstacle::Answers(address.clone())),
            _ if group.region != self.region => Some(Obstacle::OtherRegion),
            (None, version) => version.map(Obstacle::OtherVersion),
        }
    }
}
