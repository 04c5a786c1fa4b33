//! A per-core cache of the most requested tenants.
//!
//! To hand a tenant out counts its holders up, so cores that serve the same one take its memory from each other. Copies
//! are counted where they are used, and lie close together.
//!
//! ```text
//! writer, holding the shard:  count the claim's stripe up ─► change the entry
//! reader:  read the stripe's count ─► a copy made at that count is the entry; else ask the shard
//! ```

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

use super::Entry;
use crate::per_core::PerCore;

/// For each core: half a megabyte when all hold a copy.
const SLOTS: usize = 2_048;
/// A change takes the copies of one claim in so many along.
const STRIPES: usize = 1_024;
/// A slot is of whoever is asked for more often than a quarter of the others that would have it.
const CREDIT_A_CALL: u8 = 4;
const CREDIT_MAX: u8 = 64;
/// From the third call on: where nobody is busier than the others, little is copied.
const CREDIT_FOR_A_COPY: u8 = 2 * CREDIT_A_CALL;

pub(super) struct LocalCache {
    /// No slots of a core that never asked.
    lanes: PerCore<Mutex<Vec<Slot>>>,
    changes: Box<[AtomicU64]>,
}

#[derive(Clone, Default)]
struct Slot {
    /// Of the claim's hash; the copy has the claim itself.
    tag: u32,
    credit: u8,
    /// With its stripe's count of then.
    copy: Option<(u64, Entry)>,
}

impl Default for LocalCache {
    fn default() -> LocalCache {
        LocalCache { lanes: PerCore::default(), changes: (0..STRIPES).map(|_| AtomicU64::new(0)).collect() }
    }
}

impl LocalCache {
    /// To be said before a claim's entry is changed, and while no reader can see it.
    pub(super) fn changes(&self, hash: u64) {
        self.changes[hash as usize % STRIPES].fetch_add(1, Ordering::Release);
    }

    /// A claim's entry as it is now: a copy, or what `shared` finds. It waits for no other reader.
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
    /// Counts a call, and says whether its claim is worth a copy.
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
