//! A per-core cache of the most requested tenants.
//!
//! Each lookup clones the tenant's `Arc`, so cores that serve the same tenant would contend for its reference count.
//! Each core therefore keeps its own copies of frequently requested tenants. The originals are in the shards of the
//! shared cache. Both caches are keyed by claim: a name that identifies a tenant, such as a slug or a domain.
//!
//! ```text
//! writer, holding the shard's lock:  increment the counter of the claim's stripe ─► change the entry
//! reader:  read the stripe's counter ─► if it is unchanged since the copy was made, use the copy; else read the shard
//! ```

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

use super::Entry;
use crate::per_core::PerCore;

/// The number of slots per core. If every slot holds a copy, the slots take half a megabyte per core.
const SLOTS: usize = 2_048;
/// Claims are divided by hash into this many stripes, each with a change counter. A change to one claim invalidates
/// the copies of all claims in the same stripe.
const STRIPES: usize = 1_024;
/// Several claims can hash to the same slot, but only one claim owns the slot. A lookup of the owner adds this much
/// credit to the slot, and a lookup of a competing claim subtracts one. The owner loses the slot when the credit runs
/// out.
const CREDIT_A_CALL: u8 = 4;
const CREDIT_MAX: u8 = 64;
/// A claim is not copied until its third lookup. This avoids most copies when traffic is spread evenly over many
/// tenants.
const CREDIT_FOR_A_COPY: u8 = 2 * CREDIT_A_CALL;

pub(super) struct LocalCache {
    /// A core's slots are allocated on its first lookup.
    lanes: PerCore<Mutex<Vec<Slot>>>,
    changes: Box<[AtomicU64]>,
}

#[derive(Clone, Default)]
struct Slot {
    /// The upper 32 bits of the claim's hash. The copy holds the full claim.
    tag: u32,
    credit: u8,
    /// The value that the stripe's counter had when the copy was made, and the copy itself.
    copy: Option<(u64, Entry)>,
}

impl Default for LocalCache {
    fn default() -> LocalCache {
        LocalCache { lanes: PerCore::default(), changes: (0..STRIPES).map(|_| AtomicU64::new(0)).collect() }
    }
}

impl LocalCache {
    /// Invalidates a claim's copies. Call it under the shard's write lock, before changing the entry.
    pub(super) fn changes(&self, hash: u64) {
        self.changes[hash as usize % STRIPES].fetch_add(1, Ordering::Release);
    }

    /// Returns a claim's current entry, from this core's copy if possible and otherwise from `shared`. Never waits for
    /// another reader.
    #[inline]
    pub(super) fn entry(
        &self,
        key: &str,
        hash: u64,
        shared: impl FnOnce() -> Option<Entry>,
    ) -> Option<Entry> {
        let Some(mut slots) = self.lanes.own().try_lock() else {
            return shared();
        };
        if slots.is_empty() {
            slots.resize(SLOTS, Slot::default());
        }
        let slot = &mut slots[hash as usize % SLOTS];
        if !slot.is_won_by((hash >> 32) as u32) {
            drop(slots);
            return shared();
        }
        let count = self.changes[hash as usize % STRIPES].load(Ordering::Acquire);
        let is_true = |(made_at, copy): &(u64, Entry)| *made_at == count && copy.is_of(key);
        if !slot.copy.as_ref().is_some_and(is_true) {
            slot.copy = shared().map(|Entry { known, stamp }| {
                let known = Arc::new((*known).clone());
                (count, Entry { known, stamp })
            });
        }
        slot.copy.as_ref().map(|(_, copy)| copy.clone())
    }
}

impl Slot {
    /// Counts a lookup, and returns whether the claim is requested often enough to be copied.
    #[inline]
    fn is_won_by(&mut self, tag: u32) -> bool {
        if self.tag == tag {
            self.credit = (self.credit + CREDIT_A_CALL).min(CREDIT_MAX);
            return self.credit >= CREDIT_FOR_A_COPY || self.copy.is_some();
        }
        match self.credit.checked_sub(1) {
            Some(left) => self.credit = left,
            None => (self.tag, self.credit, self.copy) = (tag, 1, None),
        }
        false
    }
}
