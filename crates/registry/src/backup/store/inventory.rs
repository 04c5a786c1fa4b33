//! Lists a cluster's backups, applies retention, and deletes the remains of failed uploads.
//!
//! A complete backup consists of a file and a completion marker that names the file. A backup's `Slot` is the start of
//! the period in which the backup was taken.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use object_store::ObjectStoreExt;
use reeve_domain::backup::registry::{self, Newest};
use reeve_domain::{Revision, Stamp};
use reeve_storage::store::{Reason, StoreError};

use super::names::{ObjectKind, revision_of};
use super::{BackupStore, BackupStoreError, Slot};

/// The maximum number of objects that one cluster may have in the store. The listing fails if it finds more.
const OBJECTS_MAX: usize = 10_000;
/// The maximum number of objects to delete in one round. The rest are left for later rounds.
const GONE_MAX: usize = 100;

/// This cluster's objects in the store.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The complete backups, newest first, each with its object names. The name of the completion marker comes before
    /// the name of the file.
    kept: Vec<(Slot, Vec<String>)>,
    /// Files without a marker, and markers without a file.
    loose: Vec<(Slot, String)>,
}

impl BackupStore {
    /// Lists this cluster's objects.
    pub async fn inventory(&self) -> Result<Inventory, BackupStoreError> {
        let offset = self.store.path(self.names.begin());
        let own_begin = self.names.begin();
        let mut found = BTreeMap::new();
        let mut all = self.store.objects().list_with_offset(self.store.prefix(), &offset);
        while let Some(object) = all.try_next().await? {
            let Some(name) = self.store.name_of(&object.location) else {
                continue;
            };
            if !name.starts_with(own_begin) && self.store.lists_in_order() {
                // A bucket lists in name order, so no more of this cluster's objects follow.
                break;
            }
            let Some(object) = self.names.read(&name) else {
                continue;
            };
            found.insert(name, object);
            if found.len() > OBJECTS_MAX {
                let what = format!(
                    "the store has more than {OBJECTS_MAX} objects of this cluster; keep fewer backups"
                );
                return Err(StoreError::new(Reason::Settings, what).into());
            }
        }
        self.sort_out(found).await
    }

    async fn sort_out(&self, found: BTreeMap<String, ObjectKind>) -> Result<Inventory, BackupStoreError> {
        let mut seen = Inventory::default();
        let mut named = BTreeSet::new();
        let marks: Vec<Slot> = found.values().filter_map(ObjectKind::mark).collect();
        for slot in marks {
            let files: Vec<_> = found.iter().filter(|(_, o)| **o == ObjectKind::File(slot)).collect();
            let name = match files.as_slice() {
                [] => None,
                // If a slot has only one file, the marker must name that file. So the marker is read only if the slot
                // has several files.
                [(only, _)] => Some((*only).clone()),
                _ => self.marked(slot).await?.map(|mark| mark.file),
            };
            match name.filter(|name| found.contains_key(name)) {
                Some(name) => {
                    named.insert(name.clone());
                    seen.kept.push((slot, vec![self.names.mark(slot), name]));
                }
                None => seen.loose.push((slot, self.names.mark(slot))),
            }
        }
        for (name, object) in found {
            match object {
                ObjectKind::Earlier(slot) => seen.kept.push((slot, vec![name])),
                ObjectKind::File(slot) if !named.contains(&name) => seen.loose.push((slot, name)),
                ObjectKind::EarlierPart(slot) => seen.loose.push((slot, name)),
                ObjectKind::File(_) | ObjectKind::Mark(_) => {}
            }
        }
        seen.kept.sort_by_key(|(slot, _)| std::cmp::Reverse(*slot));
        Ok(seen)
    }

    /// Deletes expired backups and the remains of failed uploads. Returns the number of objects deleted.
    ///
    /// A backup has expired if it is not among the `keep` newest backups, or if its slot is before `oldest`.
    pub async fn tidy(&self, seen: &Inventory, keep: usize, oldest: Slot) -> Result<usize, BackupStoreError> {
        let names = seen.surplus(|nth, slot| nth < keep && slot >= oldest);
        self.delete(names).await
    }

    /// Like `tidy`, with the retention of automatic backups.
    pub async fn tidy_automatic(&self, seen: &Inventory, now: Stamp) -> Result<usize, BackupStoreError> {
        let taken: Vec<Stamp> = seen.kept.iter().map(|(slot, _)| Stamp(slot.0)).collect();
        let names = seen.surplus(|nth, _| registry::is_kept(&taken, nth, now));
        self.delete(names).await
    }

    async fn delete(&self, names: Vec<String>) -> Result<usize, BackupStoreError> {
        let mut gone = 0;
        for name in names.into_iter().take(GONE_MAX) {
            match self.store.objects().delete(&self.store.path(&name)).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => gone += 1,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(gone)
    }

    /// Aborts abandoned uploads. An upload is abandoned once there is a complete backup for the same slot or a later
    /// one.
    pub async fn sweep_uploads(&self, seen: &Inventory) -> Result<usize, BackupStoreError> {
        let Some(newest) = seen.newest() else {
            return Ok(0);
        };
        let names = self.names.clone();
        let is_dead =
            move |name: &str| matches!(names.read(name), Some(ObjectKind::File(slot)) if slot <= newest);
        Ok(self.store.abort_uploads(self.names.begin(), is_dead).await?)
    }
}

impl ObjectKind {
    fn mark(&self) -> Option<Slot> {
        match self {
            ObjectKind::Mark(slot) => Some(*slot),
            _ => None,
        }
    }
}

impl Inventory {
    /// The slot of the newest complete backup.
    pub fn newest(&self) -> Option<Slot> {
        self.kept.first().map(|(slot, _)| *slot)
    }

    /// The time and the revision of the newest complete backup.
    pub fn newest_backup(&self) -> Option<Newest> {
        let (slot, objects) = self.kept.first()?;
        Some(Newest { taken: Stamp(slot.0), revision: Revision(revision_of(objects.last()?)?) })
    }

    /// The number of complete backups.
    pub fn kept(&self) -> usize {
        self.kept.len()
    }

    /// The objects to delete, in order: first the expired backups, then the remains of incomplete backups.
    ///
    /// `is_kept` is called with a backup's position (0 is the newest) and its slot. The newest backup never expires.
    /// An incomplete backup is left alone if its slot is later than that of the newest complete backup.
    fn surplus(&self, is_kept: impl Fn(usize, Slot) -> bool) -> Vec<String> {
        let Some(newest) = self.newest() else {
            return Vec::new();
        };
        let mut names = Vec::new();
        // Delete the oldest first, and each marker before its file, so that no marker outlives its file.
        for (nth, (slot, objects)) in self.kept.iter().enumerate().rev() {
            if nth > 0 && !is_kept(nth, *slot) {
                names.extend(objects.iter().cloned());
            }
        }
        let loose = self.loose.iter().filter(|(slot, _)| *slot <= newest);
        names.extend(loose.map(|(_, name)| name.clone()));
        names
    }
}
