//! Rate limits: one token bucket per principal, and one per address for callers without a certificate.

use std::hash::Hash;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use governor::clock::{Clock, DefaultClock};
use governor::{DefaultKeyedRateLimiter, Quota};
use reeve_domain::access::role::Action;
use reeve_proto::error::{self, Reason};
use tonic::Status;

use crate::config::{Rate, Rates};

/// The maximum number of buckets for each `LimitClass`. Above this number, idle buckets are evicted. If too many
/// buckets remain, the call that triggered the eviction is rejected.
const KEYS_MAX: usize = 100_000;
/// The number of calls between two checks of the bucket count against `KEYS_MAX`.
const COUNT_EVERY: u64 = 1_024;

/// The class of a call. When a limit rejects the call, the metrics count the rejection under this class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LimitClass {
    Read,
    Write,
    /// Calls that read credentials or manage access.
    Secret,
    Join,
    /// Health checks and reflection.
    Probe,
    /// All calls on a connection beyond the connection limit.
    Connection,
}

impl LimitClass {
    pub(crate) fn of(action: Action) -> LimitClass {
        match action {
            Action::Join => LimitClass::Join,
            Action::ReadCredential
            | Action::ChangeAccess
            | Action::CreateReadOnlyLogin
            | Action::CreateReadWriteLogin => LimitClass::Secret,
            Action::CreateTenant
            | Action::ChangeTenant
            | Action::DeleteTenant
            | Action::ChangeGroup
            | Action::CancelOperation
            | Action::ChangeCluster
            | Action::PushSchema
            | Action::ServeAsAgent
            | Action::UseOwnIdentity => LimitClass::Write,
            _ => LimitClass::Read,
        }
    }

    /// The metric label.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            LimitClass::Read => "read",
            LimitClass::Write => "write",
            LimitClass::Secret => "secret",
            LimitClass::Join => "join",
            LimitClass::Probe => "probe",
            LimitClass::Connection => "connection",
        }
    }
}

/// All buckets of one node.
pub(crate) struct RateLimits {
    read: Buckets<Arc<str>>,
    write: Buckets<Arc<str>>,
    secret: Buckets<Arc<str>>,
    join: Buckets<IpAddr>,
}

impl RateLimits {
    pub(crate) fn new(rates: Rates) -> RateLimits {
        RateLimits {
            read: Buckets::new(rates.read),
            write: Buckets::new(rates.write),
            secret: Buckets::new(rates.secret),
            join: Buckets::new(rates.join),
        }
    }

    /// Takes a token from an authenticated caller's bucket.
    pub(crate) fn check_principal(&self, id: &Arc<str>, action: Action) -> Result<(), Status> {
        match LimitClass::of(action) {
            LimitClass::Secret => self.secret.check(id),
            LimitClass::Write => self.write.check(id),
            _ => self.read.check(id),
        }
    }

    /// Takes a token from the bucket of an address that is trying to join.
    pub(crate) fn check_address(&self, address: IpAddr) -> Result<(), Status> {
        self.join.check(&address)
    }
}

struct Buckets<K: Hash + Eq + Clone> {
    buckets: DefaultKeyedRateLimiter<K>,
    clock: DefaultClock,
    calls: AtomicU64,
}

impl<K: Hash + Eq + Clone> Buckets<K> {
    fn new(rate: Rate) -> Buckets<K> {
        let quota = Quota::per_second(rate.per_second).allow_burst(rate.burst);
        Buckets {
            buckets: DefaultKeyedRateLimiter::keyed(quota),
            clock: DefaultClock::default(),
            calls: AtomicU64::new(0),
        }
    }

    fn check(&self, key: &K) -> Result<(), Status> {
        match self.buckets.check_key(key) {
            Ok(()) => self.bound(),
            Err(early) => Err(slow_down(early.wait_time_from(self.clock.now()))),
        }
    }

    /// Evicts idle buckets when there are too many buckets. The buckets are counted only once per `COUNT_EVERY` calls,
    /// because counting them takes the lock of every shard of the map.
    fn bound(&self) -> Result<(), Status> {
        let calls = self.calls.fetch_add(1, Ordering::Relaxed);
        if !calls.is_multiple_of(COUNT_EVERY) || self.buckets.len() <= KEYS_MAX {
            return Ok(());
        }
        self.buckets.retain_recent();
        if self.buckets.len() > KEYS_MAX {
            return Err(slow_down(Duration::from_secs(1)));
        }
        Ok(())
    }
}

fn slow_down(after: Duration) -> Status {
    error::retry(Reason::RateLimited, "too many requests; try again later", after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_caller_has_its_own_rate_limit() {
        let limits = RateLimits::new(Rates { secret: Rate::new(1, 2), ..Rates::default() });
        let (a, b) = (Arc::from("a"), Arc::from("b"));
        let ask = |who| limits.check_principal(who, Action::ReadCredential);
        assert!(ask(&a).is_ok() && ask(&a).is_ok());
        let refused = ask(&a).unwrap_err();
        let info = error::info(&refused);
        assert_eq!(info.reason, Reason::RateLimited);
        assert!(info.retry_after.is_some_and(|after| after <= Duration::from_secs(1)));
        assert!(ask(&b).is_ok());
        assert!(limits.check_principal(&a, Action::ReadTenant).is_ok());
    }

    #[test]
    fn join_calls_are_rate_limited_per_address() {
        let limits = RateLimits::new(Rates { join: Rate::new(1, 1), ..Rates::default() });
        let address = IpAddr::from([10, 0, 0, 1]);
        assert!(limits.check_address(address).is_ok());
        assert!(limits.check_address(address).is_err());
        assert!(limits.check_address(IpAddr::from([10, 0, 0, 2])).is_ok());
    }
}
