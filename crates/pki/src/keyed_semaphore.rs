//! A non-blocking semaphore with a total limit and a limit for each key.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;

/// A limit on the number of permits, and the name of the setting that controls it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PermitLimit {
    pub setting: &'static str,
    pub most: usize,
}

/// The limit that a request would have exceeded.
pub type LimitReached = PermitLimit;

/// Counts permits in total and for each key. Clones share the counts.
pub struct KeyedSemaphore<K: Hash + Eq>(Arc<Shared<K>>);

struct Shared<K> {
    all: PermitLimit,
    each: PermitLimit,
    taken: Mutex<PermitCounts<K>>,
}

struct PermitCounts<K> {
    all: usize,
    each: HashMap<K, usize>,
}

impl<K: Hash + Eq> Clone for KeyedSemaphore<K> {
    fn clone(&self) -> KeyedSemaphore<K> {
        KeyedSemaphore(self.0.clone())
    }
}

impl<K: Hash + Eq + Clone> KeyedSemaphore<K> {
    pub fn new(all: PermitLimit, each: PermitLimit) -> KeyedSemaphore<K> {
        let taken = PermitCounts { all: 0, each: HashMap::new() };
        KeyedSemaphore(Arc::new(Shared { all, each, taken: Mutex::new(taken) }))
    }

    /// Takes one permit for a key. It is released on drop.
    pub fn take(&self, holder: K) -> Result<KeyedPermit<K>, LimitReached> {
        let mut seat = self.none(holder);
        seat.resize(1)?;
        Ok(seat)
    }

    /// A permit of size zero, which can be grown with `resize`.
    pub fn none(&self, holder: K) -> KeyedPermit<K> {
        KeyedPermit { semaphore: self.clone(), holder, size: 0 }
    }

    /// The total size of all permits.
    pub fn taken(&self) -> usize {
        self.0.taken.lock().all
    }

    fn change(&self, holder: &K, from: usize, to: usize) -> Result<(), LimitReached> {
        let mut taken = self.0.taken.lock();
        let own = taken.each.get(holder).copied().unwrap_or_default() - from + to;
        let all = taken.all - from + to;
        if to > from && own > self.0.each.most {
            return Err(self.0.each);
        }
        if to > from && all > self.0.all.most {
            return Err(self.0.all);
        }
        taken.all = all;
        if own == 0 {
            taken.each.remove(holder);
        } else if let Some(known) = taken.each.get_mut(holder) {
            *known = own;
        } else {
            taken.each.insert(holder.clone(), own);
        }
        Ok(())
    }
}

/// A permit that counts `size` units towards the limits, until it is dropped.
pub struct KeyedPermit<K: Hash + Eq + Clone> {
    semaphore: KeyedSemaphore<K>,
    holder: K,
    size: usize,
}

impl<K: Hash + Eq + Clone> KeyedPermit<K> {
    /// The key that this permit is counted against.
    pub fn holder(&self) -> &K {
        &self.holder
    }

    /// How many units this permit holds.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Changes the permit's size. If that would exceed a limit, the size stays as it was.
    pub fn resize(&mut self, size: usize) -> Result<(), LimitReached> {
        if size != self.size {
            self.semaphore.change(&self.holder, self.size, size)?;
            self.size = size;
        }
        Ok(())
    }
}

impl<K: Hash + Eq + Clone> Drop for KeyedPermit<K> {
    fn drop(&mut self) {
        // Shrinking never fails.
        let _ = self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_limited_in_total_and_per_key_and_released_on_drop() {
        let bound = |setting, most| PermitLimit { setting, most };
        let semaphore = KeyedSemaphore::new(bound("all", 3), bound("each", 2));
        let first = semaphore.take("a").unwrap();
        let _second = semaphore.take("a").unwrap();
        assert_eq!(semaphore.take("a").err().map(|full| full.setting), Some("each"));
        let _third = semaphore.take("b").unwrap();
        assert_eq!(semaphore.take("c").err().map(|full| full.setting), Some("all"));
        drop(first);
        assert_eq!(semaphore.taken(), 2);
        assert!(semaphore.take("a").is_ok());
        assert_eq!(semaphore.0.taken.lock().each.len(), 2, "a key without permits is removed");
    }

    #[test]
    fn a_permit_can_be_resized_within_its_limits() {
        let bound = |setting, most| PermitLimit { setting, most };
        let semaphore = KeyedSemaphore::new(bound("all", 10), bound("each", 6));
        let (mut a, mut b) = (semaphore.none("a"), semaphore.none("b"));
        assert_eq!(semaphore.0.taken.lock().each.len(), 0, "an empty permit adds no key");
        a.resize(5).unwrap();
        assert_eq!(a.resize(7).err().map(|full| full.setting), Some("each"));
        assert_eq!((a.size(), semaphore.taken()), (5, 5), "a failed resize changes nothing");
        assert_eq!(b.resize(6).err().map(|full| full.setting), Some("all"));
        a.resize(2).unwrap();
        b.resize(6).unwrap();
        drop((a, b));
        assert_eq!((semaphore.taken(), semaphore.0.taken.lock().each.len()), (0, 0));
    }
}
