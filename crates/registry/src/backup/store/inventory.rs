//! Lists a cluster's backups, applies retention, and deletes what failed uploads left.

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use object_store::ObjectStoreExt;
use reeve_storage::store::{Reason, StoreError};

use super::names::ObjectKind;
use super::{BackupStore, BackupStoreError, Slot};

/// Objects of one cluster; more are not looked at.
const OBJECTS_MAX: usize = 10_000;
/// What is taken away in one go; the next look goes on.
const GONE_MAX: usize = 100;

/// What lies there, of this cluster.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The newest first, each with its objects, the mark before the file.
    kept: Vec<(Slot, Vec<String>)>,
    /// Files without a mark, marks without a file.
    loose: Vec<(Slot, String)>,
}

impl BackupStore {
    /// Looks what is there.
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
                // A bucket lists in order, so that a crowded one costs no more.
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
                // Nobody else can set this mark, so it is this one's; else the mark says whose.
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

    /// Takes away what is too much and what is half done; says how much of each.
    pub async fn tidy(&self, seen: &Inventory, keep: usize, oldest: Slot) -> Result<usize, BackupStoreError> {
        let names = seen.surplus(keep, oldest);
        let mut gone = 0;
        for name in names.into_iter().take(GONE_MAX) {
            match self.store.objects().delete(&self.store.path(&name)).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => gone += 1,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(gone)
    }

    /// Gives up uploads that nobody goes on with: their slot, or a later one, is kept.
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
    /// The newest that counts.
    pub fn newest(&self) -> Option<Slot> {
        self.kept.first().map(|(slot, _)| *slot)
    }

    /// Backups that count.
    pub fn kept(&self) -> usize {
        self.kept.len()
    }

    /// What goes, in this order: all but the `keep` newest, all before `oldest`, never the newest of all; and what
    /// was left half done where something newer is whole.
    fn surplus(&self, keep: usize, oldest: Slot) -> Vec<String> {
        let Some(newest) = self.newest() else {
            return Vec::new();
        };
        let mut names = Vec::new();
        // The oldest first; of each the mark first: no mark is left without its file.
        for (nth, (slot, objects)) in self.kept.iter().enumerate().rev() {
            if nth > 0 && (nth >= keep || *slot < oldest) {
                names.extend(objects.iter().cloned());
            }
        }
        let loose = self.loose.iter().filter(|(slot, _)| *slot <= newest);
        names.extend(loose.map(|(_, name)| name.clone()));
        names
    }
}
