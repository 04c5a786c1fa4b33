//! The in-memory cache of resolutions, keyed by claim: a slug, domain or other name that identifies a tenant.
//!
//! Entries come from responses to single requests, and from the watch. The watch is a stream from the registry that
//! first lists all tenants and then delivers each change.
//!
//! ```text
//! watch ─► listed, changed, confirm ──┐
//! responses ─► learn, cache_not_found ┴─► sharded maps by claim ─► per-core copies ─► look_up
//! ```
//! Writers are serialized. A reader waits for a writer only if both use the same shard. A lookup touches two memory
//! locations: the claim's slot in a hash table, and the tenant's resolution with its strings. The table does not copy
//! its keys, but stores offsets into those strings.
//!
//! An outdated entry is safe. If it points to a PostgreSQL server that has been fenced, that server itself refuses the
//! connection.

mod clock;
mod expiry;
mod intern;
mod local;
pub(crate) mod responses;
mod shard;
mod tenants;
#[cfg(test)]
mod tests;

use std::{
    collections::{HashMap, HashSet},
    hash::BuildHasher,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Instant,
};

use hashbrown::{DefaultHashBuilder, hash_table};
use parking_lot::{Mutex, RwLock};
use reeve_types::TenantId;

use self::clock::Clock;
use self::expiry::{CacheTime, Stamp};
pub use self::expiry::{GRACE, LEASE, Lookup};
use self::intern::GroupInterner;
use self::local::LocalCache;
use self::shard::{SHARDS, Shard, part_of};
use self::tenants::TenantIndex;
use crate::{Error, Resolution, Selector, v1};

/// The maximum number of "not found" entries. Without a limit, an attacker could fill memory by sending many different
/// Host headers.
const NOBODIES_MAX: usize = 10_000;
/// The value of `confirmed` before the watch's first confirmation.
const UNHEARD: i64 = i64::MIN;

/// Resolutions by claim, safe to read from any task.
pub struct Cache {
    shards: Box<[Shard]>,
    near: LocalCache,
    not_found: RwLock<HashMap<Box<str>, Stamp>>,
    /// A fast hasher for the shards, whose keys are only claims that the registry has accepted. The keys of `not_found`
    /// come from untrusted requests, so that map uses the standard library's collision-resistant hasher instead.
    hasher: DefaultHashBuilder,
    clock: Clock,
    /// The watch has delivered every change that happened up to this time. Writers advance the value after they update
    /// the maps, and readers load it before they read the maps.
    confirmed: AtomicI64,
    writing: Mutex<WriterState>,
}

/// The cache entry for one of a tenant's claims.
#[derive(Clone)]
struct Entry {
    known: Arc<Resolution>,
    stamp: Stamp,
}

/// The result of inserting a response.
#[derive(Debug, PartialEq)]
pub enum InsertOutcome {
    Taken,
    /// The response was not stored, because the cache has newer data. The value is the cached entry for the requested
    /// claim: a tenant (`Some(Some(_))`), "not found" (`Some(None)`), or no entry (`None`).
    Outdated(Option<Option<Arc<Resolution>>>),
}

/// The state that only writers use. Its lock serializes all changes.
#[derive(Default)]
struct WriterState {
    tenants: TenantIndex,
    groups: GroupInterner,
    /// The revision that the watch has reached. Zero until the watch has finished listing all tenants.
    watched: u64,
    /// Tenants seen in a listing that is under way.
    listing: Option<HashSet<TenantId>>,
}

impl Default for Cache {
    fn default() -> Cache {
        Cache {
            shards: (0..SHARDS).map(|_| Shard::default()).collect(),
            near: LocalCache::default(),
            not_found: RwLock::default(),
            hasher: DefaultHashBuilder::default(),
            clock: Clock::begin(),
            confirmed: AtomicI64::new(UNHEARD),
            writing: Mutex::default(),
        }
    }
}

impl Cache {
    /// Looks up a claim at the time `now`.
    pub fn look_up(&self, selector: &Selector, now: Instant) -> Lookup {
        self.look_up_at(selector, self.clock.at(now))
    }

    /// Looks up a claim at the current time. Tries the cheap coarse clock first, and reads the exact time only if the
    /// entry is missing or seems to have expired.
    #[inline]
    pub fn look_up_now(&self, selector: &Selector) -> Lookup {
        match self.look_up_at(selector, self.clock.soon()) {
            Lookup::Ask { .. } => self.look_up(selector, Instant::now()),
            settled => settled,
        }
    }

    #[inline]
    fn look_up_at(&self, selector: &Selector, now: CacheTime) -> Lookup {
        // Load the confirmation time before the entry. In the opposite order, the watch could remove the entry and
        // advance the time between the two loads, and the removed entry would look fresh.
        let confirmed = self.vouched();
        let (key, hash) = (selector.key(), self.hash(selector.key()));
        if let Some(Entry { known, stamp }) = self.near.entry(key, hash, || self.shared(key, hash)) {
            return stamp.classify(Some(known), confirmed, now);
        }
        match self.not_found.read().get(key) {
            Some(stamp) => stamp.classify(None, confirmed, now),
            None => Lookup::Ask { fallback: None },
        }
    }

    /// Parses a resolution and interns its group's endpoints.
    pub fn read(&self, wire: v1::Resolution) -> Result<Arc<Resolution>, Error> {
        let mut resolution = Resolution::try_from(wire)?;
        resolution.home = self.writing.lock().groups.share(resolution.home);
        Ok(Arc::new(resolution))
    }

    /// Caches a response that was current at `revision` and `as_of`, unless the cache has newer data.
    pub fn learn(
        &self,
        selector: &Selector,
        resolution: Arc<Resolution>,
        revision: u64,
        as_of: Instant,
    ) -> InsertOutcome {
        let mut writing = self.writing.lock();
        let stamp = Stamp::new(revision, self.clock.at(as_of), writing.guards(revision));
        let resolution = named(resolution, selector);
        if self.put(&mut writing, resolution, stamp) {
            return InsertOutcome::Taken;
        }
        let known = self.entry(selector.key()).map(|held| Some(held.known));
        let nobody = || self.nobody(selector.key()).filter(|stamp| !stamp.is_refusal());
        InsertOutcome::Outdated(known.or_else(|| nobody().map(|_| None)))
    }

    /// Caches a "not found" response that was current at `revision`. Pass zero if the response had no revision.
    pub fn cache_not_found(&self, selector: &Selector, revision: u64, as_of: Instant) {
        let mut writing = self.writing.lock();
        let key = selector.key();
        let held = self.entry(key);
        let known = held.as_ref().map(|held| held.stamp).or_else(|| self.nobody(key));
        if known.is_some_and(|stamp| writing.known_at(stamp) > revision) {
            return;
        }
        let stamp = Stamp::new(revision, self.clock.at(as_of), writing.guards(revision));
        self.put_not_found(key, stamp);
        if let Some(Entry { known, .. }) = held {
            self.take_out(key);
            self.leave(&mut writing, &known);
        }
    }

    /// Makes the cache ignore any response for this claim that is older than `revision`. The next lookup still asks a
    /// node.
    pub fn refuse_older(&self, selector: &Selector, revision: u64) {
        let _writing = self.writing.lock();
        self.put_not_found(selector.key(), Stamp::refusal(revision));
    }

    /// Call this when the resolution `former` has turned out to be outdated. Removes the tenant that is cached for the
    /// claim, unless the cached entry is a newer resolution of the same tenant as `former`.
    pub fn forget_former(&self, selector: &Selector, former: &Resolution) {
        let mut writing = self.writing.lock();
        if let Some(Entry { known, stamp }) = self.entry(selector.key())
            && (known.tenant != former.tenant || known.rank() <= former.rank())
        {
            let revision = writing.known_at(stamp);
            self.remove(&mut writing, &known.tenant, revision);
        }
    }

    /// Call this when the registry has refused to resolve a claim at `revision`. Removes the claim's tenant from the
    /// cache. If the cached entry is newer than `revision`, keeps the tenant and returns false.
    pub fn forget(&self, selector: &Selector, revision: u64) -> bool {
        let mut writing = self.writing.lock();
        let Some(held) = self.entry(selector.key()) else {
            return true;
        };
        if writing.known_at(held.stamp) > revision {
            return false;
        }
        self.remove(&mut writing, &held.known.tenant, revision);
        true
    }

    /// Starts a full listing. The watch confirms no entries until the listing is complete.
    pub fn listing_begins(&self) {
        let mut writing = self.writing.lock();
        writing.watched = 0;
        writing.listing = Some(HashSet::new());
    }

    /// Caches one tenant of a listing.
    pub fn listed(&self, resolution: Arc<Resolution>, now: Instant) {
        let mut writing = self.writing.lock();
        if let Some(listing) = &mut writing.listing {
            listing.insert(resolution.tenant.clone());
        }
        // The listing's revision is not known until the listing ends, so use the revision of the tenant's last change.
        let mut revision = resolution.changed.0;
        // Rotating the CA's root certificates does not advance `resolution.changed`. A cached entry with the old
        // roots can therefore have a higher revision than the listed resolution with the new roots, and `put` would
        // keep the old entry. In that case, give the listed resolution the cached entry's revision.
        let held = writing.tenants.get(&resolution.tenant);
        if held.is_some_and(|held| {
            held.changed == resolution.changed && held.server_ca_pem() != resolution.server_ca_pem()
        }) {
            let entries = resolution.strings.names().filter_map(|(_, name)| self.entry(name));
            let own = entries.filter(|entry| entry.known.tenant == resolution.tenant);
            revision = own.map(|entry| entry.stamp.revision()).fold(revision, u64::max);
        }
        let stamp = Stamp::new(revision, self.clock.at(now), true);
        self.put(&mut writing, resolution, stamp);
    }

    /// Completes a listing at `revision`. Returns the cached tenants that the listing did not contain. Each of them is
    /// also removed from the cache, unless it was cached at a later revision.
    pub fn listing_ends(&self, revision: u64, now: Instant) -> Vec<TenantId> {
        let mut writing = self.writing.lock();
        let listed = writing.listing.take().unwrap_or_default();
        let missing: Vec<TenantId> =
            writing.tenants.ids().filter(|tenant| !listed.contains(*tenant)).cloned().collect();
        for tenant in &missing {
            self.remove(&mut writing, tenant, revision);
        }
        self.not_found.write().clear();
        writing.watched = revision;
        self.hear(&mut writing, revision, now);
        missing
    }

    /// Applies all changes of one revision.
    pub fn changed(&self, revision: u64, changed: &[Arc<Resolution>], removed: &[TenantId], now: Instant) {
        let mut writing = self.writing.lock();
        let stamp = Stamp::new(revision, self.clock.at(now), true);
        for resolution in changed {
            self.put(&mut writing, resolution.clone(), stamp);
        }
        for tenant in removed {
            self.remove(&mut writing, tenant, revision);
        }
        writing.watched = writing.watched.max(revision);
    }

    /// Records that the watch has delivered every change up to the time `as_of`. This renews the leases of the entries
    /// that the watch keeps up to date (see `WriterState::guards`).
    pub fn confirm(&self, revision: u64, as_of: Instant) {
        self.hear(&mut self.writing.lock(), revision, as_of);
    }

    /// The revision after which a watch may resume. Zero means that the watch must list all tenants again.
    pub fn watched(&self) -> u64 {
        self.writing.lock().watched
    }

    /// Returns the tenants that pass `filter`, and the time of the watch's latest confirmation. Returns `None` until a
    /// listing is complete.
    pub fn watched_tenants(
        &self,
        filter: impl Fn(&Resolution) -> bool,
    ) -> Option<(Vec<Arc<Resolution>>, Instant)> {
        let writing = self.writing.lock();
        let confirmed = self.confirmed_at().filter(|_| writing.watched > 0)?;
        let tenants = writing.tenants.all().filter(|one| filter(one));
        Some((tenants.cloned().collect(), confirmed))
    }

    /// The number of cached claims, including "not found" entries.
    #[cfg(feature = "metrics")]
    pub fn len(&self) -> usize {
        let claims: usize = self.shards.iter().map(|shard| shard.read().len()).sum();
        claims + self.not_found.read().len()
    }

    /// The last time at which the watch confirmed that it was up to date.
    pub fn confirmed_at(&self) -> Option<Instant> {
        let nanos = u64::try_from(self.vouched()?.0).unwrap_or_default();
        self.clock.began.checked_add(std::time::Duration::from_nanos(nanos))
    }

    fn hear(&self, writing: &mut WriterState, revision: u64, as_of: Instant) {
        if writing.watched > 0 {
            writing.watched = writing.watched.max(revision);
            self.confirmed.fetch_max(self.clock.at(as_of).0, Ordering::Release);
        }
    }

    fn vouched(&self) -> Option<CacheTime> {
        match self.confirmed.load(Ordering::Acquire) {
            UNHEARD => None,
            confirmed => Some(CacheTime(confirmed)),
        }
    }

    /// Stores a resolution. Returns false if any of its claims has a newer entry.
    fn put(&self, writing: &mut WriterState, resolution: Arc<Resolution>, stamp: Stamp) -> bool {
        if self.is_overtaken(writing, &resolution, stamp.revision()) {
            return false;
        }
        let before = writing.tenants.replace(resolution.clone());
        for (at, name) in resolution.strings.names() {
            let (known, stamp) = (resolution.clone(), stamp.at(at));
            let former = self.put_in(name, Entry { known, stamp });
            if !self.not_found.read().is_empty() {
                self.not_found.write().remove(name);
            }
            if let Some(Entry { known: other, .. }) = former
                && other.tenant != resolution.tenant
            {
                self.leave(writing, &other);
            }
        }
        if let Some(before) = before {
            let names = before.strings.names().map(|(_, name)| name);
            let gone = names.filter(|name| !resolution.strings.has_name(name));
            for name in gone.filter(|name| self.leads(name, &resolution.tenant)) {
                self.take_out(name);
            }
        }
        true
    }

    /// Whether any of the resolution's claims already has a newer entry.
    fn is_overtaken(&self, writing: &WriterState, new: &Resolution, revision: u64) -> bool {
        new.strings.names().any(|(_, name)| match self.entry(name) {
            Some(Entry { known, stamp }) if known.tenant == new.tenant => {
                known.changed > new.changed || known.changed == new.changed && stamp.revision() > revision
            }
            Some(held) => writing.known_at(held.stamp) > revision,
            None => self.nobody(name).is_some_and(|stamp| writing.known_at(stamp) > revision),
        })
    }

    fn remove(&self, writing: &mut WriterState, tenant: &TenantId, revision: u64) {
        let Some(known) = writing.tenants.get(tenant).cloned() else {
            return;
        };
        for (_, name) in known.strings.names() {
            let held = self.entry(name).filter(|held| held.known.tenant == *tenant);
            if held.is_some_and(|held| held.stamp.revision() <= revision) {
                self.take_out(name);
            }
        }
        self.leave(writing, &known);
    }

    /// Removes a tenant from the index if no claim resolves to it any more.
    fn leave(&self, writing: &mut WriterState, known: &Resolution) {
        if let Some(known) = writing.tenants.get(&known.tenant)
            && !known.strings.names().any(|(_, name)| self.leads(name, &known.tenant))
        {
            let tenant = known.tenant.clone();
            writing.tenants.remove(&tenant);
        }
    }

    fn leads(&self, name: &str, tenant: &TenantId) -> bool {
        self.entry(name).is_some_and(|held| held.known.tenant == *tenant)
    }

    fn entry(&self, key: &str) -> Option<Entry> {
        self.shared(key, self.hash(key))
    }

    #[inline]
    fn shared(&self, key: &str, hash: u64) -> Option<Entry> {
        let shard = self.shard(hash).read();
        let entry = shard.find(hash, |held| held.is_of(key))?;
        // Prefetch the tenant's memory with a plain load, which the CPU can overlap with loading the key. Otherwise the
        // clone's atomic increment would be the first access, and would stall on the cache miss.
        std::hint::black_box(entry.known.state);
        Some(entry.clone())
    }

    fn put_not_found(&self, key: &str, stamp: Stamp) {
        let mut not_found = self.not_found.write();
        if not_found.len() >= NOBODIES_MAX {
            not_found.clear();
        }
        not_found.insert(key.into(), stamp);
    }

    fn nobody(&self, key: &str) -> Option<Stamp> {
        self.not_found.read().get(key).copied()
    }

    /// Inserts an entry and returns the one that it replaces.
    fn put_in(&self, key: &str, entry: Entry) -> Option<Entry> {
        self.change(key, |slot| match slot {
            hash_table::Entry::Occupied(mut slot) => Some(std::mem::replace(slot.get_mut(), entry)),
            hash_table::Entry::Vacant(slot) => {
                slot.insert(entry);
                None
            }
        })
    }

    fn take_out(&self, key: &str) {
        self.change(key, |slot| {
            if let hash_table::Entry::Occupied(slot) = slot {
                slot.remove();
            }
        });
    }

    fn change<T>(&self, key: &str, change: impl FnOnce(hash_table::Entry<'_, Entry>) -> T) -> T {
        let hash = self.hash(key);
        let mut shard = self.shard(hash).write();
        self.near.changes(hash);
        change(shard.entry(hash, |held| held.is_of(key), |held| self.hash(held.key())))
    }

    fn shard(&self, hash: u64) -> &Shard {
        &self.shards[part_of(hash)]
    }

    fn hash(&self, key: &str) -> u64 {
        self.hasher.hash_one(key)
    }
}

impl Entry {
    fn key(&self) -> &str {
        self.known.strings.name(self.stamp.name_at())
    }

    fn is_of(&self, key: &str) -> bool {
        self.known.strings.is_name(self.stamp.name_at(), key)
    }
}

impl WriterState {
    /// Whether an entry cached at `revision` is guarded, meaning that the watch will deliver every later change to it.
    /// This is true if the watch is running and has not yet passed `revision`.
    fn guards(&self, revision: u64) -> bool {
        self.watched > 0 && revision >= self.watched
    }

    fn known_at(&self, stamp: Stamp) -> u64 {
        match stamp.is_guarded() {
            true => stamp.revision().max(self.watched),
            false => stamp.revision(),
        }
    }
}

/// Adds the requested claim to the resolution if the claim is missing. A node's response does not always list all of a
/// tenant's claims.
fn named(resolution: Arc<Resolution>, selector: &Selector) -> Arc<Resolution> {
    if resolution.strings.has_name(selector.key()) {
        return resolution;
    }
    let mut resolution = Arc::unwrap_or_clone(resolution);
    resolution.strings = resolution.strings.with(selector);
    Arc::new(resolution)
}
