//! Tests of the cache, with explicit times and revisions.
//!
//! A claim is a name that identifies a tenant, such as a slug or a domain. The watch is the stream on which the
//! registry sends changes. An entry is guarded if the watch will deliver every later change to it.

use std::time::Duration;

use reeve_proto::v1::tenant::State;

use super::expiry::UNKNOWN_LEASE;
use super::*;

fn wire(tenant: u8, state: State, changed: u64, more: &[&Selector]) -> v1::Resolution {
    let own = slug(tenant);
    v1::Resolution {
        tenant_id: format!("t_{tenant:012x}"),
        slug: format!("s{tenant}"),
        state: state.into(),
        group: "g1".into(),
        placement_number: 1,
        epoch: 1,
        database: format!("t_{tenant:012x}"),
        role: format!("t_{tenant:012x}_a"),
        credential_version: 1,
        write: Some(v1::Endpoint { host: "db".into(), port: 5432, ..Default::default() }),
        mod_revision: changed,
        claims: std::iter::once(&own).chain(more.iter().copied()).map(Selector::to_wire).collect(),
        ..Default::default()
    }
}

fn resolution(tenant: u8, state: State, changed: u64) -> Arc<Resolution> {
    Arc::new(Resolution::try_from(wire(tenant, state, changed, &[])).unwrap())
}

fn slug(tenant: u8) -> Selector {
    Selector::slug(&format!("s{tenant}")).unwrap()
}

fn is_fresh(cache: &Cache, tenant: u8, at: Instant) -> bool {
    matches!(cache.look_up(&slug(tenant), at), Lookup::Fresh(_) | Lookup::Closed(_))
}

const ASK: Lookup = Lookup::Ask { fallback: None };

#[test]
fn expired_entry_serves_as_a_fallback_until_the_grace_period_ends() {
    let (cache, now) = (Cache::default(), Instant::now());
    let active = resolution(1, State::Active, 5);
    cache.learn(&slug(1), active.clone(), 5, now);
    assert!(is_fresh(&cache, 1, now + LEASE));
    let tick = Duration::from_millis(1);
    assert_eq!(cache.look_up(&slug(1), now + LEASE + tick), Lookup::Ask { fallback: Some(active.clone()) });
    assert_eq!(cache.look_up(&slug(1), now + GRACE), Lookup::Ask { fallback: Some(active) });
    assert_eq!(cache.look_up(&slug(1), now + GRACE + tick), ASK);
}

#[test]
fn coarse_clock_never_extends_a_lease() {
    let (cache, now) = (Cache::default(), Instant::now());
    let (fresh, over) = (resolution(1, State::Active, 5), resolution(2, State::Active, 5));
    cache.learn(&slug(2), over.clone(), 5, now - LEASE - Duration::from_nanos(1));
    assert_eq!(cache.look_up_now(&slug(2)), Lookup::Ask { fallback: Some(over) });
    cache.learn(&slug(1), fresh.clone(), 5, now + GRACE);
    assert_eq!(cache.look_up_now(&slug(1)), Lookup::Fresh(fresh));
}

#[test]
fn forget_former_keeps_a_newer_resolution() {
    let (cache, now) = (Cache::default(), Instant::now());
    let mut newer = wire(1, State::Active, 6, &[]);
    newer.epoch = 2;
    let newer = Resolution::try_from(newer).unwrap();
    cache.learn(&slug(1), Arc::new(newer.clone()), 6, now);
    cache.forget_former(&slug(1), &resolution(1, State::Active, 5));
    assert!(is_fresh(&cache, 1, now), "the newer resolution must stay cached");
    cache.forget_former(&slug(1), &newer);
    assert_eq!(cache.look_up(&slug(1), now), ASK);
}

#[test]
fn non_serving_tenant_is_not_a_fallback_after_its_lease() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.learn(&slug(1), resolution(1, State::Suspended, 5), 5, now);
    let mut fenced = wire(2, State::Active, 5, &[]);
    fenced.write = None;
    cache.learn(&slug(2), cache.read(fenced).unwrap(), 5, now);
    let later = now + LEASE + Duration::from_millis(1);
    assert_eq!(cache.look_up(&slug(1), later), ASK);
    assert_eq!(cache.look_up(&slug(2), later), ASK);
}

#[test]
fn watch_confirmations_renew_only_guarded_entries() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.listing_begins();
    cache.listed(resolution(1, State::Active, 3), now);
    cache.listing_ends(10, now);
    cache.learn(&slug(2), resolution(2, State::Active, 4), 9, now); // from a node behind the watch
    cache.learn(&slug(3), resolution(3, State::Active, 4), 12, now); // from a node ahead of the watch
    let later = now + 10 * LEASE;
    cache.confirm(20, later);
    assert!(is_fresh(&cache, 1, later));
    assert!(!is_fresh(&cache, 2, later), "the watch may have skipped a change of this entry");
    assert!(is_fresh(&cache, 3, later));
    assert!(
        !is_fresh(&cache, 1, later + LEASE + Duration::from_millis(1)),
        "the entry must expire once the watch stops confirming it"
    );
}

#[test]
fn watch_change_applies_at_once_and_an_older_response_does_not_undo_it() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.listing_begins();
    cache.listed(resolution(1, State::Active, 3), now);
    cache.listing_ends(10, now);
    cache.changed(11, &[resolution(1, State::Suspended, 11)], &[], now);
    cache.learn(&slug(1), resolution(1, State::Active, 3), 10, now);
    let Lookup::Closed(held) = cache.look_up(&slug(1), now) else {
        panic!("the entry is serving or missing")
    };
    assert_eq!(held.state, State::Suspended);
}

#[test]
fn stale_response_restores_a_removed_tenant_for_one_lease_at_most() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.listing_begins();
    cache.listed(resolution(1, State::Active, 3), now);
    cache.listing_ends(10, now);
    cache.changed(11, &[], &[resolution(1, State::Active, 3).tenant.clone()], now);
    assert_eq!(cache.look_up(&slug(1), now), ASK);
    cache.learn(&slug(1), resolution(1, State::Active, 3), 10, now);
    cache.confirm(12, now + 2 * LEASE);
    assert!(!is_fresh(&cache, 1, now + 2 * LEASE), "the watch must not renew an entry from a stale response");
}

#[test]
fn tenant_missing_from_a_new_listing_is_removed() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.listing_begins();
    cache.listed(resolution(1, State::Active, 3), now);
    cache.listed(resolution(2, State::Active, 3), now);
    cache.listing_ends(10, now);
    cache.listing_begins();
    assert_eq!(cache.watched(), 0);
    cache.listed(resolution(2, State::Active, 3), now);
    cache.learn(&slug(3), resolution(3, State::Active, 30), 30, now);
    cache.listing_ends(20, now);
    assert_eq!(cache.look_up(&slug(1), now), ASK);
    assert!(is_fresh(&cache, 2, now));
    assert!(is_fresh(&cache, 3, now), "an entry newer than the listing must stay cached");
}

#[test]
fn relisting_keeps_the_lease_and_grace_period_of_an_unchanged_tenant() {
    let (cache, now) = (Cache::default(), Instant::now());
    let active = resolution(1, State::Active, 3);
    cache.listing_begins();
    cache.listed(active.clone(), now);
    cache.listing_ends(10, now);
    let later = now + 4 * GRACE;
    cache.confirm(20, later);
    cache.listing_begins();
    assert!(is_fresh(&cache, 1, later + LEASE));
    // A confirmation during an incomplete listing renews nothing.
    cache.confirm(30, later + GRACE);
    let fallback = Some(active);
    assert_eq!(cache.look_up(&slug(1), later + GRACE), Lookup::Ask { fallback });
    assert_eq!(cache.look_up(&slug(1), later + GRACE + LEASE), ASK);
}

#[test]
fn not_found_is_cached_briefly_and_ordered_by_revision() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.cache_not_found(&slug(1), 5, now);
    assert_eq!(cache.look_up(&slug(1), now + UNKNOWN_LEASE), Lookup::NotFound);
    assert_eq!(cache.look_up(&slug(1), now + UNKNOWN_LEASE + Duration::from_millis(1)), ASK);
    cache.learn(&slug(1), resolution(1, State::Active, 4), 4, now);
    assert_eq!(cache.look_up(&slug(1), now), Lookup::NotFound, "an older response must be ignored");
    cache.learn(&slug(1), resolution(1, State::Active, 6), 6, now);
    assert!(is_fresh(&cache, 1, now));
    cache.cache_not_found(&slug(1), 5, now);
    assert!(is_fresh(&cache, 1, now), "an older not-found response must be ignored");
    cache.cache_not_found(&slug(1), 7, now);
    assert_eq!(cache.look_up(&slug(1), now), Lookup::NotFound);
}

#[test]
fn removed_claim_no_longer_resolves() {
    let (cache, now) = (Cache::default(), Instant::now());
    let domain = Selector::domain("a.example").unwrap();
    let with_domain = cache.read(wire(1, State::Active, 3, &[&domain])).unwrap();
    cache.learn(&slug(1), with_domain, 3, now);
    assert!(matches!(cache.look_up(&domain, now), Lookup::Fresh(_)));
    cache.changed(4, &[resolution(1, State::Active, 4)], &[], now);
    assert_eq!(cache.look_up(&domain, now), ASK);
    assert!(is_fresh(&cache, 1, now));
}

#[test]
fn refused_tenant_is_not_used_as_a_fallback() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.learn(&slug(1), resolution(1, State::Active, 3), 3, now);
    assert!(cache.forget(&slug(1), 3));
    assert_eq!(cache.look_up(&slug(1), now), ASK);
}

#[test]
fn refusal_keeps_a_newer_entry() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.learn(&slug(1), resolution(1, State::Active, 3), 9, now);
    assert!(!cache.forget(&slug(1), 8));
    assert!(is_fresh(&cache, 1, now));
    // A guarded entry is current at the watch's revision, even if the tenant last changed earlier.
    cache.listing_begins();
    cache.listed(resolution(2, State::Active, 3), now);
    cache.listing_ends(10, now);
    assert!(!cache.forget(&slug(2), 9));
    assert!(is_fresh(&cache, 2, now));
    assert!(cache.forget(&slug(2), 10));
    assert_eq!(cache.look_up(&slug(2), now), ASK);
}

#[test]
fn not_found_entries_are_bounded() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.learn(&slug(1), resolution(1, State::Active, 3), 3, now);
    for n in 0..NOBODIES_MAX + 10 {
        cache.cache_not_found(&Selector::domain(&format!("h{n}.example")).unwrap(), 5, now);
    }
    let held = cache.not_found.read().len();
    assert!(held <= NOBODIES_MAX, "{held}");
    assert!(is_fresh(&cache, 1, now));
}

#[test]
fn inserting_an_outdated_response_returns_the_newer_entry() {
    let (cache, now) = (Cache::default(), Instant::now());
    let (new, old) = (resolution(1, State::Active, 9), resolution(1, State::Active, 5));
    assert_eq!(cache.learn(&slug(1), new.clone(), 9, now), InsertOutcome::Taken);
    assert_eq!(cache.learn(&slug(1), old.clone(), 7, now), InsertOutcome::Outdated(Some(Some(new))));
    cache.cache_not_found(&slug(1), 11, now);
    assert_eq!(cache.learn(&slug(1), old.clone(), 7, now), InsertOutcome::Outdated(Some(None)));
    // The requested claim has no entry at all.
    assert_eq!(cache.learn(&slug(2), old, 7, now), InsertOutcome::Outdated(None));
}

#[test]
fn unlisted_claim_resolves_until_the_tenant_next_changes() {
    let (cache, now) = (Cache::default(), Instant::now());
    let alias = Selector::header("x-tenant", "one").unwrap();
    cache.learn(&alias, resolution(1, State::Active, 3), 3, now);
    assert!(matches!(cache.look_up(&alias, now), Lookup::Fresh(_)));
    assert!(is_fresh(&cache, 1, now));
    cache.changed(4, &[resolution(1, State::Active, 4)], &[], now);
    assert_eq!(cache.look_up(&alias, now), ASK);
}

#[test]
fn claim_resolves_to_its_latest_owner() {
    let (cache, now) = (Cache::default(), Instant::now());
    let domain = Selector::domain("a.example").unwrap();
    let both = |tenant, changed| cache.read(wire(tenant, State::Active, changed, &[&domain])).unwrap();
    cache.listing_begins();
    cache.listed(both(1, 3), now);
    cache.listing_ends(10, now);
    cache.changed(11, &[both(2, 11)], &[], now);
    // Updating or removing the previous owner does not affect the claim.
    cache.changed(12, &[resolution(1, State::Active, 12)], &[], now);
    cache.changed(13, &[], &[resolution(1, State::Active, 12).tenant.clone()], now);
    let Lookup::Fresh(held) = cache.look_up(&domain, now) else { panic!("expected a fresh entry") };
    assert_eq!(held.slug(), "s2");
    assert_eq!(cache.look_up(&slug(1), now), ASK);
    // Tenant 3 takes the domain while tenant 2's cached resolution still lists it. Removing tenant 2 must not remove
    // the domain.
    cache.changed(14, &[both(3, 14)], &[], now);
    cache.changed(15, &[], &[resolution(2, State::Active, 1).tenant.clone()], now);
    let Lookup::Fresh(held) = cache.look_up(&domain, now) else { panic!("expected a fresh entry") };
    assert_eq!(held.slug(), "s3");
    cache.cache_not_found(&domain, 16, now);
    cache.cache_not_found(&slug(3), 16, now);
    assert!(cache.writing.lock().tenants.ids().next().is_none(), "a tenant without claims is still indexed");
}

#[test]
fn per_core_copy_reflects_every_change() {
    let (cache, now) = (Cache::default(), Instant::now());
    let often = |at| (0..10).map(|_| cache.look_up(&slug(1), at)).last().unwrap();
    let active = resolution(1, State::Active, 3);
    cache.learn(&slug(1), active.clone(), 3, now);
    let is_copy =
        |found| matches!(found, Lookup::Fresh(held) if held == active && !Arc::ptr_eq(&held, &active));
    // Repeat, because the thread may move between cores.
    assert!((0..100).any(|_| is_copy(often(now))));
    assert!(matches!(often(now + 2 * LEASE), Lookup::Ask { .. }), "the copy must expire");
    cache.learn(&slug(1), active.clone(), 4, now + 2 * LEASE);
    assert!(is_fresh(&cache, 1, now + 2 * LEASE), "the copy must be renewed");
    cache.changed(5, &[resolution(1, State::Suspended, 5)], &[], now);
    assert!(matches!(cache.look_up(&slug(1), now), Lookup::Closed(_)));
    cache.changed(6, &[], std::slice::from_ref(&active.tenant), now);
    assert_eq!(cache.look_up(&slug(1), now), ASK);
}

#[test]
fn readers_never_see_data_older_than_a_completed_change() {
    const LAST: u64 = 20_000;
    let (cache, now) = (Cache::default(), Instant::now());
    let ended = std::sync::atomic::AtomicU64::new(0);
    let change = |revision| {
        cache.changed(revision, &[resolution(1, State::Active, revision)], &[], now);
        ended.store(revision, Ordering::Release);
    };
    let read = || loop {
        let at_least = ended.load(Ordering::Acquire);
        let Lookup::Fresh(held) = cache.look_up(&slug(1), now) else { panic!("expected a fresh entry") };
        assert!(held.changed.0 >= at_least, "read revision {} after {at_least} was written", held.changed);
        if at_least == LAST {
            return;
        }
    };
    change(1);
    std::thread::scope(|threads| {
        threads.spawn(read);
        threads.spawn(read);
        (2..=LAST).for_each(change);
    });
}
