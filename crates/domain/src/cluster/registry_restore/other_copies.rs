//! Compares the store that a recovery reads with the other places that hold the same data.
//!
//! The given store may be an old snapshot of a file server, or a copy that has fallen behind. File times prove nothing,
//! because a copy may not keep them. So the comparison uses WAL segment numbers and the times in backups' manifests.

use super::recovery_store::{self, Inventory};
use crate::backup::store::{S3, copy};
use crate::backup::wal_archive::ArchiveRef;
use crate::backup::{Backup, Store};
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::relocation::evacuation;

/// What one place holds.
#[derive(Clone, Copy, Debug)]
pub struct Holdings<'a> {
    pub inventory: &'a Inventory,
    /// Its backups that are newer than those in the registry's catalogs.
    pub newer: &'a [Backup],
}

/// The recorded places of `store` and of its copy, except the place that the recovery reads.
pub fn places<'a>(state: &'a State, store: &Store, url: &str, s3: Option<&S3>) -> Vec<&'a Store> {
    let endpoint = s3.map(|s3| &s3.endpoint);
    let is_given = |place: &Store| place.url == url && place.s3.as_ref().map(|s3| &s3.endpoint) == endpoint;
    let recorded = state.backup_stores.get(&store.name).into_iter().chain(copy::copy_of(state, &store.name));
    recorded.filter(|place| !is_given(place)).collect()
}

/// Whether `other` has WAL or a tenant's backup that is newer than what `given` has.
pub fn is_ahead(state: &State, store: &Store, other: Holdings, given: Holdings) -> bool {
    let has_newer_wal = |folder: &String| {
        let at = recovery_store::reference(&store.name, folder);
        at.is_some_and(|at| !evacuation::is_recovered(state, &at.group) && is_wal_ahead(&at, other, given))
    };
    other.inventory.archives.keys().any(has_newer_wal)
        || state.tenants.keys().any(|id| other.newest_backup(state, id) > given.newest_backup(state, id))
}

fn is_wal_ahead(at: &ArchiveRef, other: Holdings, given: Holdings) -> bool {
    let mut archives =
        given.inventory.archives.keys().filter_map(|one| recovery_store::reference(&at.store, one));
    // A copy keeps an expired archive a little longer than its original does.
    let is_superseded =
        archives.any(|one| one.group == at.group && (one.epoch, one.wal_key) > (at.epoch, at.wal_key));
    let last_segment = |place: Holdings| place.inventory.last_segments.get(&at.folder()).copied();
    !is_superseded && last_segment(other) > last_segment(given)
}

impl Holdings<'_> {
    fn newest_backup(&self, state: &State, tenant: &TenantId) -> Option<Stamp> {
        let listed = state.backups.get(tenant).and_then(|catalog| catalog.latest());
        let newer = self.newer.iter().filter(|backup| backup.at.owner == *tenant);
        newer.chain(listed.filter(|backup| self.inventory.has(backup))).map(|backup| backup.data_time).max()
    }
}
