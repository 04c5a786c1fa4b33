//! Removes records from a store once a signed checkpoint has declared them expired. Checkpoints are never removed.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::audit::store::layout::{self, PartName};
use reeve_storage::store::{Store, StoreError};

use crate::checkpoint::{Checkpoint, FLEET};
use crate::objects;
use crate::write::read_own;

/// Returns whether a shard (the records of one tenant, or of the fleet) is currently under a legal hold. The function
/// is called before each deletion, because a hold may have been placed after the checkpoint was signed.
pub type IsHeld<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// Removes expired records from all `stores`, and returns how many objects it removed. If one store fails, the others
/// are still swept.
pub async fn run(stores: &[Store], newest: &Checkpoint, is_held: IsHeld<'_>) -> Result<u64, StoreError> {
    let expiry = &newest.expiry;
    if expiry.through == 0 {
        return Ok(0);
    }
    let numbers: BTreeSet<u64> = expiry.held.values().copied().chain([expiry.through]).collect();
    let mut last_entries = BTreeMap::new();
    let mut result = Ok(());
    for number in numbers {
        for store in stores {
            let old = read_own(store, number, newest.key).await.unwrap_or_else(|error| {
                result = Err(error);
                None
            });
            let old = old.unwrap_or_default();
            for (member, head) in old.members {
                last_entries.insert((number, member), head.entry);
            }
        }
    }
    let mut sweep = Sweep { newest, is_held, last_entries, removed: 0 };
    for store in stores {
        let swept = match sweep.records(store).await {
            Ok(()) => sweep.segments(store).await,
            failed => failed,
        };
        result = result.and(swept);
    }
    result.map(|()| sweep.removed)
}

struct Sweep<'a> {
    newest: &'a Checkpoint,
    is_held: IsHeld<'a>,
    /// For each checkpoint number and member, the number of the last entry that the checkpoint covers.
    ///
    /// A member (a PostgreSQL server) sends its audit records in batches called segments. A segment is split by tenant
    /// into parts. An entry is the stored object that describes one segment and lists its parts.
    last_entries: BTreeMap<(u64, String), u64>,
    removed: u64,
}

impl Sweep<'_> {
    async fn records(&mut self, store: &Store) -> Result<(), StoreError> {
        for name in objects::list(store, objects::RECORDS).await? {
            if let Some((number, shard)) = objects::parse_records(&name)
                && number <= self.newest.expiry.of(shard)
                && !(self.is_held)(shard)
            {
                self.delete(store, &name).await?;
            }
        }
        Ok(())
    }

    async fn segments(&mut self, store: &Store) -> Result<(), StoreError> {
        let mut parts: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for name in objects::list(store, layout::DAYS).await? {
            if let Some(part) = PartName::parse(&name) {
                parts.entry(part.id).or_default().push(name);
            }
        }
        for name in objects::list(store, layout::MEMBERS).await? {
            let Some((member, entry)) = objects::parse_entry(&name) else {
                continue;
            };
            if !self.covers(self.newest.expiry.through, member.as_str(), entry) {
                continue;
            }
            // Keep an entry that cannot be parsed, because it is evidence that the store was altered.
            let bytes = objects::read(store, &name).await?.unwrap_or_default();
            let Ok(segment) = objects::parse_segment(&bytes) else {
                continue;
            };
            let hash: [u8; 32] = segment.hash.as_slice().try_into().unwrap_or_default();
            let mut is_needed = false;
            for (index, part) in segment.header.parts.iter().enumerate() {
                let id = PartName::id(&member, segment.header.sequence, index, &hash);
                for object in parts.remove(&id).unwrap_or_default() {
                    match self.has_expired(&part.tenant_id, member.as_str(), entry) {
                        true => self.delete(store, &object).await?,
                        false => is_needed = true,
                    }
                }
            }
            // Keep all entries while any tenant is under a legal hold. The entries form a hash chain, which
            // verification follows from that tenant's parts to a signed checkpoint. It is enough to check the shard
            // `FLEET`, because a hold on any tenant also applies to that shard.
            if !is_needed && self.has_expired(FLEET, member.as_str(), entry) {
                self.delete(store, &name).await?;
            }
        }
        Ok(())
    }

    fn has_expired(&self, tenant: &str, member: &str, entry: u64) -> bool {
        let shard = if tenant.is_empty() { FLEET } else { tenant };
        self.covers(self.newest.expiry.of(shard), member, entry) && !(self.is_held)(shard)
    }

    fn covers(&self, number: u64, member: &str, entry: u64) -> bool {
        let last = self.last_entries.get(&(number, member.to_owned()));
        last.is_some_and(|last| entry <= *last)
    }

    async fn delete(&mut self, store: &Store, name: &str) -> Result<(), StoreError> {
        objects::delete(store, name).await?;
        self.removed += 1;
        Ok(())
    }
}
