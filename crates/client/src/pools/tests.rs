//! Tests of the connection budget and of the replacement of outdated pools. They need no PostgreSQL server.

use std::cell::Cell;

use super::*;
use reeve_proto::v1::{self, tenant::State};

use super::lru::LENT;
use crate::error::status::unanswered;
use crate::resolution::PackedStrings;

fn resolution(tenant: u8, placement: u64) -> Resolution {
    placed(tenant.into(), placement)
}

fn placed(tenant: u64, placement: u64) -> Resolution {
    let tenant = format!("t_{tenant:012x}");
    let wire = v1::Resolution {
        slug: "a".into(),
        state: State::Active.into(),
        region: "vn".into(),
        group: "g1".into(),
        placement_number: placement,
        epoch: 1,
        database: tenant.clone(),
        role: format!("{tenant}_a"),
        credential_version: 1,
        write: Some(v1::Endpoint { host: "127.0.0.1".into(), port: 1, ..Default::default() }),
        schema_version: 1,
        mod_revision: 1,
        tenant_id: tenant,
        ..Default::default()
    };
    Resolution::try_from(wire).unwrap()
}

fn pools(pools_max: usize, connections_max: u32) -> Pools {
    let limits = Limits {
        pools_max,
        connections_max,
        connections_per_pool_max: 4,
        patience: Duration::from_millis(200),
        ..Limits::default()
    };
    within(limits, Arc::default())
}

fn within(limits: Limits, budget: Arc<Budget>) -> Pools {
    Pools::new(limits, budget, "test".into(), tokio::sync::mpsc::unbounded_channel().0)
}

/// Creates the pools of a second `Fleet` value in the same process. They share the connection budget with `pools`.
fn beside(pools: &Pools, connections_max: u32, connections_per_pool_max: u32) -> Pools {
    let limits = Limits { connections_max, connections_per_pool_max, ..Limits::default() };
    within(limits, pools.budget.clone())
}

fn free(pools: &Pools) -> u32 {
    pools.limits.connections_max - pools.budget.taken()
}

fn credential(resolution: &Resolution) -> GetCredentialResponse {
    GetCredentialResponse {
        role: resolution.role().to_owned(),
        password: "secret".into(),
        version: resolution.credential_version,
        ..Default::default()
    }
}

async fn get(pools: &Pools, resolution: &Resolution) -> Result<PgPool, Error> {
    let unseal = async || Ok(credential(resolution));
    pools.get(resolution, Access::Write, unseal).await
}

#[tokio::test]
async fn budget_is_shared_by_all_pools() {
    let pools = pools(10, 8);
    let a = get(&pools, &resolution(1, 1)).await.unwrap();
    let b = get(&pools, &resolution(2, 1)).await.unwrap();
    assert_eq!(free(&pools), 0);
    let c = get(&pools, &resolution(3, 1)).await.unwrap();
    assert!(a.is_closed() && !b.is_closed() && !c.is_closed());
    let sizes = PoolSizes { pools: 2, ..PoolSizes::default() };
    assert_eq!(pools.sizes(), sizes, "no connection is open yet");
    assert_eq!(pools.tally().capacity_waits(), 1, "only the last pool had to wait for an eviction");
    assert_eq!((pools.tally().evicted(), pools.tally().superseded()), (1, 0));
    assert_eq!(free(&pools), 0);
    pools.close().await;
    assert!(b.is_closed() && c.is_closed());
    assert_eq!(free(&pools), 8);
}

#[tokio::test]
async fn reads_use_the_pool_of_the_primary_if_there_is_no_standby() {
    let (pools, tenant) = (pools(10, 100), resolution(1, 1));
    get(&pools, &tenant).await.unwrap();
    let unseal = async || -> Result<GetCredentialResponse, Error> { panic!("the pool is already open") };
    pools.get(&tenant, Access::Read, unseal).await.unwrap();
    assert_eq!(pools.sizes().pools, 1);
}

/// If the callers waited for an idle pool one after another, the last callers would time out.
#[tokio::test]
async fn concurrent_callers_wait_for_idle_pools_in_parallel() {
    let crowd = 2 * Limits::default().patience.as_millis() / LENT.as_millis();
    let limits = Limits { connections_max: 8, connections_per_pool_max: 4, ..Limits::default() };
    let pools = within(limits, Arc::default());
    let tenants: Vec<_> = (0..crowd as u64).map(|tenant| placed(tenant, 1)).collect();
    let all = futures::future::join_all(tenants.iter().map(|tenant| get(&pools, tenant))).await;
    assert!(all.iter().all(Result::is_ok));
    assert_eq!(pools.sizes().pools, 2);
}

#[tokio::test]
async fn new_placement_closes_the_old_pool_and_rejects_the_old_resolution() {
    let pools = pools(10, 100);
    let old = get(&pools, &resolution(1, 1)).await.unwrap();
    pools.supersede(&resolution(1, 2));
    tokio::time::timeout(Duration::from_secs(5), old.close_event()).await.unwrap();
    assert_eq!((pools.tally().evicted(), pools.tally().superseded()), (0, 1));
    get(&pools, &resolution(1, 2)).await.unwrap();
    let refused = get(&pools, &resolution(1, 1)).await;
    assert!(matches!(refused, Err(Error::Superseded { .. })), "{refused:?}");
}

async fn closes(pool: &PgPool, within: Duration) -> bool {
    tokio::time::timeout(within, pool.close_event()).await.is_ok()
}

#[tokio::test]
async fn pools_of_a_suspended_or_removed_tenant_are_closed() {
    let pools = pools(10, 100);
    let lent = get(&pools, &resolution(1, 1)).await.unwrap();
    let suspended = Resolution { state: State::Suspended, ..resolution(1, 1) };
    pools.supersede(&suspended);
    assert!(closes(&lent, Duration::from_secs(5)).await, "a suspended tenant's pool must close");
    // The tenant is active again, with the same placement.
    let lent = get(&pools, &resolution(1, 1)).await.unwrap();
    pools.gone(&resolution(1, 1).tenant);
    assert!(closes(&lent, Duration::from_secs(5)).await, "a removed tenant's pool must close");
}

#[tokio::test]
async fn evicted_pool_is_closed_without_draining() {
    let limits = Limits { pools_max: 1, patience: Duration::from_secs(600), ..Limits::default() };
    let pools = within(limits, Arc::default());
    let evicted = get(&pools, &resolution(1, 1)).await.unwrap();
    get(&pools, &rotated(&resolution(2, 1))).await.unwrap();
    assert!(closes(&evicted, Duration::from_secs(60)).await);
    assert_eq!((pools.tally().evicted(), pools.tally().superseded()), (1, 0));
}

/// Each caller's timeout must start when the caller joins the queue. Otherwise, all 20 callers would try to open the
/// pool, one after another.
#[tokio::test]
async fn callers_waiting_for_a_pool_that_cannot_open_fail_together() {
    let (pools, tenant) = (pools(10, 100), resolution(1, 1));
    let tries = Cell::new(0);
    let unseal = async || {
        tries.set(tries.get() + 1);
        tokio::time::sleep(pools.limits.patience / 2).await;
        Err(unanswered())
    };
    let all = (0..20).map(|_| pools.get(&tenant, Access::Write, unseal));
    let all = futures::future::join_all(all).await;
    assert!(all.iter().all(Result::is_err));
    assert!(tries.get() <= 3, "the callers made {} attempts, one after another", tries.get());
}

#[tokio::test]
async fn queued_callers_get_an_exhausted_error_when_the_budget_is_used_up() {
    let (pools, tenant) = (pools(10, 4), resolution(1, 1));
    let _all = pools.share(|| ()).await.unwrap();
    for result in futures::future::join_all((0..5).map(|_| get(&pools, &tenant))).await {
        assert!(matches!(result, Err(Error::Exhausted { .. })), "{result:?}");
    }
}

#[tokio::test]
async fn queued_caller_times_out_with_an_error_that_names_the_cause_of_the_delay() {
    let (pools, tenant) = (pools(10, 4), resolution(1, 1));
    let all = pools.share(|| ()).await.unwrap();
    // Each `ahead` future is polled only once, so it stays stuck in front of the next caller.
    let mut ahead = Box::pin(get(&pools, &tenant));
    assert!(futures::poll!(&mut ahead).is_pending());
    drop(all);
    let result = get(&pools, &tenant).await;
    assert!(matches!(result, Err(Error::Exhausted { .. })), "{result:?}");
    drop(ahead);

    let _all = pools.share(|| ()).await.unwrap();
    let mut ahead = Box::pin(pools.get(&tenant, Access::Write, std::future::pending));
    assert!(futures::poll!(&mut ahead).is_pending());
    let result = get(&pools, &tenant).await.unwrap_err();
    assert_eq!(result.to_string(), unanswered().to_string());
}

#[tokio::test]
async fn freed_share_goes_to_the_caller_that_evicted_the_pool() {
    let (pools, first, second) = (pools(10, 4), resolution(1, 1), resolution(2, 1));
    let former = get(&pools, &first).await.unwrap();
    tokio::time::sleep(LENT).await;
    let mut maker = Box::pin(get(&pools, &second));
    assert!(futures::poll!(&mut maker).is_pending());
    former.close_event().await;
    tokio::task::yield_now().await;
    assert_eq!(free(&pools), 0, "the freed share must stay reserved for the evicting caller");
    maker.await.unwrap();
}

#[tokio::test]
async fn concurrent_callers_open_a_pool_once() {
    let pools = pools(10, 100);
    let tenant = resolution(1, 1);
    let unsealed = Cell::new(0);
    let unseal = async || {
        unsealed.set(unsealed.get() + 1);
        // All other callers arrive while the first waits for its credential.
        tokio::task::yield_now().await;
        Ok(credential(&tenant))
    };
    let all = (0..20).map(|_| pools.get(&tenant, Access::Write, unseal));
    assert!(futures::future::join_all(all).await.iter().all(Result::is_ok));
    assert_eq!(unsealed.get(), 1);
    assert_eq!(free(&pools), 96);
}

#[tokio::test]
async fn no_pool_opens_for_a_suspended_tenant_or_with_another_roles_credential() {
    let pools = pools(10, 100);
    let mut suspended = resolution(1, 1);
    suspended.state = State::Suspended;
    assert!(matches!(get(&pools, &suspended).await, Err(Error::NotServing { .. })));
    let foreign = GetCredentialResponse { role: "t_other_a".into(), version: 1, ..Default::default() };
    let refused = pools.get(&resolution(1, 1), Access::Write, || async { Ok(foreign.clone()) }).await;
    assert!(matches!(refused, Err(Error::Superseded { .. })));
    assert_eq!(free(&pools), 100);
}

#[test]
fn empty_pin_is_accepted_and_an_unmatched_pin_is_rejected() {
    assert!(is_pinned("", &[]));
    assert!(!is_pinned("", &[1; 32]));
}

/// The same resolution with the next credential.
fn rotated(from: &Resolution) -> Resolution {
    Resolution {
        strings: PackedStrings::new("a", &format!("{}_b", from.tenant), from.database(), []).unwrap(),
        credential_version: from.credential_version + 1,
        ..from.clone()
    }
}

#[tokio::test]
async fn pool_with_an_old_credential_stays_open_and_keeps_its_share() {
    let pools = beside(&pools(10, 8), 8, 4);
    let tenant = resolution(1, 1);
    let old = get(&pools, &tenant).await.unwrap();
    pools.supersede(&rotated(&tenant));
    let new = get(&pools, &rotated(&tenant)).await.unwrap();
    assert!(!old.is_closed() && !new.is_closed());
    assert_eq!(free(&pools), 0);
    let refused = get(&pools, &tenant).await;
    assert!(matches!(refused, Err(Error::Superseded { .. })), "{refused:?}");
    let held = pools.close().await;
    assert!(old.is_closed() && new.is_closed());
    assert_eq!(held.iter().map(|one| one.version).collect::<Vec<_>>(), [3]);
    assert_eq!(free(&pools), 8);
}

#[tokio::test]
async fn pool_with_an_old_credential_is_evicted_for_its_successor_as_a_last_resort() {
    let pools = beside(&pools(10, 4), 4, 4);
    let tenant = resolution(1, 1);
    let old = get(&pools, &tenant).await.unwrap();
    pools.supersede(&rotated(&tenant));
    let new = get(&pools, &rotated(&tenant)).await.unwrap();
    assert!(old.is_closed() && !new.is_closed());
}

#[tokio::test]
async fn pool_with_an_old_credential_closes_after_a_delay() {
    let (pools, tenant) = (pools(10, 8), resolution(1, 1));
    let old = get(&pools, &tenant).await.unwrap();
    pools.supersede(&rotated(&tenant));
    assert!(closes(&old, Duration::from_secs(60)).await);
}

#[tokio::test]
async fn fleets_evict_each_others_pools_even_if_pool_sizes_differ() {
    let small = beside(&pools(10, 8), 8, 2);
    let large = beside(&small, 8, 4);
    let mut lent = Vec::new();
    for tenant in 1..=4 {
        lent.push(get(&small, &resolution(tenant, 1)).await.unwrap());
    }
    let other = get(&large, &resolution(1, 1)).await.unwrap();
    let closed: Vec<_> = lent.iter().map(PgPool::is_closed).collect();
    assert_eq!(closed, [true, true, false, false]);
    assert_eq!((small.tally().evicted(), large.tally().evicted()), (2, 0));
    assert_eq!(small.budget.taken(), 8);

    get(&small, &resolution(3, 1)).await.unwrap();
    get(&small, &resolution(4, 1)).await.unwrap();
    get(&small, &resolution(5, 1)).await.unwrap();
    assert!(other.is_closed() && !lent[2].is_closed());
    assert_eq!(small.budget.taken(), 6);
}

#[tokio::test]
async fn shares_collected_from_smaller_pools_stay_with_the_evicting_caller() {
    let small = beside(&pools(10, 4), 4, 2);
    let (mut large, tenant) = (beside(&small, 4, 4), resolution(3, 1));
    large.limits.patience = Duration::from_secs(600);
    let first = get(&small, &resolution(1, 1)).await.unwrap();
    let _kept = small.share(|| ()).await.unwrap();
    tokio::time::sleep(LENT).await;
    let mut maker = Box::pin(get(&large, &tenant));
    assert!(futures::poll!(&mut maker).is_pending());
    first.close_event().await;
    tokio::task::yield_now().await;
    assert!(futures::poll!(&mut maker).is_pending());
    assert_eq!(small.budget.taken(), 4, "the freed half must stay reserved for the evicting caller");
}

#[tokio::test]
async fn two_callers_with_half_a_share_each_do_not_deadlock() {
    let small = beside(&pools(10, 4), 4, 2);
    let mut large = beside(&small, 4, 4);
    large.limits.patience = Duration::from_secs(20);
    let tenants = [1, 2].map(|tenant| resolution(tenant, 1));
    for tenant in &tenants {
        get(&small, tenant).await.unwrap();
    }
    tokio::time::sleep(LENT).await;
    let both = futures::future::join_all(tenants.iter().map(|tenant| get(&large, tenant))).await;
    assert!(both.iter().all(Result::is_ok), "{both:?}");
}

#[tokio::test]
async fn each_fleet_stays_within_its_own_limit_and_the_process_limit() {
    let large = beside(&pools(10, 8), 12, 4);
    let (small, _without_pools) = (beside(&large, 4, 4), beside(&large, 100, 4));
    let oldest = get(&large, &resolution(1, 1)).await.unwrap();
    let own = get(&small, &resolution(2, 1)).await.unwrap();
    get(&small, &resolution(3, 1)).await.unwrap();
    assert!(own.is_closed() && !oldest.is_closed());
    get(&large, &resolution(4, 1)).await.unwrap();
    get(&large, &resolution(5, 1)).await.unwrap();
    assert!(oldest.is_closed());
    assert_eq!(large.budget.taken(), 12);
}

#[tokio::test]
async fn pool_is_not_returned_if_it_becomes_outdated_while_it_opens() {
    let pools = pools(10, 100);
    let tenant = resolution(1, 1);
    let unseal = || async {
        pools.supersede(&rotated(&tenant));
        Ok(GetCredentialResponse {
            role: tenant.role().to_owned(),
            version: tenant.credential_version,
            ..Default::default()
        })
    };
    let late = pools.get(&tenant, Access::Write, unseal).await;
    assert!(matches!(late, Err(Error::Superseded { .. })), "{late:?}");
    get(&pools, &rotated(&tenant)).await.unwrap();
}
