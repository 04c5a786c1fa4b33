//! Uses a counting allocator to measure the memory needed to cache every tenant of a fleet.

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed test")]
#![allow(unsafe_code, reason = "the counting allocator only forwards to the system allocator")]

use std::{
    alloc::{GlobalAlloc, Layout, System},
    sync::atomic::{AtomicUsize, Ordering},
};

use futures::FutureExt;
use reeve_client::{Access, Fleet, Limits, Selector, stand};

/// Bytes that are allocated now.
static HELD: AtomicUsize = AtomicUsize::new(0);

struct CountingAllocator;

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HELD.fetch_add(layout.size(), Ordering::Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        HELD.fetch_sub(layout.size(), Ordering::Relaxed);
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const TENANTS: u64 = 100_000;
const BYTES_MAX: usize = 300;
/// The test's tenants share fifty groups. With at least this many tenants, the groups' fixed memory is negligible.
const FEW: u64 = 10_000;
/// The client limits how many pools it keeps and how many credentials it tracks. Opening this many pools reaches both
/// limits.
const SOME: u64 = 2_000;
/// The size limit of one core's local cache, regardless of the number of tenants.
const COPIES_BYTES_MAX: usize = 550_000;

/// This is the only test in its process, so that no other test's memory is counted.
#[test]
fn cached_tenant_takes_at_most_300_bytes_even_after_changes() {
    let limits = Limits {
        // Make the connection budget unlimited, so that a pool is evicted only when there are too many pools.
        connections_max: u32::MAX,
        ..Limits::default()
    };
    let (fleet, feed) = stand::with_pools(limits, String::new());
    let before = HELD.load(Ordering::Relaxed);
    feed.list((0..TENANTS).map(|number| stand::hospital(number, 5)), 9);
    let each = |when: &str| {
        let bytes = (HELD.load(Ordering::Relaxed) - before) / TENANTS as usize;
        println!("{bytes} bytes per tenant {when}");
        assert!(bytes <= BYTES_MAX, "{bytes} bytes per tenant {when}");
        assert!(bytes > 50, "the cache seems to be empty: {bytes}");
    };
    each("after the listing");
    for number in 0..TENANTS {
        feed.change(stand::hospital(number, 10 + number), 10 + number);
    }
    feed.bookmark(10 + TENANTS);
    each("after every tenant has changed");
    for number in [0, TENANTS / 2, TENANTS - 1] {
        for name in
            [Selector::domain(&stand::domain(number)).unwrap(), Selector::slug(&stand::slug(number)).unwrap()]
        {
            let found = fleet.resolve(&name).now_or_never().expect("the tenant is cached").unwrap();
            assert_eq!(found.slug(), stand::slug(number));
            assert_eq!(found.changed.0, 10 + number);
        }
    }

    let before = HELD.load(Ordering::Relaxed);
    for number in 0..TENANTS {
        // A slow machine would otherwise let the cache go stale, and a lookup would ask the registry.
        if number.is_multiple_of(1_000) {
            feed.bookmark(10 + TENANTS);
        }
        let name = Selector::domain(&stand::domain(number)).unwrap();
        (0..10).for_each(|_| drop(fleet.resolve(&name).now_or_never()));
    }
    let copies = HELD.load(Ordering::Relaxed) - before;
    let cores = rustix::thread::sched_getaffinity(None).unwrap().count() as usize;
    println!("{copies} bytes in the local caches of {cores} cores, after repeated lookups of every tenant");
    assert!(copies <= cores * COPIES_BYTES_MAX, "{copies}");

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(open_pools(&fleet, &feed, 0..SOME));
    let before = HELD.load(Ordering::Relaxed);
    runtime.block_on(open_pools(&fleet, &feed, SOME..SOME + FEW));
    let kept = HELD.load(Ordering::Relaxed).saturating_sub(before) / FEW as usize;
    println!("{kept} bytes more for each tenant that has had a pool");
    assert!(kept <= 10, "{kept} bytes remain allocated for each closed pool");
    drop(runtime);

    let (_fleet, feed) = stand::fleet();
    let before = HELD.load(Ordering::Relaxed);
    let each = (0..TENANTS).map(|number| {
        feed.change(stand::hospital(number, 10 + number), 10 + number);
        let tenants = number + 1;
        ((HELD.load(Ordering::Relaxed) - before) / tenants as usize, tenants)
    });
    let (bytes, tenants) = each.filter(|(_, tenants)| *tenants >= FEW).max().unwrap();
    println!("adding tenants one by one peaks at {bytes} bytes per tenant, with {tenants} tenants");
    assert!(bytes <= BYTES_MAX, "{bytes} bytes per tenant with {tenants} tenants");
}

/// Opens the tenants' pools one after the other, without connecting.
async fn open_pools(fleet: &Fleet, feed: &stand::Feed, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let tenant = stand::hospital(number, 10 + number);
        fleet.pool(&tenant.try_into().unwrap(), Access::Write).await.unwrap();
        // Let the evicted pool close.
        tokio::task::yield_now().await;
        feed.drain_final_reports();
    }
}
