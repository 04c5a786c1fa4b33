//! The cache of open pools. It does no I/O and only decides which pools to close.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use super::{PoolKey, PoolTarget};

/// Whoever was lent a pool has a session of it by then, or has none to wait for: until then a pool that looks idle is
/// not.
pub(super) const LENT: Duration = Duration::from_millis(20);

/// What makes room for others.
pub(super) trait Evictable: Clone {
    /// Whether no session is in use.
    fn is_idle(&self) -> bool;
}

/// Open pools by place; of those that are idle, the one lent longest ago is the first to go.
pub(super) struct PoolCache<P> {
    pools: HashMap<PoolTarget, Slot<P>>,
    /// Of former credentials: lent to nobody any more, and open for who has them unless their room is needed.
    draining: Vec<Slot<P>>,
    /// The tenants that are switching, with the placement that they had when the hold began.
    held: HashMap<String, u64>,
    pools_max: usize,
}

/// Which pools may go.
#[derive(Clone, Copy)]
pub(super) enum EvictionFilter {
    /// Those that nobody needs then.
    IdleAt(Instant),
    /// Whoever has just got them; not one that is leaving, for what is still in use there will be for long.
    Any,
}

struct Slot<P> {
    key: PoolKey,
    pool: P,
    lent_at: Instant,
}

/// What was taken off the shelf, to be closed.
#[derive(Debug, PartialEq)]
pub(super) struct EvictedPool<P> {
    pub(super) key: PoolKey,
    pub(super) pool: P,
}

/// What the shelf makes of a wish.
#[derive(Debug, PartialEq)]
pub(super) enum PoolLookup<P> {
    Open(P),
    /// Nothing of that key; open it and `put` it.
    Missing,
    /// The wish is for a place that has been left.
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

    /// Shelves a pool. What comes back must be closed: its predecessor, and what no longer fits.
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

    /// Keeps a pool that is lent no more, until it is taken by its key or its room is needed. It counts as in somebody's
    /// hand until `lent_at`.
    pub(super) fn leave(&mut self, EvictedPool { key, pool }: EvictedPool<P>, lent_at: Instant) {
        self.draining.push(Slot { key, pool, lent_at });
    }

    /// Whether the pool that [`PoolCache::evict`] would take is leaving, and when it was lent: the least goes first.
    pub(super) fn eviction_order(&self, which: EvictionFilter) -> Option<(bool, Instant)> {
        self.next(which).map(|(is_draining, slot)| (is_draining, slot.lent_at))
    }

    /// Takes off the pool that was lent longest ago, to make room in the budget; one that is leaving only if no other may go.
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

    /// Takes off the pool of this very key.
    pub(super) fn take(&mut self, key: &PoolKey) -> Option<EvictedPool<P>> {
        if let Some(at) = self.draining.iter().position(|slot| slot.key == *key) {
            return Some(self.draining.swap_remove(at).into());
        }
        let is_there = self.pools.get(&key.target).is_some_and(|slot| slot.key == *key);
        let slot = is_there.then(|| self.pools.remove(&key.target))?;
        slot.map(EvictedPool::from)
    }

    /// Takes off every pool that is still lent and whose key matches.
    pub(super) fn take_if(&mut self, matches: impl Fn(&PoolKey) -> bool) -> Vec<EvictedPool<P>> {
        let taken = self.pools.extract_if(|_, slot| matches(&slot.key));
        taken.map(|(_, slot)| slot.into()).collect()
    }

    /// Takes off every pool of a tenant that is older than this rank, but for those that are leaving its place already.
    pub(super) fn take_older(&mut self, tenant: &str, rank: &super::Rank) -> Vec<EvictedPool<P>> {
        let old = |slot: &Slot<P>| slot.key.target.tenant == tenant && slot.key.rank < *rank;
        let elsewhere = |slot: &mut Slot<P>| old(slot) && !super::precedes(&slot.key, *rank);
        let lent = self.pools.extract_if(|_, slot| old(slot)).map(|(_, slot)| slot);
        let draining = self.draining.extract_if(.., elsewhere);
        lent.chain(draining).map(EvictedPool::from).collect()
    }

    /// The placement that a tenant had when its hold began. `None` if it is not held.
    pub(super) fn held_at(&self, tenant: &str) -> Option<u64> {
        self.held.get(tenant).copied()
    }

    /// Lends no pool of the tenant until `release`. Returns its pools.
    pub(super) fn hold(&mut self, tenant: &str, placement: u64) -> Vec<P> {
        self.held.entry(tenant.to_owned()).or_insert(placement);
        self.of_tenant(tenant)
    }

    /// Returns the tenant's pools, if it was held.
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

    /// Idle, unless its name says otherwise.
    impl Evictable for &'static str {
        fn is_idle(&self) -> bool {
            !self.starts_with("busy")
        }
    }

    fn pools(retired: impl IntoIterator<Item = EvictedPool<&'static str>>) -> Vec<&'static str> {
        retired.into_iter().map(|one| one.pool).collect()
    }

    #[test]
    fn the_same_wish_finds_the_same_pool() {
        let (mut pool_cache, now) = (PoolCache::new(4), Instant::now());
        assert_eq!(pool_cache.find(&key("a", 1, 1), now), PoolLookup::Missing);
        assert!(pool_cache.put(key("a", 1, 1), "pool", now).is_empty());
        assert_eq!(pool_cache.find(&key("a", 1, 1), now), PoolLookup::Open("pool"));
    }

    #[test]
    fn placement_counts_before_epoch() {
        let (mut pool_cache, now) = (PoolCache::new(4), Instant::now());
        pool_cache.put(key("a", 2, 1), "new", now);
        assert_eq!(pool_cache.find(&key("a", 1, 9), now), PoolLookup::Superseded);
        assert_eq!(pool_cache.find(&key("a", 2, 2), now), PoolLookup::Missing);
        assert_eq!(pools(pool_cache.put(key("a", 2, 2), "newer", now)), ["new"]);
        assert_eq!(pool_cache.find(&key("a", 2, 1), now), PoolLookup::Superseded);
    }

    #[test]
    fn what_was_lent_longest_ago_goes_first() {
        let (mut pool_cache, now) = (PoolCache::new(2), Instant::now());
        let at = |n| now + n * LENT;
        pool_cache.put(key("a", 1, 1), "a", at(0));
        pool_cache.put(key("b", 1, 1), "b", at(1));
        pool_cache.find(&key("a", 1, 1), at(2));
        assert_eq!(pools(pool_cache.put(key("c", 1, 1), "c", at(3))), ["b"]);
        assert_eq!(pools(pool_cache.evict(EvictionFilter::Any)), ["a"]);
    }

    #[test]
    fn what_is_in_use_or_has_just_been_lent_goes_last() {
        let (mut pool_cache, now) = (PoolCache::new(3), Instant::now());
        let at = |n| now + n * LENT;
        pool_cache.put(key("a", 1, 1), "busy a", at(0));
        pool_cache.put(key("b", 1, 1), "b", at(1));
        pool_cache.put(key("c", 1, 1), "c", at(2));
        assert_eq!(
            pool_cache.evict(EvictionFilter::IdleAt(at(2) - Duration::from_nanos(1))),
            None,
            "b has just been lent"
        );
        let then = at(2) + Duration::from_nanos(1);
        assert_eq!(pools(pool_cache.put(key("d", 1, 1), "d", then)), ["b"]);
        assert_eq!(pool_cache.evict(EvictionFilter::IdleAt(then)), None, "c and d have just been lent");
        assert_eq!(pools(pool_cache.put(key("e", 1, 1), "e", then)), ["busy a"], "when all are needed");
        assert_eq!(pools(pool_cache.evict(EvictionFilter::IdleAt(at(3)))), ["c"]);
    }

    #[test]
    fn what_is_leaving_is_lent_no_more_and_makes_room_last() {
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
        assert_eq!(pool_cache.evict(EvictionFilter::Any), None, "its room would not come soon");
        assert!(pool_cache.take_older("a", &(1, 1, 2)).is_empty(), "it is leaving already");
        assert_eq!(pools(pool_cache.take_older("a", &(1, 2, 2))), ["busy a"]);
    }

    #[test]
    fn a_change_of_place_closes_that_tenants_pools_alone() {
        let (mut pool_cache, now) = (PoolCache::new(4), Instant::now());
        pool_cache.put(key("a", 1, 1), "a", now);
        pool_cache.put(key("b", 1, 1), "b", now);
        assert_eq!(pools(pool_cache.take_older("a", &(1, 2, 1))), ["a"]);
        assert!(pool_cache.take_older("b", &(1, 1, 1)).is_empty());
        assert_eq!(pool_cache.take_all(), ["b"]);
    }
}
