//! Lists the WAL archives, the tenants' backups and the deletion markers in a store.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use reeve_domain::audit::store::layout::MARKER;
use reeve_domain::backup::wal_archive::Range;
use reeve_domain::backup::{Backup, BackupRef, Kind, Status};
use reeve_domain::cluster::registry_restore::recovery_store::{
    self, FoundArchive, FoundDeletion, Inventory, Note,
};
use reeve_domain::values::Name;
use reeve_domain::{BackupId, Stamp, State, TenantId};
use reeve_keys::tenant_key;
use reeve_storage::backup::pgbackrest::{self, ROOT, STANZA};
use reeve_storage::backup::wal::Segment;
use reeve_storage::backup::{self, Manifest, Repository, deletion};
use reeve_storage::store::{Reason, Store, StoreError};

use crate::keys::KeyRing;

const TENANTS_AT_ONCE: usize = 16;

pub(super) async fn take(store: &Store, url: &str) -> Result<Inventory, StoreError> {
    let has_audit_records = store.read(MARKER).await?.is_some();
    let mut inventory = Inventory { url: url.to_owned(), has_audit_records, ..Inventory::default() };
    for folder in backup::folders(store, ROOT).await? {
        if let Some((found, wal_files)) = archive(store, &folder).await? {
            let segments = wal_files.iter().flat_map(|name| pgbackrest::segments(name));
            let (last, after_gap) = (segments.map(|one| one.number).max(), first_after_gap(&wal_files));
            inventory.last_segments.extend(last.map(|number| (folder.clone(), number)));
            inventory.gaps.extend(after_gap.map(|segment| (folder.clone(), segment.to_string())));
            inventory.archives.insert(folder, found);
        }
    }
    let tenants = backup::tenants(store).await?;
    let tenants = tenants.iter().filter_map(|id| TenantId::parse(id).ok());
    let listings = stream::iter(tenants).map(|tenant| backup_ids(store, tenant));
    inventory.backups = listings.buffered(TENANTS_AT_ONCE).try_collect().await?;
    Ok(inventory)
}

async fn backup_ids(store: &Store, tenant: TenantId) -> Result<(TenantId, BTreeSet<BackupId>), StoreError> {
    let names = backup::backups(store, tenant.as_str()).await?;
    Ok((tenant, names.iter().filter_map(|name| BackupId::parse(name).ok()).collect()))
}

/// Describes an archive from the names and times of its files, without pgBackRest. Returns `None` if the archive has
/// no finished base backup. Also returns the names of its WAL files.
///
/// ```text
/// backup/reeve/LABEL/backup.manifest    written when a base backup ends
/// archive/reeve/15-1/TIMELINE/SEGMENT   the folder's name begins with PostgreSQL's major version
/// ```
async fn archive(store: &Store, folder: &str) -> Result<Option<(FoundArchive, Vec<String>)>, StoreError> {
    let root = store.path(&format!("{ROOT}/{folder}"));
    let prefix = format!("{root}/");
    let mut bases = BTreeSet::new();
    let mut newest: Option<(Stamp, u32)> = None;
    let mut wal_files = Vec::new();
    let mut listing = store.objects().list(Some(&root));
    while let Some(object) = listing.try_next().await.map_err(|error| StoreError::of_store(&error))? {
        let written = Stamp(u64::try_from(object.last_modified.timestamp_millis()).unwrap_or(0));
        let path: &str = object.location.as_ref();
        let parts: Vec<&str> = path.strip_prefix(&prefix).unwrap_or_default().split('/').collect();
        match parts[..] {
            ["backup", STANZA, _, "backup.manifest"] => {
                bases.insert(written);
            }
            ["archive", STANZA, server, _, name] => {
                wal_files.push(name.to_owned());
                let postgres = server.split('-').next().and_then(|major| major.parse::<u32>().ok());
                newest = newest.max(postgres.map(|postgres| (written, postgres)));
            }
            _ => {}
        }
    }
    let found = bases.first().zip(newest).map(|(from, (until, postgres))| FoundArchive {
        postgres,
        range: Range { from: *from, until: until.max(*from) },
    });
    Ok(found.map(|found| (found, wal_files)))
}

/// Looks for a gap in the WAL after the start of the newest base backup, and returns the first segment after that gap.
/// `names` are an archive's WAL files. For each base backup, PostgreSQL archives a file `FIRST_SEGMENT.OFFSET.backup`.
///
/// The timeline history files are encrypted, so this function cannot tell which timeline a segment should be on. A
/// segment therefore counts as present if its number exists on any timeline.
fn first_after_gap(names: &[String]) -> Option<Segment> {
    let starts =
        names.iter().filter_map(|name| Segment::parse(name.strip_suffix(".backup")?.split_once('.')?.0));
    let start = starts.max()?;
    let present: BTreeSet<Segment> = names.iter().flat_map(|name| pgbackrest::segments(name)).collect();
    let numbers: BTreeSet<u64> = present.iter().map(|segment| segment.number).collect();
    let missing = (start.number..present.last()?.number).find(|number| !numbers.contains(number))?;
    present.into_iter().filter(|segment| segment.number > missing).min_by_key(|segment| segment.number)
}

/// Adds the deletion markers of the registry's tenants to the inventory. Returns a note for each marker that cannot be
/// read. Such a marker does not stop a recovery.
pub(super) async fn read_deletions(store: &Store, state: &State, inventory: &mut Inventory) -> Vec<Note> {
    let reads = stream::iter(state.tenants.keys()).map(|id| deletion::read(store, id.as_str()));
    let read: Vec<_> = reads.buffered(TENANTS_AT_ONCE).collect().await;
    let mut notes = Vec::new();
    for (id, marker) in state.tenants.keys().zip(read) {
        match marker {
            Ok(Some(marker)) => {
                let at = Stamp(marker.micros.unsigned_abs() / 1_000);
                inventory.deletions.insert(id.clone(), FoundDeletion { at, is_erased: marker.is_erased });
            }
            Ok(None) => {}
            Err(error) => notes.push(Note::new(
                format!("not checked: whether {id} was deleted after the registry's backup: {error}"),
                "if it was, delete the tenant again after the recovery",
            )),
        }
    }
    notes
}

/// Returns the complete tenant backups that were taken after the registry's backup. `name` is the store's name in the
/// registry. If the store has backups of a tenant that the registry does not know, adds a note about that tenant.
pub(super) async fn newer_backups(
    store: &Store,
    name: &Name,
    root: &KeyRing,
    state: &State,
    inventory: &Inventory,
    notes: &mut Vec<Note>,
) -> Result<Vec<Backup>, StoreError> {
    let tenants = inventory.backups.keys().filter(|id| !state.tombstones.contains_key(*id));
    let reads = stream::iter(tenants.clone())
        .map(|id| manifests(store, root, id, recovery_store::unlisted_backups(state, id, inventory)));
    let read: Vec<_> = reads.buffered(TENANTS_AT_ONCE).try_collect().await?;
    let mut newer = Vec::new();
    for (tenant, found) in tenants.zip(read) {
        let Some(found) = found else {
            let what = format!(
                "the key of {tenant} in the store is missing or unreadable, so its newest backups are not used"
            );
            notes.push(Note::new(what, format!("put tenants/{tenant}/key back from a copy of the store")));
            continue;
        };
        if let Some(slug) = state.tenants.get(tenant).map(|known| &known.slug) {
            notes.extend(found.unreadable.iter().map(|id| {
                Note::new(
                    format!("backup {id} of {slug} is damaged or lacks its key, so it is not used. It may have newer rows"),
                    format!("if you have an intact tenants/{tenant}/{id}/manifest, put it back and recover again"),
                )
            }));
            let backups = found.intact.into_iter().map(|(id, manifest)| {
                listed(BackupRef { store: name.clone(), owner: tenant.clone(), id }, &manifest)
            });
            newer.extend(backups.filter(|backup| recovery_store::is_newer(state, tenant, backup.data_time)));
        } else if let Some((_, manifest)) = found.intact.first() {
            notes.push(Note::new(
                format!(
                    "the store has backups of {} ({tenant}), which the registry does not know",
                    manifest.slug
                ),
                format!("reeve backup extract {} {tenant} --root-key FILE --out DUMP", inventory.url),
            ));
        }
    }
    Ok(newer)
}

#[derive(Default)]
struct Manifests {
    intact: Vec<(BackupId, Manifest)>,
    unreadable: Vec<BackupId>,
}

/// Reads the manifests of the backups in `ids`. Skips backups that are incomplete, and backups made by a
/// point-in-time recovery. Returns `None` if the tenant's key cannot be read.
async fn manifests(
    store: &Store,
    root: &KeyRing,
    tenant: &TenantId,
    ids: Vec<BackupId>,
) -> Result<Option<Manifests>, StoreError> {
    if ids.is_empty() {
        return Ok(Some(Manifests::default()));
    }
    let wrapped = match backup::read_key(store, tenant.as_str()).await {
        Err(error) if error.reason == Reason::NoKey => None,
        wrapped => wrapped?,
    };
    let Some(keys) = wrapped.and_then(|wrapped| tenant_key::open(root, tenant, &wrapped).ok()) else {
        return Ok(None);
    };
    let repository = Repository::new(store.clone(), tenant.as_str(), &keys.current);
    let repository = keys.others.iter().fold(repository, |repository, key| repository.with_other_key(key));
    let mut found = Manifests::default();
    for id in ids {
        match repository.find(id.as_str()).await {
            Ok(Some(manifest)) if !manifest.is_point_in_time => found.intact.push((id, manifest)),
            Ok(_) => {}
            Err(error) if matches!(error.reason, Reason::Damaged | Reason::NoKey) => {
                found.unreadable.push(id)
            }
            Err(error) => return Err(error),
        }
    }
    Ok(Some(found))
}

fn listed(at: BackupRef, manifest: &Manifest) -> Backup {
    let data_time = Stamp(manifest.data_time_micros.unsigned_abs() / 1_000);
    Backup {
        at,
        kind: Kind::Scheduled,
        status: Status::Verified,
        data_time,
        verified: data_time,
        size_bytes: manifest.parts.stored_bytes,
        database_bytes: manifest.database_bytes,
        rows: manifest.rows(),
        schema_version: manifest.schema_version,
        applied_version: None,
        load: None,
        copied: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_gap_after_the_start_of_the_newest_base_backup_counts() {
        let segment = |(timeline, number): (u32, u64)| Segment { timeline, number };
        for (starts, present, expected) in [
            (vec![2], vec![(1, 2), (1, 3), (1, 4)], None),
            (vec![2], vec![(1, 2), (1, 5), (1, 6)], Some((1, 5))),
            (vec![2], vec![(1, 1), (1, 3)], Some((1, 3))),
            (vec![2, 5], vec![(1, 2), (1, 5), (1, 6)], None),
            // Timeline 1 got more segments after timeline 2 had branched off.
            (vec![2], vec![(1, 2), (1, 3), (1, 9), (2, 3), (2, 4)], None),
            (vec![2], vec![(1, 2), (2, 3), (2, 5)], Some((2, 5))),
            (vec![], vec![(1, 2), (1, 5)], None),
        ] {
            let starts = starts.iter().map(|number| format!("{}.00000028.backup", segment((1, *number))));
            let files = present.iter().map(|one| format!("{}-0a.zst", segment(*one)));
            let names: Vec<String> = starts.chain(files).collect();
            assert_eq!(first_after_gap(&names), expected.map(segment), "{names:?}");
        }
    }
}
