//! Tracks which credential versions this process holds, and decides when to acknowledge that a version is released.
//!
//! The process starts to hold a version just before it fetches the credential. It stops when all pools that use the
//! version have closed their connections. This module does no I/O. It only puts acknowledgements on an mpsc channel.
//!
//! Code that uses a version holds a lease on it. To bound memory, the tracker forgets tenants that have no lease and
//! were not used recently. For each such tenant, the process sends a final report. The report
//! tells the registry that the process holds no version of the tenant's credential at all.
//!
//! The registry identifies this process by an instance name. If a forgotten tenant is used again, its credential is
//! fetched under a new instance name. A final report that arrives late carries the old name, so the registry does not
//! apply it to the newly fetched credential.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use reeve_types::TenantId;
use tokio::sync::{Notify, mpsc::UnboundedSender};

use super::Rank;

/// Reports that this process holds no credential older than `version`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Acknowledgement {
    pub(crate) tenant: TenantId,
    pub(crate) version: u64,
    /// The instance name under which the credential was fetched.
    pub(crate) instance: String,
}

/// Tracks the tenants whose credentials this process has fetched. When the registry rotates such a tenant's password,
/// it may wait for an acknowledgement from this process.
#[derive(Clone)]
pub(crate) struct CredentialTracker {
    instance: Arc<str>,
    remembered_max: usize,
    state: Arc<Mutex<TrackerState>>,
    ack_sender: UnboundedSender<Acknowledgement>,
    ended: Arc<Notify>,
}

#[derive(Default)]
struct TrackerState {
    tenants: HashMap<TenantId, TenantVersions>,
    /// How many tenants have been forgotten.
    final_reports: u64,
    /// The latest final report, which may not have reached the registry yet.
    final_report: Option<Acknowledgement>,
    /// How many leases have ended.
    ends: u64,
}

/// One tenant's leases. Leases are ordered by rank, which is the tuple (placement, epoch, credential version). The
/// version alone is not enough, because after the registry is restored from a backup, a later placement may have an
/// earlier credential version.
#[derive(Default)]
struct TenantVersions {
    /// The rank of each lease. A tenant usually has no lease, and rarely has more than two.
    leases: Vec<Rank>,
    /// The highest rank seen.
    newest: Rank,
    /// The last acknowledged version. Before the first acknowledgement, this is the first version that was leased.
    acknowledged: u64,
    /// The value of [`TrackerState::final_reports`] when the tenant was added. It is part of the instance name.
    generation: u64,
    /// The value of [`TrackerState::ends`] when the tenant's last lease ended.
    ended: u64,
}

/// Marks a credential version as in use. Dropping the lease removes the mark.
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
            state: Arc::default(),
            ack_sender,
            ended: Arc::default(),
        }
    }

    /// The instance name under which to fetch a tenant's credential. It is stable while the tenant has a lease.
    pub(crate) fn instance(&self, tenant: &TenantId) -> String {
        let state = self.state.lock();
        self.name(state.tenants.get(tenant).map_or(0, |versions| versions.generation))
    }

    /// Leases a version. Returns `None` if a later rank is known.
    pub(super) fn lease(&self, tenant: &TenantId, rank: Rank) -> Option<CredentialLease> {
        let mut state = self.state.lock();
        let generation = state.final_reports;
        let versions = state.tenants.entry(tenant.clone()).or_insert_with(|| TenantVersions {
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

    /// Records the tenant's current rank.
    pub(super) fn record_rank(&self, tenant: &TenantId, rank: Rank) {
        if let Some(versions) = self.state.lock().tenants.get_mut(tenant) {
            versions.newest = versions.newest.max(rank);
            self.say(tenant, versions);
        }
    }

    /// Whether the number of tracked tenants is more than twice `remembered_max`.
    pub(crate) fn is_crowded(&self) -> bool {
        self.state.lock().tenants.len() / 2 > self.remembered_max
    }

    /// Waits until too many tenants are tracked. Then forgets one tenant, and returns the final report for it. The
    /// caller must have delivered the previous final report.
    pub(crate) async fn final_report(&self) -> Acknowledgement {
        self.when(CredentialTracker::forget_one).await
    }

    /// Waits until no lease is left, forgets all tenants, and returns their final reports.
    pub(super) async fn take_all(&self) -> Vec<Acknowledgement> {
        self.when(CredentialTracker::take_if_idle).await
    }

    /// Runs `check` now and whenever a lease ends, until it returns a value.
    async fn when<T>(&self, check: impl Fn(&CredentialTracker) -> Option<T>) -> T {
        loop {
            let ended = self.ended.notified();
            tokio::pin!(ended);
            // Register before the check, so that a lease that ends in between is not missed.
            ended.as_mut().enable();
            if let Some(found) = check(self) {
                return found;
            }
            ended.await;
        }
    }

    fn forget_one(&self) -> Option<Acknowledgement> {
        let mut state = self.state.lock();
        state.final_report = None;
        let remembered = state.tenants.len();
        if remembered <= self.remembered_max {
            return None;
        }
        let resting = state.tenants.iter().filter(|(_, versions)| versions.leases.is_empty());
        let tenant = resting.min_by_key(|(_, versions)| versions.ended)?.0.clone();
        let versions = state.tenants.remove(&tenant)?;
        // The map can grow large while the registry is unreachable, because final reports cannot be delivered then.
        state.tenants.shrink_to(remembered + remembered / 2);
        state.final_reports += 1;
        state.final_report = Some(self.behind(tenant, &versions));
        state.final_report.clone()
    }

    fn take_if_idle(&self) -> Option<Vec<Acknowledgement>> {
        let mut state = self.state.lock();
        if state.tenants.values().any(|versions| !versions.leases.is_empty()) {
            return None;
        }
        let final_report = state.final_report.take();
        let all = state.tenants.drain();
        let all = all.map(|(tenant, versions)| self.behind(tenant, &versions));
        Some(all.chain(final_report).collect())
    }

    /// Builds a final report. An acknowledgement releases all older versions, so the report acknowledges the newest
    /// known version plus one.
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
            // Sending fails only if the receiver is gone, which happens when the application drops its `Fleet` value.
            let _ = self.ack_sender.send(Acknowledgement {
                tenant: tenant.clone(),
                version: versions.newest.2,
                instance: self.name(versions.generation),
            });
        }
    }
}

impl CredentialLease {
    /// Whether this lease has the tenant's highest known rank.
    pub(super) fn is_newest(&self) -> bool {
        let state = self.held.state.lock();
        state.tenants.get(&self.tenant).is_some_and(|versions| versions.newest == self.rank)
    }
}

impl Drop for CredentialLease {
    fn drop(&mut self) {
        let mut state = self.held.state.lock();
        state.ends += 1;
        let ends = state.ends;
        if let Some(versions) = state.tenants.get_mut(&self.tenant) {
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
    fn version_is_acknowledged_once_after_all_earlier_leases_end() {
        let (held, mut acks, tenant) = held();
        let (one, two) = (held.lease(&tenant, v(1)).unwrap(), held.lease(&tenant, v(1)).unwrap());
        held.record_rank(&tenant, v(2));
        assert!(!one.is_newest());
        drop(one);
        let newer = held.lease(&tenant, v(2)).unwrap();
        assert!(acks.try_recv().is_err(), "version 1 still has a lease");
        assert!(held.lease(&tenant, v(1)).is_none(), "version 1 was leased again");
        drop(two);
        assert_eq!(acks.try_recv().unwrap().version, 2);
        assert!(newer.is_newest());
        drop(newer);
        held.record_rank(&tenant, v(2));
        assert!(acks.try_recv().is_err(), "the version was acknowledged twice");
        held.record_rank(&tenant, (1, 2, 2));
        assert!(acks.try_recv().is_err(), "a failover does not change the credential");
    }

    #[tokio::test]
    async fn new_version_is_acknowledged_at_once_for_a_tracked_tenant_without_leases() {
        let (held, mut acks, tenant) = held();
        held.record_rank(&tenant, v(7));
        assert!(acks.try_recv().is_err(), "an untracked tenant must not be acknowledged");
        drop(held.lease(&tenant, v(7)));
        held.record_rank(&tenant, v(8));
        assert_eq!(acks.try_recv().unwrap().version, 8);
        let in_use = held.lease(&tenant, v(8)).unwrap();
        assert!(held.take_if_idle().is_none(), "a lease is still held");
        let (all, ()) = tokio::join!(held.take_all(), async {
            tokio::task::yield_now().await;
            drop(in_use);
        });
        assert_eq!(all, [ack_of(&tenant, 9, "p")]);
    }

    #[test]
    fn least_recently_used_tenant_is_forgotten_and_gets_a_new_instance_name_on_reuse() {
        let (held, mut acks, _) = held();
        let [a, b, c, d] = [1, 2, 3, 4].map(TenantId::from_random);
        let in_use = held.lease(&a, v(1));
        for tenant in [&b, &c, &d, &b] {
            drop(held.lease(tenant, v(5)));
        }
        assert_eq!(held.forget_one(), Some(ack_of(&c, 6, "p")));
        assert_eq!(held.forget_one(), Some(ack_of(&d, 6, "p")));
        assert_eq!(held.forget_one(), None, "two tenants are within the limit");
        held.record_rank(&c, v(6));
        assert!(acks.try_recv().is_err(), "the tenant is no longer tracked");

        let back = held.lease(&d, v(5));
        assert_eq!([held.instance(&a), held.instance(&d)], ["p", "p.2"]);
        assert_eq!(held.forget_one(), Some(ack_of(&b, 6, "p")));
        held.record_rank(&d, v(6));
        drop((back, in_use));
        assert_eq!(acks.try_recv(), Ok(ack_of(&d, 6, "p.2")));
        let all = held.take_if_idle().unwrap();
        assert_eq!(all.len(), 3);
        assert!(all.contains(&ack_of(&b, 6, "p")), "an undelivered final report was lost");
    }

    #[test]
    fn tenant_with_a_lease_is_never_forgotten() {
        let (held, _acks, _) = held();
        let _in_use = [1, 2, 3].map(|n| held.lease(&TenantId::from_random(n), v(1)));
        assert_eq!(held.forget_one(), None);
    }

    #[test]
    fn restored_registry_may_use_an_earlier_credential_version() {
        let (held, mut acks, tenant) = held();
        drop(held.lease(&tenant, (1, 1, 5)));
        let restored = held.lease(&tenant, (1_000, 1_000, 4));
        assert!(restored.is_some(), "the earlier version must be usable without restarting the process");
        assert_eq!(acks.try_recv().unwrap().version, 4);
    }
}
