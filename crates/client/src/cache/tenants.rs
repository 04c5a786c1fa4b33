//! Indexes the cached tenants by id.

use std::{hash::BuildHasher, sync::Arc};

use hashbrown::{DefaultHashBuilder, HashTable};
use reeve_types::TenantId;

use super::shard::{SHARDS, part_of};
use crate::Resolution;

/// The index is split into several hash tables of unequal size (see `part_of`), so that they are not all resized at
/// the same time.
#[derive(Default)]
pub(super) struct TenantIndex {
    parts: [HashTable<Arc<Resolution>>; SHARDS],
    hasher: DefaultHashBuilder,
}

impl TenantIndex {
    pub(super) fn get(&self, tenant: &TenantId) -> Option<&Arc<Resolution>> {
        let hash = self.hasher.hash_one(tenant);
        self.parts[part_of(hash)].find(hash, |held| held.tenant == *tenant)
    }

    /// Stores a resolution, and returns the tenant's previous one.
    pub(super) fn replace(&mut self, resolution: Arc<Resolution>) -> Option<Arc<Resolution>> {
        let hash = self.hasher.hash_one(&resolution.tenant);
        let part = &mut self.parts[part_of(hash)];
        if let Some(held) = part.find_mut(hash, |held| held.tenant == resolution.tenant) {
            return Some(std::mem::replace(held, resolution));
        }
        part.insert_unique(hash, resolution, |held| self.hasher.hash_one(&held.tenant));
        None
    }

    pub(super) fn remove(&mut self, tenant: &TenantId) {
        let hash = self.hasher.hash_one(tenant);
        if let Ok(held) = self.parts[part_of(hash)].find_entry(hash, |held| held.tenant == *tenant) {
            held.remove();
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<Resolution>> {
        self.parts.iter().flatten()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &TenantId> {
        self.parts.iter().flatten().map(|held| &held.tenant)
    }
}
