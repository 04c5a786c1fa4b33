//! The cache of open pools. It does no I/O and only decides which pools to close.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use super::{PoolKey, PoolTarget};

/// How long a pool counts as in use after it was handed to a caller. This gives the caller time to acquire a
/// connection.
pub(super) const LENT: Duration = Duration::from_millis(20);

/// A pool that can be evicted.
pub(super) trait Evictable: Clone {
    /// Whether no session is in use.
    fn is_idle(&self) -> bool;
}

/// The open pools, keyed by tenant, database and access mode. The least recently used idle pool is evicted first.
pub(super) struct PoolCache<P> {
    pools: HashMap<PoolTarget, Slot<P>>,
    /// Pools with an old credential. These pools are not given to new callers. They stay open for existing callers,
    /// unless another pool needs their share of the connection budget.
    draining: Vec<Slot<P>>,
    /// The tenants that are held (paused) while they switch to another group. The value is the tenant's placement
    /// number when the hold began.
    held: HashMap<String, u64>,
    pools_max: usize,
}

/// Which pools may be evicted.
#[derive(Clone, Copy)]
pub(super) enum EvictionFilter {
    /// Only pools that are idle at this time.
    IdleAt(Instant),
    /// Any pool, idle or busy, that is not draining. If a draining pool is still busy, its connection is unlikely to
    /// be released soon, so evicting that pool would not help.
    Any,
}

struct Slot<P> {
    key: PoolKey,
    pool: P,
    lent_at: Instant,
}

/// A pool that was removed from the cache and must be closed.
#[derive(Debug, PartialEq)]
pub(super) struct EvictedPool<P> {
    pub(super) key: PoolKey,
    pub(super) pool: P,
}

/// The result of looking up a pool.
#[derive(Debug, PartialEq)]
pub(super) enum PoolLookup<P> {
    Open(P),
    /// No pool has this key; open one and `put` it.
    Missing,
    /// The requested key is outdated: the cached pool has a newer placement, epoch or credential version.
    Superseded,
    /// The tenant is switching to another group.
    Held,
}

impl<P: Evictable> PoolCache<P> {
    pub(super) fn new(pools_max: usize) -> PoolCache<P> {
        PoolCache {
            pools: HashMap::new(),
            draining: Vec::new(),
            held: HashMap::new(),
            pools_max: pools_max.max(1),
        }
    }

    pub(super) fn find(&mut self, key: &PoolKey, now: Instant) -> PoolLookup<P> {
        if self.held.contains_key(&key.target.tenant) {
            return PoolLookup::Held;
        }
        match self.pools.get_mut(&key.target) {
            Some(slot) if slot.key == *key => {
                slot.lent_at = now;
                PoolLookup::Open(slot.pool.clone())
            }
            Some(slot) if slot.key.rank > key.rank => PoolLookup::Superseded,
            _ => PoolLookup::Missing,
        }
    }

    /// Adds a pool. Returns the pools that must be closed: the previous pool for the same target, and any pools that
    /// were evicted to stay within `pools_max`.
    pub(super) fn put(&mut self, key: PoolKey, pool: P, now: Instant) -> Vec<EvictedPool<P>> {
        let slot = Slot { pool, lent_at: now, key: key.clone() };
        let mut out: Vec<EvictedPool<P>> =
            self.pools.insert(key.target, slot).map(EvictedPool::from).into_iter().collect();
        while self.pools.len() > self.pools_max {
            let oldest = |which| oldest_of(self.pools.values(), which);
            let going = oldest(EvictionFilter::IdleAt(now)).or_else(|| oldest(EvictionFilter::Any));
            let going = going.map(|slot| slot.key.clone());
            out.extend(going.and_then(|key| self.take(&key)));
        }
        out
    }

    /// Adds a pool to the draining list, where it stays until it is taken or evicted. The pool counts as in use until
    /// `lent_at`.
    pub(super) fn leave(&mut self, EvictedPool { key, pool }: EvictedPool<P>, lent_at: Instant) {
        self.draining.push(Slot { key, pool, lent_at });
    }

    /// Returns a sort key for the pool that [`PoolCache::evict`] would remove. The key is whether the pool is
    /// draining, followed by when it was last used. The pool with the smallest key is evicted first.
    pub(super) fn eviction_order(&self, which: EvictionFilter) -> Option<(bool, Instant)> {
        self.next(which).map(|(is_draining, slot)| (is_draining, slot.lent_at))
    }

    /// Removes the least recently used pool. A draining pool is removed only if no other pool qualifies.
    pub(super) fn evict(&mut self, which: EvictionFilter) -> Option<EvictedPool<P>> {
        let key = self.next(which)?.1.key.clone();
        self.take(&key)
    }

    fn next(&self, which: EvictionFilter) -> Option<(bool, &Slot<P>)> {
        match (oldest_of(self.pools.values(), which), which) {
            (Some(slot), _) => Some((false, slot)),
            (None, EvictionFilter::IdleAt(_)) => Some((true, oldest_of(self.draining.iter(), which)?)),
            (None, EvictionFilter::Any) => None,
        }
    }

    /// Removes the pool with exactly this key.
    pub(super) fn take(&mut self, key: &PoolKey) -> Option<EvictedPool<P>> {
        if let Some(at) = self.draining.iter().position(|slot| slot.key == *key) {
            return Some(self.draining.swap_remove(at).into());
        }
        let is_there = self.pools.get(&key.target).is_some_and(|slot| slot.key == *key);
        let slot = is_there.then(|| self.pools.remove(&key.target))?;
        slot.map(EvictedPool::from)
    }

    /// Removes every pool whose key matches, except draining ones.
    pub(super) fn take_if(&mut self, matches: impl Fn(&PoolKey) -> bool) -> Vec<EvictedPool<P>> {
        let taken = self.pools.extract_if(|_, slot| matches(&slot.key));
        taken.map(|(_, slot)| slot.into()).collect()
    }

    /// Removes a tenant's pools that are older than `rank`, which is (placement, epoch, credential version). A
    /// draining pool is removed only if its placement or epoch is older.
    pub(super) fn take_older(&mut self, tenant: &str, rank: &super::Rank) -> Vec<EvictedPool<P>> {
        let old = |slot: &Slot<P>| slot.key.target.tenant == tenant && slot.key.rank < *rank;
        let elsewhere = |slot: &mut Slot<P>| old(slot) && !super::precedes(&slot.key, *rank);
        let lent = self.pools.extract_if(|_, slot| old(slot)).map(|(_, slot)| slot);
        let draining = self.draining.extract_if(.., elsewhere);
        lent.chain(draining).map(EvictedPool::from).collect()
    }

    /// The placement that a tenant had when its hold began. `None` if the tenant is not held.
    pub(super) fn held_at(&self, tenant: &str) -> Option<u64> {
        self.held.get(tenant).copied()
    }

    /// Begins a hold and returns the tenant's pools. `find` does not return these pools until `release` is called.
    pub(super) fn hold(&mut self, tenant: &str, placement: u64) -> Vec<P> {
        self.held.entry(tenant.to_owned()).or_insert(placement);
        self.of_tenant(tenant)
    }

    /// Ends the hold and returns the tenant's pools. Returns an empty list if the tenant was not held.
    pub(super) fn release(&mut self, tenant: &str) -> Vec<P> {
        match self.held.remove(tenant) {
            Some(_) => self.of_tenant(tenant),
            None => Vec::new(),
        }
    }

    pub(super) fn of_tenant(&self, tenant: &str) -> Vec<P> {
        let all = self.pools.values().chain(&self.draining);
        let own = all.filter(|slot| slot.key.target.tenant == tenant);
        own.map(|slot| slot.pool.clone()).collect()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &P> {
        self.pools.values().chain(&self.draining).map(|slot| &slot.pool)
    }

    pub(super) fn take_all(&mut self) -> Vec<P> {
        let all = self.pools.drain().map(|(_, slot)| slot);
        all.chain(self.draining.drain(..)).map(|slot| slot.pool).collect()
    }
}

fn oldest_of<'a, P: Evictable>(
    slots: impl Iterator<Item = &'a Slot<P>>,
    which: EvictionFilter,
) -> Option<&'a Slot<P>> {
    let may_go = |slot: &&Slot<P>| match which {
        EvictionFilter::IdleAt(now) => {
            now.saturating_duration_since(slot.lent_at) >= LENT && slot.pool.is_idle()
        }
        EvictionFilter::Any => true,
    };
    slots.filter(may_go).min_by_key(|slot| slot.lent_at)
}

impl<P> From<Slot<P>> for EvictedPool<P> {
    fn from(slot: Slot<P>) -> EvictedPool<P> {
        EvictedPool { key: slot.key, pool: slot.pool }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Access, Host};

    fn key(tenant: &str, placement: u64, epoch: u64) -> PoolKey {
        PoolKey {
            target: PoolTarget { tenant: tenant.into(), database: tenant.into(), access: Access::Write },
            role: format!("{tenant}_a"),
            host: Host { host: "db".into(), port: 5432 },
            rank: (placement, epoch, 1),
        }
    }

    /// A fake pool, which is idle unless its name starts with "busy".
    impl Evictable for &'static str {
        fn is_idle(&self) -> bool {
            !self.starts_with("busy")
        }
    }

    fn pools(retired: impl IntoIterator<Item = EvictedPool<&'static str>>) -> Vec<&'static str> {
        retired.into_iter().map(|one| one.pool).collect()
    }

    #[test]
    fn same_key_finds_the_same_pool() {
        let (mut pool_cache, now) = (PoolCache::new(4), Instant::now());
        assert_eq!(pool_cache.find(&key("a", 1, 1), now), PoolLookup::Missing);
        assert!(pool_cache.put(key("a", 1, 1), "pool", now).is_empty());
        assert_eq!(pool_cache.find(&key("a", 1, 1), now), PoolLookup::Open("pool"));
    }

    #[test]
    fn placement_takes_precedence_over_epoch() {
        let (mut pool_cache, now) = (PoolCache::new(4), Instant::now());
        pool_cache.put(key("a", 2, 1), "new", now);
        assert_eq!(pool_cache.find(&key("a", 1, 9), now), PoolLookup::Superseded);
        assert_eq!(pool_cache.find(&key("a", 2, 2), now), PoolLookup::Missing);
        assert_eq!(pools(pool_cache.put(key("a", 2, 2), "newer", now)), ["new"]);
        assert_eq!(pool_cache.find(&key("a", 2, 1), now), PoolLookup::Superseded);
    }

    #[test]
    fn least_recently_used_pool_is_evicted_first() {
        let (mut pool_cache, now) = (PoolCache::new(2), Instant::now());
        let at = |n| now + n * LENT;
        pool_cache.put(key("a", 1, 1), "a", at(0));
        pool_cache.put(key("b", 1, 1), "b", at(1));
        pool_cache.find(&key("a", 1, 1), at(2));
        assert_eq!(pools(pool_cache.put(key("c", 1, 1), "c", at(3))), ["b"]);
        assert_eq!(pools(pool_cache.evict(EvictionFilter::Any)), ["a"]);
    }

    #[test]
    fn pool_that_is_busy_or_was_just_handed_out_is_evicted_last() {
        let (mut pool_cache, now) = (PoolCache::new(3), Instant::now());
        let at = |n| now + n * LENT;
        pool_cache.put(key("a", 1, 1), "busy a", at(0));
        pool_cache.put(key("b", 1, 1), "b", at(1));
        pool_cache.put(key("c", 1, 1), "c", at(2));
        assert_eq!(
            pool_cache.evict(EvictionFilter::IdleAt(at(2) - Duration::from_nanos(1))),
            None,
            "b was handed out too recently to count as idle"
        );
        let then = at(2) + Duration::from_nanos(1);
        assert_eq!(pools(pool_cache.put(key("d", 1, 1), "d", then)), ["b"]);
        assert_eq!(pool_cache.evict(EvictionFilter::IdleAt(then)), None, "c and d were just handed out");
        assert_eq!(pools(pool_cache.put(key("e", 1, 1), "e", then)), ["busy a"], "no pool is idle");
        assert_eq!(pools(pool_cache.evict(EvictionFilter::IdleAt(at(3)))), ["c"]);
    }

    #[test]
    fn draining_pool_is_not_returned_and_is_evicted_last() {
        let (mut pool_cache, now) = (PoolCache::new(2), Instant::now());
        let at = |n| now + n * LENT;
        pool_cache.put(key("a", 1, 1), "a", at(0));
        pool_cache.put(key("b", 1, 1), "b", at(0));
        let former = pool_cache.take(&key("a", 1, 1)).unwrap();
        pool_cache.leave(former, at(1));
        assert_eq!(pool_cache.find(&key("a", 1, 1), at(2)), PoolLookup::Missing);
        assert!(pool_cache.put(key("c", 1, 1), "c", at(2)).is_empty());
        let going = [(); 3].map(|()| pool_cache.evict(EvictionFilter::IdleAt(at(3))).unwrap());
        assert_eq!(pools(going), ["b", "c", "a"]);

        let busy = EvictedPool { key: key("a", 1, 1), pool: "busy a" };
        pool_cache.leave(busy, at(0));
        assert_eq!(pool_cache.evict(EvictionFilter::Any), None, "a busy draining pool would not close soon");
        assert!(pool_cache.take_older("a", &(1, 1, 2)).is_empty(), "a draining pool must not be taken again");
        assert_eq!(pools(pool_cache.take_older("a", &(1, 2, 2))), ["busy a"]);
    }

    #[test]
    fn take_older_removes_only_the_pools_of_the_given_tenant() {
        let (mut pool_cache, now) = (PoolCache::new(4), Instant::now());
        pool_cache.put(key("a", 1, 1), "a", now);
        pool_cache.put(key("b", 1, 1), "b", now);
        assert_eq!(pools(pool_cache.take_older("a", &(1, 2, 1))), ["a"]);
        assert!(pool_cache.take_older("b", &(1, 1, 1)).is_empty());
        assert_eq!(pool_cache.take_all(), ["b"]);
    }
}
