//! Updates the `State` from a registry backup so that it matches the backup store from which the operator is
//! recovering.
//!
//! The store may have moved since the backup, or it may be a copy of the original store. It may also hold WAL and
//! tenant backups that are newer than the registry's backup.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::audit::store::UsedStore;
use crate::backup::store::{S3, copy};
use crate::backup::wal_archive::{self, Archive, ArchiveRef, Contents, Range};
use crate::backup::{self, Backup, Store};
use crate::group::Group;
use crate::ids::{BackupId, Epoch, Stamp, TenantId};
use crate::machine::operation::Task;
use crate::machine::state::State;
use crate::values::Name;

/// The contents of the store, found by listing its files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// Where the store is now.
    pub url: String,
    /// The WAL archives that have a finished base backup, by folder.
    pub archives: BTreeMap<String, FoundArchive>,
    /// The ids of each tenant's backups. Some of these backups may be incomplete.
    pub backups: BTreeMap<TenantId, BTreeSet<BackupId>>,
    /// Whether the store has the marker of an audit store.
    pub has_audit_records: bool,
    /// The archives that lack a WAL segment after the start of their newest base backup, by folder. The value is the
    /// name of the first segment after the gap.
    pub gaps: BTreeMap<String, String>,
    /// The number of each archive's last WAL segment, by folder.
    pub last_segments: BTreeMap<String, u64>,
    /// The deletion markers of the tenants that the registry's backup lists.
    pub deletions: BTreeMap<TenantId, FoundDeletion>,
}

/// One tenant's deletion marker in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundDeletion {
    pub at: Stamp,
    pub is_erased: bool,
}

/// One WAL archive in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundArchive {
    /// PostgreSQL's major version.
    pub postgres: u32,
    /// From the time when the first base backup was stored, to the time when the last file was stored.
    pub range: Range,
}

/// A fact that the operator must know after a recovery, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    pub what: String,
    pub next: String,
}

impl Note {
    pub fn new(what: impl Into<String>, next: impl Into<String>) -> Note {
        Note { what: what.into(), next: next.into() }
    }
}

impl Inventory {
    pub(super) fn has(&self, backup: &Backup) -> bool {
        self.backups.get(&backup.at.owner).is_some_and(|ids| ids.contains(&backup.at.id))
    }
}

/// Finds the recorded store that the inventory belongs to. For a copy, returns the copy's original.
///
/// Matching contents are stronger evidence than a matching URL, because two regions may mount different stores at the
/// same path.
pub fn identify<'a>(state: &'a State, inventory: &Inventory) -> Result<&'a Store, String> {
    let originals = state.backup_stores.values().filter(|s| !state.store_copies.contains_key(&s.name));
    let originals: Vec<&Store> = originals.collect();
    let evidence = |store: &Store| {
        let backups = state.backups.values().flat_map(|catalog| &catalog.backups);
        let backups = backups.filter(|backup| backup.at.store == store.name && inventory.has(backup));
        let archives = inventory.archives.keys().filter_map(|folder| reference(&store.name, folder));
        let archives = archives.filter_map(|at| state.groups.get(&at.group));
        let mut places = [store].into_iter().chain(copy::copy_of(state, &store.name));
        (
            backups.count(),
            archives.filter(|group| group.region == store.region).count(),
            places.any(|place| place.url == inventory.url),
        )
    };
    match originals.iter().copied().max_by_key(|store| (evidence(store), store.revision)) {
        Some(best) if originals.len() == 1 || evidence(best) != (0, 0, false) => Ok(best),
        Some(_) => {
            let urls: Vec<&str> = originals.iter().map(|store| store.url.as_str()).collect();
            Err(format!("this store matches none of the registry's stores: {}", urls.join(", ")))
        }
        None => Err("the registry had no backup store when this backup of the registry was made".to_owned()),
    }
}

/// Makes `store` point to the inventory's location, and makes the catalogs agree with the inventory. `s3` says how to
/// reach a bucket. `newer` has the store's backups that the catalogs lack.
pub fn adopt(
    state: &mut State,
    store: &Store,
    s3: Option<S3>,
    inventory: &Inventory,
    newer: Vec<Backup>,
) -> Vec<Note> {
    let mut notes = Vec::new();
    let copy = copy::copy_of(state, &store.name).cloned();
    let endpoint = |s3: &Option<S3>| s3.as_ref().map(|s3| s3.endpoint.clone());
    match copy {
        Some(copy) if copy.url == inventory.url && endpoint(&copy.s3) == endpoint(&s3) => {
            dissolve_copy(state, &store.name, &copy.name);
            notes.push(Note::new(
                format!("the copy {} replaces store {}, and takes its name", copy.name, store.name),
                format!(
                    "reeve backup store add URL --region {} --name {} --copy-of {}",
                    store.region, copy.name, store.name
                ),
            ));
        }
        _ => {}
    }
    notes.extend(move_audit_store(state, store, inventory));
    notes.extend(update_backups(state, &store.name, inventory, newer));
    notes.extend(update_archives(state, store, inventory));
    let has_held_backups = !inventory.backups.is_empty();
    let moved =
        Store { url: inventory.url.clone(), s3, has_held_backups, is_read_only: false, ..store.clone() };
    state.store_checks.remove(&store.name);
    state.backup_stores.insert(store.name.clone(), moved);
    notes
}

/// Removes the record of a copy, and assigns everything in the copy to the original's name.
fn dissolve_copy(state: &mut State, original: &Name, copy: &Name) {
    state.store_copies.remove(copy);
    state.store_checks.remove(copy);
    state.backup_stores.remove(copy);
    // A ban on storing the registry's backups applies to the physical location. That location takes the original's
    // name, so move the ban to that name.
    if state.stores_without_registry.remove(copy).is_some() {
        state.stores_without_registry.insert(original.clone());
    }
    for tenant in state.backups.clone().keys() {
        backup::edit(state, tenant, |catalog| {
            catalog.incomplete.retain(|at| at.store != *copy);
            for backup in catalog.backups.iter_mut().filter(|b| [original, copy].contains(&&b.at.store)) {
                (backup.at.store, backup.copied) = (original.clone(), false);
            }
        });
    }
}

/// Points the audit stores to the new location. If that location has no audit records, this removes the store from the
/// lists of used audit stores. The leader then starts a new audit store instead of reporting that the folder is not
/// mounted.
fn move_audit_store(state: &mut State, store: &Store, inventory: &Inventory) -> Option<Note> {
    let old = UsedStore::of(store);
    let new = UsedStore { name: store.name.clone(), url: inventory.url.clone() };
    let mut was_used = false;
    for used in [&mut state.audit_store.used, &mut state.audit_regions.used] {
        was_used |= used.contains(&old);
        used.retain(|one| *one != old || inventory.has_audit_records);
        used.iter_mut().filter(|one| **one == old).for_each(|one| one.clone_from(&new));
    }
    if let Some(assignments) = state.audit_regions.assignments.get_mut(&store.region) {
        let assigned = assignments.iter_mut().filter_map(|assignment| assignment.store.as_mut());
        assigned.filter(|one| **one == old).for_each(|one| one.clone_from(&new));
    }
    (was_used && !inventory.has_audit_records).then(|| {
        Note::new(
            format!("PostgreSQL's earlier audit records were in {}, and are not in this store", store.url),
            "reeve audit verify",
        )
    })
}

/// Adds the newer backups to the catalogs, and forgets the backups that neither the store nor its copy has.
fn update_backups(
    state: &mut State,
    store: &Name,
    inventory: &Inventory,
    newer: Vec<Backup>,
) -> Option<Note> {
    let is_gone = |backup: &Backup| backup.at.store == *store && !backup.copied && !inventory.has(backup);
    let mut gone = 0;
    for (tenant, catalog) in state.backups.clone() {
        gone += catalog.backups.iter().filter(|backup| is_gone(backup)).count();
        backup::edit(state, &tenant, |catalog| catalog.backups.retain(|backup| !is_gone(backup)));
    }
    for backup in newer {
        let tenant = backup.at.owner.clone();
        backup::edit(state, &tenant, |catalog| {
            catalog.backups.push(backup);
            catalog.backups.sort_by_key(|backup| backup.data_time);
        });
    }
    (gone > 0).then(|| {
        let what = format!("the registry listed tenants' backups that the store does not have ({gone})");
        Note::new(what, "reeve backup ls")
    })
}

/// Adds the archives that began after the registry's backup, and extends each group's newest archive to its real end.
fn update_archives(state: &mut State, store: &Store, inventory: &Inventory) -> Vec<Note> {
    let mut notes = Vec::new();
    let copy = copy::copy_of(state, &store.name).and_then(|copy| state.store_copies.get(&copy.name));
    let copied = copy.map(|progress| progress.archives.clone()).unwrap_or_default();
    let found = inventory.archives.keys().filter_map(|folder| reference(&store.name, folder));
    let mut unlisted: Vec<ArchiveRef> = found.filter(|at| wal_archive::find(state, at).is_none()).collect();
    unlisted.sort_by_key(|at| (at.epoch, at.wal_key, is_taken_over(state, at)));
    for at in unlisted {
        if !state.groups.get(&at.group).is_some_and(|group| continues(state, group, &at)) {
            let folder = at.folder();
            notes.push(Note::new(
                format!("the server that wrote the WAL archive {folder} is not in the registry's backup"),
                format!("reeve backup restore-server {} {folder} --root-key FILE --out DIR", inventory.url),
            ));
            continue;
        }
        let group = at.group.clone();
        let archive = Archive::unlisted(at, store.pitr_days, state.clock);
        state.wal_archives.entry(group).or_default().push(archive);
    }
    for (group, mut archives) in state.wal_archives.clone() {
        let is_gone = |archive: &Archive| {
            let folder = archive.at.folder();
            archive.at.store == store.name
                && !archive.ranges().is_empty()
                && !inventory.archives.contains_key(&folder)
                && !copied.contains_key(&folder)
        };
        notes.extend(archives.iter().filter(|archive| is_gone(archive)).map(|archive| {
            let what = format!("the WAL archive {} is not in the store", archive.at.folder());
            Note::new(what, "if it is in another copy: reeve backup restore-server COPY --root-key FILE")
        }));
        archives.retain(|archive| !is_gone(archive));
        let mut here = archives.iter_mut().rev().filter(|archive| archive.at.store == store.name);
        let newest = here.find_map(|archive| Some((inventory.archives.get(&archive.at.folder())?, archive)));
        if let Some((found, archive)) = newest {
            extend(archive, found.range);
        }
        match archives.is_empty() {
            true => state.wal_archives.remove(&group),
            false => state.wal_archives.insert(group, archives),
        };
    }
    notes
}

/// Whether a group's server began this archive after the archives that the registry lists.
fn continues(state: &State, group: &Group, at: &ArchiveRef) -> bool {
    let recorded = group.primary_member().and_then(|member| member.facts.system_identifier.parse().ok());
    let is_current = backup::store::current(state, &group.region).is_some_and(|s| s.name == at.store);
    let newest = wal_archive::of(state, &group.name).last();
    is_current
        && (recorded.is_none_or(|recorded: u64| recorded == at.system_identifier) || is_taken_over(state, at))
        && newest.is_none_or(|newest| (at.epoch, at.wal_key) >= (newest.at.epoch, newest.at.wal_key))
}

/// Whether this archive was written by a lost server that a recovery was restoring into the archive's group.
fn is_taken_over(state: &State, at: &ArchiveRef) -> bool {
    let into_group = state.evacuations.values().filter(|recovery| recovery.target() == Some(&at.group));
    let mut servers = into_group.filter_map(|recovery| recovery.server.as_ref());
    servers.any(|server| server.archive.system_identifier == at.system_identifier)
}

/// Extends an archive to the time of its last file, if that file is newer than the archive's last report.
fn extend(archive: &mut Archive, found: Range) {
    if archive.ranges().last().is_some_and(|last| last.until >= found.until) {
        return;
    }
    let contents = archive.contents.get_or_insert_with(Contents::default);
    match contents.ranges.last_mut() {
        Some(last) => last.until = found.until,
        None => contents.ranges.push(found),
    }
    // File timestamps come from the store's clock, which may be slow. Mark the archive as growing, so that a recovery
    // still uses it for a tenant whose arrival or last backup seems slightly later than the last file.
    contents.is_growing = true;
    archive.error = None;
}

/// The inverse of [`ArchiveRef::folder`].
pub(super) fn reference(store: &Name, folder: &str) -> Option<ArchiveRef> {
    let mut parts = folder.rsplitn(3, '.');
    let at = ArchiveRef {
        store: store.clone(),
        epoch: Epoch(parts.next()?.split('-').next()?.parse().ok()?),
        system_identifier: parts.next()?.parse().ok()?,
        group: Name::parse(parts.next()?).ok()?,
        wal_key: wal_archive::wal_key_of(folder),
    };
    (at.folder() == folder).then_some(at)
}

/// The tenant's backups that are in the store but unknown to the registry. A recovery reads their manifests.
pub fn unlisted_backups(state: &State, tenant: &TenantId, inventory: &Inventory) -> Vec<BackupId> {
    let mut ids = inventory.backups.get(tenant).cloned().unwrap_or_default();
    let catalog = state.backups.get(tenant);
    let listed = catalog.iter().flat_map(|c| c.backups.iter().map(|b| &b.at).chain(&c.incomplete));
    // An open operation may have finished its backup after the registry's backup. Such a backup counts only if it is
    // one of the live database.
    let backs_up = |task: &Task| matches!(task, Task::Backup(_) | Task::Delete(_) | Task::Move(_));
    let others = state.open_operations().filter(|operation| !operation.task.as_deref().is_some_and(backs_up));
    for at in listed.chain(others.flat_map(|operation| operation.backups())) {
        ids.remove(&at.id);
    }
    ids.into_iter().collect()
}

/// Whether a backup that the registry does not know is newer than its tenant's last known backup.
pub fn is_newer(state: &State, tenant: &TenantId, data_time: Stamp) -> bool {
    let latest = state.backups.get(tenant).and_then(|catalog| catalog.latest());
    latest.is_none_or(|latest| latest.data_time < data_time)
}
