//! Decides how long a cached resolution stays valid. The caller passes in the time.
//!
//! A claim is a name that identifies a tenant, such as a slug or a domain. The watch is the stream on which the
//! registry sends changes to the client.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use crate::Resolution;

/// How long a cached resolution stays valid without confirmation from the registry.
pub const LEASE: Duration = Duration::from_secs(10);
/// How long an active tenant may be served from the cache while no registry node answers.
pub const GRACE: Duration = Duration::from_secs(15 * 60);
/// How long a "not found" result is cached if the watch is not guaranteed to report the tenant's creation. The time is
/// short because the tenant may be created soon.
pub const UNKNOWN_LEASE: Duration = Duration::from_secs(2);

/// Nanoseconds since the cache was created; negative for earlier times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CacheTime(pub(super) i64);

/// The time and revision at which a cache entry was known to be current.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp {
    /// The latest time at which the entry is known to have been current.
    as_of: CacheTime,
    /// Packs three values into 64 bits: the revision, the offset of the entry's key in `Resolution::strings`, and the
    /// `guarded` flag (see `new`). A stamp must be small, because the cache has one for every claim of every tenant.
    packed: u64,
}

const AT_BITS: u32 = 16;
/// The highest revision that fits in a stamp. At 10,000 changes a second, reaching it takes more than a century.
const REVISION_MAX: u64 = u64::MAX >> (AT_BITS + 1);

/// The result of a cache lookup.
#[derive(Clone, Debug, PartialEq)]
pub enum Lookup {
    /// The entry is current, and the tenant is serving.
    Fresh(Arc<Resolution>),
    /// The entry is current, and the tenant is not serving.
    Closed(Arc<Resolution>),
    /// The registry recently reported that no tenant has this claim.
    NotFound,
    /// The caller must ask the registry. If no node answers, the caller may use `fallback`.
    Ask { fallback: Option<Arc<Resolution>> },
}

impl CacheTime {
    #[inline]
    pub(super) fn of(instant: Instant, began: Instant) -> CacheTime {
        let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        match instant.checked_duration_since(began) {
            Some(after) => CacheTime(nanos(after)),
            None => CacheTime(-nanos(began.saturating_duration_since(instant))),
        }
    }

    fn since(self, earlier: CacheTime) -> Duration {
        let nanos = self.0.saturating_sub(earlier.0);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or_default())
    }
}

impl Stamp {
    /// An entry is `guarded` if the watch will deliver every later change to it. Whenever the watch confirms that it
    /// is up to date, the leases of all guarded entries are renewed.
    pub(super) fn new(revision: u64, as_of: CacheTime, guarded: bool) -> Stamp {
        let packed = revision.min(REVISION_MAX) << (AT_BITS + 1) | u64::from(guarded);
        Stamp { as_of, packed }
    }

    /// Creates the stamp for a tenant that was not serving at `revision`. The stamp makes the cache ignore older
    /// responses. The stamp is created already expired, so the next lookup asks a registry node.
    pub(super) fn refusal(revision: u64) -> Stamp {
        Stamp::new(revision, CacheTime(i64::MIN), false)
    }

    pub(super) fn is_refusal(self) -> bool {
        self.as_of == CacheTime(i64::MIN)
    }

    /// Returns this stamp with the key offset `at`.
    pub(super) fn at(self, at: u16) -> Stamp {
        let others = self.packed & !(u64::from(u16::MAX) << 1);
        Stamp { packed: others | u64::from(at) << 1, ..self }
    }

    pub(super) fn name_at(self) -> u16 {
        (self.packed >> 1) as u16
    }

    /// The registry's revision at which the entry was current.
    pub(super) fn revision(self) -> u64 {
        self.packed >> (AT_BITS + 1)
    }

    pub(super) fn is_guarded(self) -> bool {
        self.packed & 1 == 1
    }

    /// Classifies an entry by its age. `known` is `None` for a "not found" entry. `confirmed` is the last time at
    /// which the watch confirmed that it was up to date.
    #[inline]
    pub(super) fn classify(
        self,
        known: Option<Arc<Resolution>>,
        confirmed: Option<CacheTime>,
        now: CacheTime,
    ) -> Lookup {
        let as_of = match confirmed {
            Some(confirmed) if self.is_guarded() => confirmed.max(self.as_of),
            _ => self.as_of,
        };
        let age = now.since(as_of);
        match known {
            Some(known) if age <= LEASE => match known.serves() {
                true => Lookup::Fresh(known),
                false => Lookup::Closed(known),
            },
            Some(known) if age <= GRACE && known.serves() => Lookup::Ask { fallback: Some(known) },
            None if age <= self.unknown_lease() => Lookup::NotFound,
            _ => Lookup::Ask { fallback: None },
        }
    }

    fn unknown_lease(self) -> Duration {
        if self.is_guarded() { LEASE } else { UNKNOWN_LEASE }
    }
}
