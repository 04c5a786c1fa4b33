//! Tests of the cache, with explicit times and revisions.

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
fn an_answer_holds_for_its_lease_and_an_active_tenant_for_the_grace() {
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
fn by_the_quick_clock_no_lease_is_longer() {
    let (cache, now) = (Cache::default(), Instant::now());
    let (fresh, over) = (resolution(1, State::Active, 5), resolution(2, State::Active, 5));
    cache.learn(&slug(2), over.clone(), 5, now - LEASE - Duration::from_nanos(1));
    assert_eq!(cache.look_up_now(&slug(2)), Lookup::Ask { fallback: Some(over) });
    cache.learn(&slug(1), fresh.clone(), 5, now + GRACE);
    assert_eq!(cache.look_up_now(&slug(1)), Lookup::Fresh(fresh));
}

#[test]
fn only_what_a_caller_found_outdated_is_dropped_for_it() {
    let (cache, now) = (Cache::default(), Instant::now());
    let mut newer = wire(1, State::Active, 6, &[]);
    newer.epoch = 2;
    let newer = Resolution::try_from(newer).unwrap();
    cache.learn(&slug(1), Arc::new(newer.clone()), 6, now);
    cache.forget_former(&slug(1), &resolution(1, State::Active, 5));
    assert!(is_fresh(&cache, 1, now), "everybody lives on the newer one");
    cache.forget_former(&slug(1), &newer);
    assert_eq!(cache.look_up(&slug(1), now), ASK);
}

#[test]
fn what_does_not_serve_fails_closed_after_its_lease() {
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
fn a_living_watch_keeps_what_it_guards() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.listing_begins();
    cache.listed(resolution(1, State::Active, 3), now);
    cache.listing_ends(10, now);
    cache.learn(&slug(2), resolution(2, State::Active, 4), 9, now); // from a node behind the watch
    cache.learn(&slug(3), resolution(3, State::Active, 4), 12, now); // from a node ahead of it
    let later = now + 10 * LEASE;
    cache.confirm(20, later);
    assert!(is_fresh(&cache, 1, later));
    assert!(!is_fresh(&cache, 2, later), "its change may have passed before it was learnt");
    assert!(is_fresh(&cache, 3, later));
    assert!(!is_fresh(&cache, 1, later + LEASE + Duration::from_millis(1)), "the watch fell silent");
}

#[test]
fn a_change_is_seen_at_once_and_an_older_answer_does_not_undo_it() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.listing_begins();
    cache.listed(resolution(1, State::Active, 3), now);
    cache.listing_ends(10, now);
    cache.changed(11, &[resolution(1, State::Suspended, 11)], &[], now);
    cache.learn(&slug(1), resolution(1, State::Active, 3), 10, now);
    let Lookup::Closed(held) = cache.look_up(&slug(1), now) else { panic!("it is open, or nothing is held") };
    assert_eq!(held.state, State::Suspended);
}

#[test]
fn a_removed_tenant_is_gone_and_a_late_answer_does_not_bring_it_back_for_long() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.listing_begins();
    cache.listed(resolution(1, State::Active, 3), now);
    cache.listing_ends(10, now);
    cache.changed(11, &[], &[resolution(1, State::Active, 3).tenant.clone()], now);
    assert_eq!(cache.look_up(&slug(1), now), ASK);
    cache.learn(&slug(1), resolution(1, State::Active, 3), 10, now);
    cache.confirm(12, now + 2 * LEASE);
    assert!(!is_fresh(&cache, 1, now + 2 * LEASE), "the watch must not vouch for it");
}

#[test]
fn who_is_missing_from_a_new_listing_is_gone() {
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
    assert!(is_fresh(&cache, 3, now), "learnt later than the listing");
}

#[test]
fn a_new_listing_takes_neither_lease_nor_grace_from_who_has_not_changed_for_long() {
    let (cache, now) = (Cache::default(), Instant::now());
    let active = resolution(1, State::Active, 3);
    cache.listing_begins();
    cache.listed(active.clone(), now);
    cache.listing_ends(10, now);
    let later = now + 4 * GRACE;
    cache.confirm(20, later);
    cache.listing_begins();
    assert!(is_fresh(&cache, 1, later + LEASE));
    // What a stream says that has not listed everything renews nothing.
    cache.confirm(30, later + GRACE);
    let fallback = Some(active);
    assert_eq!(cache.look_up(&slug(1), later + GRACE), Lookup::Ask { fallback });
    assert_eq!(cache.look_up(&slug(1), later + GRACE + LEASE), ASK);
}

#[test]
fn nobody_is_remembered_shortly_and_knows_its_revision() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.learn_nobody(&slug(1), 5, now);
    assert_eq!(cache.look_up(&slug(1), now + UNKNOWN_LEASE), Lookup::Nobody);
    assert_eq!(cache.look_up(&slug(1), now + UNKNOWN_LEASE + Duration::from_millis(1)), ASK);
    cache.learn(&slug(1), resolution(1, State::Active, 4), 4, now);
    assert_eq!(cache.look_up(&slug(1), now), Lookup::Nobody, "an older answer");
    cache.learn(&slug(1), resolution(1, State::Active, 6), 6, now);
    assert!(is_fresh(&cache, 1, now));
    cache.learn_nobody(&slug(1), 5, now);
    assert!(is_fresh(&cache, 1, now), "an older nobody");
    cache.learn_nobody(&slug(1), 7, now);
    assert_eq!(cache.look_up(&slug(1), now), Lookup::Nobody);
}

#[test]
fn claims_that_a_tenant_gave_up_lead_nowhere() {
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
fn what_the_registry_refused_is_no_fallback() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.learn(&slug(1), resolution(1, State::Active, 3), 3, now);
    assert!(cache.forget(&slug(1), 3));
    assert_eq!(cache.look_up(&slug(1), now), ASK);
}

#[test]
fn a_refusal_drops_nothing_that_is_known_from_later_on() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.learn(&slug(1), resolution(1, State::Active, 3), 9, now);
    assert!(!cache.forget(&slug(1), 8));
    assert!(is_fresh(&cache, 1, now));
    // The watch has brought everything up to its revision, whenever this last changed.
    cache.listing_begins();
    cache.listed(resolution(2, State::Active, 3), now);
    cache.listing_ends(10, now);
    assert!(!cache.forget(&slug(2), 9));
    assert!(is_fresh(&cache, 2, now));
    assert!(cache.forget(&slug(2), 10));
    assert_eq!(cache.look_up(&slug(2), now), ASK);
}

#[test]
fn strangers_cannot_fill_the_memory() {
    let (cache, now) = (Cache::default(), Instant::now());
    cache.learn(&slug(1), resolution(1, State::Active, 3), 3, now);
    for n in 0..NOBODIES_MAX + 10 {
        cache.learn_nobody(&Selector::domain(&format!("h{n}.example")).unwrap(), 5, now);
    }
    let held = cache.nobodies.read().len();
    assert!(held <= NOBODIES_MAX, "{held}");
    assert!(is_fresh(&cache, 1, now));
}

#[test]
fn an_answer_that_was_overtaken_says_by_what() {
    let (cache, now) = (Cache::default(), Instant::now());
    let (new, old) = (resolution(1, State::Active, 9), resolution(1, State::Active, 5));
    assert_eq!(cache.learn(&slug(1), new.clone(), 9, now), InsertOutcome::Taken);
    assert_eq!(cache.learn(&slug(1), old.clone(), 7, now), InsertOutcome::Overtaken(Some(Some(new))));
    cache.learn_nobody(&slug(1), 11, now);
    assert_eq!(cache.learn(&slug(1), old.clone(), 7, now), InsertOutcome::Overtaken(Some(None)));
    // Under another name of the same tenant nothing is known at all.
    assert_eq!(cache.learn(&slug(2), old, 7, now), InsertOutcome::Overtaken(None));
}

#[test]
fn a_claim_that_a_node_does_not_tell_of_leads_there_until_the_next_word_of_the_tenant() {
    let (cache, now) = (Cache::default(), Instant::now());
    let alias = Selector::header("x-tenant", "one").unwrap();
    cache.learn(&alias, resolution(1, State::Active, 3), 3, now);
    assert!(matches!(cache.look_up(&alias, now), Lookup::Fresh(_)));
    assert!(is_fresh(&cache, 1, now));
    cache.changed(4, &[resolution(1, State::Active, 4)], &[], now);
    assert_eq!(cache.look_up(&alias, now), ASK);
}

#[test]
fn a_claim_leads_to_whoever_has_it_now_and_who_has_none_is_forgotten() {
    let (cache, now) = (Cache::default(), Instant::now());
    let domain = Selector::domain("a.example").unwrap();
    let both = |tenant, changed| cache.read(wire(tenant, State::Active, changed, &[&domain])).unwrap();
    cache.listing_begins();
    cache.listed(both(1, 3), now);
    cache.listing_ends(10, now);
    cache.changed(11, &[both(2, 11)], &[], now);
    // What is late of the former owner takes nothing back, and its end takes nothing along.
    cache.changed(12, &[resolution(1, State::Active, 12)], &[], now);
    cache.changed(13, &[], &[resolution(1, State::Active, 12).tenant.clone()], now);
    let Lookup::Fresh(held) = cache.look_up(&domain, now) else { panic!("nothing held") };
    assert_eq!(held.slug(), "s2");
    assert_eq!(cache.look_up(&slug(1), now), ASK);
    // Nor does the end of one who was never heard to have lost it.
    cache.changed(14, &[both(3, 14)], &[], now);
    cache.changed(15, &[], &[resolution(2, State::Active, 1).tenant.clone()], now);
    let Lookup::Fresh(held) = cache.look_up(&domain, now) else { panic!("nothing held") };
    assert_eq!(held.slug(), "s3");
    cache.learn_nobody(&domain, 16, now);
    cache.learn_nobody(&slug(3), 16, now);
    assert!(cache.writing.lock().tenants.ids().next().is_none(), "who has no name is remembered");
}

#[test]
fn who_is_asked_for_often_is_a_copy_that_no_change_leaves_behind() {
    let (cache, now) = (Cache::default(), Instant::now());
    let often = |at| (0..10).map(|_| cache.look_up(&slug(1), at)).last().unwrap();
    let active = resolution(1, State::Active, 3);
    cache.learn(&slug(1), active.clone(), 3, now);
    let is_copy =
        |found| matches!(found, Lookup::Fresh(held) if held == active && !Arc::ptr_eq(&held, &active));
    // On whichever cores.
    assert!((0..100).any(|_| is_copy(often(now))));
    assert!(matches!(often(now + 2 * LEASE), Lookup::Ask { .. }), "it ages");
    cache.learn(&slug(1), active.clone(), 4, now + 2 * LEASE);
    assert!(is_fresh(&cache, 1, now + 2 * LEASE), "and is renewed");
    cache.changed(5, &[resolution(1, State::Suspended, 5)], &[], now);
    assert!(matches!(cache.look_up(&slug(1), now), Lookup::Closed(_)));
    cache.changed(6, &[], std::slice::from_ref(&active.tenant), now);
    assert_eq!(cache.look_up(&slug(1), now), ASK);
}

#[test]
fn no_thread_is_given_what_is_older_than_a_change_that_has_ended() {
    const LAST: u64 = 20_000;
    let (cache, now) = (Cache::default(), Instant::now());
    let ended = std::sync::atomic::AtomicU64::new(0);
    let change = |revision| {
        cache.changed(revision, &[resolution(1, State::Active, revision)], &[], now);
        ended.store(revision, Ordering::Release);
    };
    let read = || loop {
        let at_least = ended.load(Ordering::Acquire);
        let Lookup::Fresh(held) = cache.look_up(&slug(1), now) else { panic!("nothing held") };
        assert!(held.changed.0 >= at_least, "{} after {at_least}", held.changed);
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
