//! Tracks which credential versions this process holds, and when it can acknowledge releasing them.
//!
//! A version is held from before it is asked for until the last connection of its pools is closed. Pure: what is to be
//! said goes into a channel.
//!
//! Of tenants that nothing is held of, only the latest are remembered. To the others the process bids farewell: it says
//! that it holds no version at all. Who comes back is asked for under a new name, so that a farewell which arrives late
//! takes nothing away from it.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use reeve_types::TenantId;
use tokio::sync::{Notify, mpsc::UnboundedSender};

use super::Rank;

/// Nothing before `version` is held any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Acknowledgement {
    pub(crate) tenant: TenantId,
    pub(crate) version: u64,
    /// The name under which it was asked for.
    pub(crate) instance: String,
}

/// The tenants for which the registry may wait for this process.
#[derive(Clone)]
pub(crate) struct CredentialTracker {
    instance: Arc<str>,
    remembered_max: usize,
    book: Arc<Mutex<TrackerState>>,
    ack_sender: UnboundedSender<Acknowledgement>,
    ended: Arc<Notify>,
}

#[derive(Default)]
struct TrackerState {
    tenants: HashMap<TenantId, TenantVersions>,
    /// How many tenants have been forgotten.
    farewells: u64,
    /// The last of them, which may not have been heard yet.
    farewell: Option<Acknowledgement>,
    /// How many leases have ended.
    ends: u64,
}

/// Ordered by rank: after a registry came back from a copy, a later placement may have an earlier version.
#[derive(Default)]
struct TenantVersions {
    /// The rank of each lease: one or two, and mostly none.
    leases: Vec<Rank>,
    /// The highest that was heard of.
    newest: Rank,
    /// The version that was acknowledged last, or begun with.
    acknowledged: u64,
    /// [`TrackerState::farewells`] when it came: a part of its name.
    generation: u64,
    /// [`TrackerState::ends`] when its last lease ended.
    ended: u64,
}

/// A version in use; it ends when dropped.
pub(crate) struct CredentialLease {
    held: CredentialTracker,
    tenant: TenantId,
    rank: Rank,
}

impl CredentialTracker {
    pub(super) fn new(
        instance: &str,
        remembered_max: usize,
        ack_sender: UnboundedSender<Acknowledgement>,
    ) -> CredentialTracker {
        CredentialTracker {
            instance: instance.into(),
            remembered_max,
            book: Arc::default(),
            ack_sender,
            ended: Arc::default(),
        }
    }

    /// The name under which a tenant's credential is asked for, while a lease of it lasts.
    pub(crate) fn instance(&self, tenant: &TenantId) -> String {
        let book = self.book.lock();
        self.name(book.tenants.get(tenant).map_or(0, |versions| versions.generation))
    }

    /// Begins to hold a version; none when a later one has been heard of.
    pub(super) fn lease(&self, tenant: &TenantId, rank: Rank) -> Option<CredentialLease> {
        let mut book = self.book.lock();
        let generation = book.farewells;
        let versions = book.tenants.entry(tenant.clone()).or_insert_with(|| TenantVersions {
            acknowledged: rank.2,
            generation,
            ..TenantVersions::default()
        });
        if rank < versions.newest {
            return None;
        }
        versions.newest = rank;
        versions.leases.push(rank);
        self.say(tenant, versions);
        Some(CredentialLease { held: self.clone(), tenant: tenant.clone(), rank })
    }

    /// Hears what is in force.
    pub(super) fn hear(&self, tenant: &TenantId, rank: Rank) {
        if let Some(versions) = self.book.lock().tenants.get_mut(tenant) {
            versions.newest = versions.newest.max(rank);
            self.say(tenant, versions);
        }
    }

    /// Whether twice as many tenants are remembered as should be.
    pub(crate) fn is_crowded(&self) -> bool {
        self.book.lock().tenants.len() / 2 > self.remembered_max
    }

    /// Waits until too many tenants are remembered, and forgets one. Who asks has got the farewell before it across.
    pub(crate) async fn farewell(&self) -> Acknowledgement {
        self.when(CredentialTracker::forget_one).await
    }

    /// Waits until nothing is held, and forgets everything: what was held, by the version behind it.
    pub(super) async fn take_all(&self) -> Vec<Acknowledgement> {
        self.when(CredentialTracker::take_if_idle).await
    }

    /// Looks now, and after the end of each lease.
    async fn when<T>(&self, check: impl Fn(&CredentialTracker) -> Option<T>) -> T {
        loop {
            let ended = self.ended.notified();
            tokio::pin!(ended);
            // From here on it hears every end, also one before it is waited for.
            ended.as_mut().enable();
            if let Some(found) = check(self) {
                return found;
            }
            ended.await;
        }
    }

    fn forget_one(&self) -> Option<Acknowledgement> {
        let mut book = self.book.lock();
        book.farewell = None;
        let remembered = book.tenants.len();
        if remembered <= self.remembered_max {
            return None;
        }
        let resting = book.tenants.iter().filter(|(_, versions)| versions.leases.is_empty());
        let tenant = resting.min_by_key(|(_, versions)| versions.ended)?.0.clone();
        let versions = book.tenants.remove(&tenant)?;
        // While no node answered, many may have gathered.
        book.tenants.shrink_to(remembered + remembered / 2);
        book.farewells += 1;
        book.farewell = Some(self.behind(tenant, &versions));
        book.farewell.clone()
    }

    fn take_if_idle(&self) -> Option<Vec<Acknowledgement>> {
        let mut book = self.book.lock();
        if book.tenants.values().any(|versions| !versions.leases.is_empty()) {
            return None;
        }
        let farewell = book.farewell.take();
        let all = book.tenants.drain();
        let all = all.map(|(tenant, versions)| self.behind(tenant, &versions));
        Some(all.chain(farewell).collect())
    }

    /// That no version at all is held.
    fn behind(&self, tenant: TenantId, versions: &TenantVersions) -> Acknowledgement {
        Acknowledgement { tenant, version: versions.newest.2 + 1, instance: self.name(versions.generation) }
    }

    fn name(&self, generation: u64) -> String {
        match generation {
            0 => self.instance.to_string(),
            _ => format!("{}.{generation}", self.instance),
        }
    }

    fn say(&self, tenant: &TenantId, versions: &mut TenantVersions) {
        let oldest = versions.leases.iter().min();
        let is_free = oldest.is_none_or(|oldest| *oldest >= versions.newest);
        if is_free && versions.acknowledged != versions.newest.2 {
            versions.acknowledged = versions.newest.2;
            // Nobody listens where the fleet is going.
            let _ = self.ack_sender.send(Acknowledgement {
                tenant: tenant.clone(),
                version: versions.newest.2,
                instance: self.name(versions.generation),
            });
        }
    }
}

impl CredentialLease {
    /// Whether nothing later has been heard of.
    pub(super) fn is_newest(&self) -> bool {
        let book = self.held.book.lock();
        book.tenants.get(&self.tenant).is_some_and(|versions| versions.newest == self.rank)
    }
}

impl Drop for CredentialLease {
    fn drop(&mut self) {
        let mut book = self.held.book.lock();
        book.ends += 1;
        let ends = book.ends;
        if let Some(versions) = book.tenants.get_mut(&self.tenant) {
            versions.ended = ends;
            if let Some(at) = versions.leases.iter().position(|rank| *rank == self.rank) {
                versions.leases.swap_remove(at);
                versions.leases.shrink_to_fit();
            }
            self.held.say(&self.tenant, versions);
        }
        self.held.ended.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

    fn held() -> (CredentialTracker, UnboundedReceiver<Acknowledgement>, TenantId) {
        let (ack_sender, acks) = unbounded_channel();
        (CredentialTracker::new("p", 2, ack_sender), acks, TenantId::from_random(1))
    }

    fn ack_of(tenant: &TenantId, version: u64, instance: &str) -> Acknowledgement {
        Acknowledgement { tenant: tenant.clone(), version, instance: instance.to_owned() }
    }

    fn v(version: u64) -> Rank {
        (1, 1, version)
    }

    #[test]
    fn a_version_is_acknowledged_once_when_the_last_use_of_every_earlier_one_has_ended() {
        let (held, mut acks, tenant) = held();
        let (one, two) = (held.lease(&tenant, v(1)).unwrap(), held.lease(&tenant, v(1)).unwrap());
        held.hear(&tenant, v(2));
        assert!(!one.is_newest());
        drop(one);
        let newer = held.lease(&tenant, v(2)).unwrap();
        assert!(acks.try_recv().is_err(), "a connection of the first is open");
        assert!(held.lease(&tenant, v(1)).is_none(), "the first is begun again");
        drop(two);
        assert_eq!(acks.try_recv().unwrap().version, 2);
        assert!(newer.is_newest());
        drop(newer);
        held.hear(&tenant, v(2));
        assert!(acks.try_recv().is_err(), "it is said twice");
        held.hear(&tenant, (1, 2, 2));
        assert!(acks.try_recv().is_err(), "a failover is no other credential");
    }

    #[tokio::test]
    async fn who_uses_nothing_acknowledges_at_once_and_a_stranger_not_at_all() {
        let (held, mut acks, tenant) = held();
        held.hear(&tenant, v(7));
        assert!(acks.try_recv().is_err(), "nothing was ever held");
        drop(held.lease(&tenant, v(7)));
        held.hear(&tenant, v(8));
        assert_eq!(acks.try_recv().unwrap().version, 8);
        let in_use = held.lease(&tenant, v(8)).unwrap();
        assert!(held.take_if_idle().is_none(), "something is in use");
        let (all, ()) = tokio::join!(held.take_all(), async {
            tokio::task::yield_now().await;
            drop(in_use);
        });
        assert_eq!(all, [ack_of(&tenant, 9, "p")]);
    }

    #[test]
    fn who_has_rested_longest_is_forgotten_and_comes_back_under_another_name() {
        let (held, mut acks, _) = held();
        let [a, b, c, d] = [1, 2, 3, 4].map(TenantId::from_random);
        let in_use = held.lease(&a, v(1));
        for tenant in [&b, &c, &d, &b] {
            drop(held.lease(tenant, v(5)));
        }
        assert_eq!(held.forget_one(), Some(ack_of(&c, 6, "p")));
        assert_eq!(held.forget_one(), Some(ack_of(&d, 6, "p")));
        assert_eq!(held.forget_one(), None, "two may stay");
        held.hear(&c, v(6));
        assert!(acks.try_recv().is_err(), "it is a stranger");

        let back = held.lease(&d, v(5));
        assert_eq!([held.instance(&a), held.instance(&d)], ["p", "p.2"]);
        assert_eq!(held.forget_one(), Some(ack_of(&b, 6, "p")));
        held.hear(&d, v(6));
        drop((back, in_use));
        assert_eq!(acks.try_recv(), Ok(ack_of(&d, 6, "p.2")));
        let all = held.take_if_idle().unwrap();
        assert_eq!(all.len(), 3);
        assert!(all.contains(&ack_of(&b, 6, "p")), "a farewell under way is lost");
    }

    #[test]
    fn who_is_in_use_is_never_forgotten() {
        let (held, _acks, _) = held();
        let _in_use = [1, 2, 3].map(|n| held.lease(&TenantId::from_random(n), v(1)));
        assert_eq!(held.forget_one(), None);
    }

    #[test]
    fn a_registry_that_came_back_may_count_from_an_earlier_version() {
        let (held, mut acks, tenant) = held();
        drop(held.lease(&tenant, (1, 1, 5)));
        let restored = held.lease(&tenant, (1_000, 1_000, 4));
        assert!(restored.is_some(), "the process would have to be started again");
        assert_eq!(acks.try_recv().unwrap().version, 4);
    }
}
