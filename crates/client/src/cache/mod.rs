//! The in-memory cache of resolutions, keyed by claim.
//!
//! ```text
//! watch  ─► listed, changed, heard ─┐
//! answers ─► learn, learn_nobody ───┴─► maps by claim ─► a core's copies of the busiest ─► look_up
//! ```
//! Writers take turns. A reader meets one only in the same of many shards, and touches two places in memory: the slot of
//! the claim, and the tenant with its names. No text is held twice.
//!
//! Correctness never rests on it: a fenced PostgreSQL refuses by itself.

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

/// Claims of nobody are remembered up to this many: a Host header costs an attacker nothing.
const NOBODIES_MAX: usize = 10_000;
/// Of a watch that never vouched for anything.
const UNHEARD: i64 = i64::MIN;

/// Answers by claim, safe to read from any task.
pub struct Cache {
    shards: Box<[Shard]>,
    near: LocalCache,
    nobodies: RwLock<HashMap<Box<str>, Stamp>>,
    /// Quick, and enough for names that the registry has let in; those of nobody, which anybody makes up, have the standard
    /// library's own.
    hasher: DefaultHashBuilder,
    clock: Clock,
    /// Up to when the watch vouches. It moves after what was heard is in the maps, and is read before them.
    confirmed: AtomicI64,
    writing: Mutex<WriterState>,
}

/// A claim of a tenant's.
#[derive(Clone)]
struct Entry {
    known: Arc<Resolution>,
    stamp: Stamp,
}

/// What became of an answer.
#[derive(Debug, PartialEq)]
pub enum InsertOutcome {
    Taken,
    /// Something newer is known; under the claim that was asked for a tenant, nobody, or nothing at all.
    Overtaken(Option<Option<Arc<Resolution>>>),
}

/// What only writers need; holding it orders all changes.
#[derive(Default)]
struct WriterState {
    tenants: TenantIndex,
    homes: GroupInterner,
    /// Where the watch stands. Zero: it never finished a listing.
    watched: u64,
    /// Tenants seen in a listing that is under way.
    listing: Option<HashSet<TenantId>>,
}

impl Default for Cache {
    fn default() -> Cache {
        Cache {
            shards: (0..SHARDS).map(|_| Shard::default()).collect(),
            near: LocalCache::default(),
            nobodies: RwLock::default(),
            hasher: DefaultHashBuilder::default(),
            clock: Clock::begin(),
            confirmed: AtomicI64::new(UNHEARD),
            writing: Mutex::default(),
        }
    }
}

impl Cache {
    /// What is remembered under a claim.
    pub fn look_up(&self, selector: &Selector, now: Instant) -> Lookup {
        self.look_up_at(selector, self.clock.at(now))
    }

    /// The same now. The exact time is read only where it may matter: near the end of a lease, and behind it.
    #[inline]
    pub fn look_up_now(&self, selector: &Selector) -> Lookup {
        match self.look_up_at(selector, self.clock.soon()) {
            Lookup::Ask { .. } => self.look_up(selector, Instant::now()),
            settled => settled,
        }
    }

    #[inline]
    fn look_up_at(&self, selector: &Selector, now: CacheTime) -> Lookup {
        // Before the entry: it vouches for what was there when it was said, and not for what has gone since.
        let confirmed = self.vouched();
        let (key, hash) = (selector.key(), self.hash(selector.key()));
        if let Some(Entry { known, stamp }) = self.near.entry(key, hash, || self.shared(key, hash)) {
            return stamp.classify(Some(known), confirmed, now);
        }
        match self.nobodies.read().get(key) {
            Some(stamp) => stamp.classify(None, confirmed, now),
            None => Lookup::Ask { fallback: None },
        }
    }

    /// Reads an answer, so that it shares what it has in common with others.
    pub fn read(&self, wire: v1::Resolution) -> Result<Arc<Resolution>, Error> {
        let mut resolution = Resolution::try_from(wire)?;
        resolution.home = self.writing.lock().homes.share(resolution.home);
        Ok(Arc::new(resolution))
    }

    /// Takes an answer to a call, true at `revision` and `as_of`; an older one than what is held changes nothing.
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
        InsertOutcome::Overtaken(known.or_else(|| nobody().map(|_| None)))
    }

    /// Takes "nobody", true at `revision`; zero when the answer did not say.
    pub fn learn_nobody(&self, selector: &Selector, revision: u64, as_of: Instant) {
        let mut writing = self.writing.lock();
        let key = selector.key();
        let held = self.entry(key);
        let known = held.as_ref().map(|held| held.stamp).or_else(|| self.nobody(key));
        if known.is_some_and(|stamp| writing.known_at(stamp) > revision) {
            return;
        }
        let stamp = Stamp::new(revision, self.clock.at(as_of), writing.guards(revision));
        self.put_nobody(key, stamp);
        if let Some(Entry { known, .. }) = held {
            self.take_out(key);
            self.leave(&mut writing, &known);
        }
    }

    /// No tenant older than `revision` counts under this claim any more. Of now that says nothing.
    pub fn refuse_older(&self, selector: &Selector, revision: u64) {
        let _writing = self.writing.lock();
        self.put_nobody(selector.key(), Stamp::refusal(revision));
    }

    /// Drops the tenant behind a claim, unless something newer is known of it than this.
    pub fn forget_former(&self, selector: &Selector, former: &Resolution) {
        let mut writing = self.writing.lock();
        if let Some(Entry { known, stamp }) = self.entry(selector.key())
            && (known.tenant != former.tenant || known.rank() <= former.rank())
        {
            let revision = writing.known_at(stamp);
            self.remove(&mut writing, &known.tenant, revision);
        }
    }

    /// Drops the tenant behind a claim, which must not be served as of `revision`; whether it was dropped: not when
    /// something newer is known of it.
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

    /// The watch sends everything from the start. Until that is whole it vouches for no later moment than it has.
    pub fn listing_begins(&self) {
        let mut writing = self.writing.lock();
        writing.watched = 0;
        writing.listing = Some(HashSet::new());
    }

    /// One tenant of a listing.
    pub fn listed(&self, resolution: Arc<Resolution>, now: Instant) {
        let mut writing = self.writing.lock();
        if let Some(listing) = &mut writing.listing {
            listing.insert(resolution.tenant.clone());
        }
        // The listing's own revision comes last; until then this is known from its last change on.
        let mut revision = resolution.changed.0;
        // New roots do not count as a change of the tenant, and must replace what a call has returned since.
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

    /// The listing is whole as of `revision`; who was not in it is gone, unless learnt later than that.
    pub fn listing_ends(&self, revision: u64, now: Instant) -> Vec<TenantId> {
        let mut writing = self.writing.lock();
        let listed = writing.listing.take().unwrap_or_default();
        let missing: Vec<TenantId> =
            writing.tenants.ids().filter(|tenant| !listed.contains(*tenant)).cloned().collect();
        for tenant in &missing {
            self.remove(&mut writing, tenant, revision);
        }
        self.nobodies.write().clear();
        writing.watched = revision;
        self.hear(&mut writing, revision, now);
        missing
    }

    /// All changes of one revision.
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

    /// The watch vouches for everything that it guards, up to this moment.
    pub fn confirm(&self, revision: u64, as_of: Instant) {
        self.hear(&mut self.writing.lock(), revision, as_of);
    }

    /// Where a watch may resume; zero to list again.
    pub fn watched(&self) -> u64 {
        self.writing.lock().watched
    }

    /// The tenants that pass a filter, and up to when the watch has confirmed them. `None` until a listing is complete.
    pub fn watched_tenants(
        &self,
        filter: impl Fn(&Resolution) -> bool,
    ) -> Option<(Vec<Arc<Resolution>>, Instant)> {
        let writing = self.writing.lock();
        let confirmed = self.confirmed_at().filter(|_| writing.watched > 0)?;
        let tenants = writing.tenants.all().filter(|one| filter(one));
        Some((tenants.cloned().collect(), confirmed))
    }

    /// How many claims are remembered, those of nobody among them.
    #[cfg(feature = "metrics")]
    pub fn len(&self) -> usize {
        let claims: usize = self.shards.iter().map(|shard| shard.read().len()).sum();
        claims + self.nobodies.read().len()
    }

    /// Up to when the watch vouches for what it guards.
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

    /// Whether it was taken: not when something newer is known of any of its claims.
    fn put(&self, writing: &mut WriterState, resolution: Arc<Resolution>, stamp: Stamp) -> bool {
        if self.is_overtaken(writing, &resolution, stamp.revision()) {
            return false;
        }
        let before = writing.tenants.replace(resolution.clone());
        for (at, name) in resolution.strings.names() {
            let (known, stamp) = (resolution.clone(), stamp.at(at));
            let former = self.put_in(name, Entry { known, stamp });
            if !self.nobodies.read().is_empty() {
                self.nobodies.write().remove(name);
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

    /// Whether any of the claims already leads to something newer.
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

    /// Forgets a tenant that no claim leads to any more.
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
        // Looked at before it is cloned, it is waited for together with its name: a clone lets no other memory come in.
        std::hint::black_box(entry.known.state);
        Some(entry.clone())
    }

    fn put_nobody(&self, key: &str, stamp: Stamp) {
        let mut nobodies = self.nobodies.write();
        if nobodies.len() >= NOBODIES_MAX {
            nobodies.clear();
        }
        nobodies.insert(key.into(), stamp);
    }

    fn nobody(&self, key: &str) -> Option<Stamp> {
        self.nobodies.read().get(key).copied()
    }

    /// What the key led to before.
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
    /// Whether changes after `revision` are all still to come by watch.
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

/// With the claim that led to it among its names: a node may know more of them than it tells.
fn named(resolution: Arc<Resolution>, selector: &Selector) -> Arc<Resolution> {
    if resolution.strings.has_name(selector.key()) {
        return resolution;
    }
    let mut resolution = Arc::unwrap_or_clone(resolution);
    resolution.strings = resolution.strings.with(selector);
    Arc::new(resolution)
}
