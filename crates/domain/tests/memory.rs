//! Uses a counting allocator to measure how much memory `State` needs for a tenant and for the request that created
//! the tenant.

#![allow(unsafe_code, reason = "the counting allocator is a thin wrapper around the system allocator")]

#[path = "integration/fixture/mod.rs"]
mod world;

use std::alloc::{GlobalAlloc, Layout, System};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use reeve_domain::{Command, State};
use world::TestCluster;

/// Bytes that are allocated now.
static HELD: AtomicUsize = AtomicUsize::new(0);

struct Counting;

// SAFETY: every call is passed unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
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
static ALLOCATOR: Counting = Counting;

const TENANTS: u64 = 1_000;
const NEW_BYTES_MAX: usize = 1_650;
/// A deserialized `State` is smaller than a newly built one, because equal names share one allocation and the maps'
/// tree nodes are fully packed.
const READ_BYTES_MAX: usize = 1_500;

/// This is the binary's only test, so that no other test's memory is counted.
#[test]
fn a_tenant_takes_little_memory_and_less_after_a_restart() {
    let before = HELD.load(Ordering::Relaxed);
    let state = many();
    check("in a newly built State", before, NEW_BYTES_MAX);

    let stored = rmp_serde::to_vec_named(&state).unwrap();
    let before = HELD.load(Ordering::Relaxed);
    let read: State = rmp_serde::from_slice(&stored).unwrap();
    check("in a deserialized State", before, READ_BYTES_MAX);
    assert!(read == state, "the State changed in the round trip");

    let channels = read.tenants.values().map(|tenant| &tenant.schema.channel);
    let places: BTreeSet<_> = channels.map(|channel| channel.as_str().as_ptr()).collect();
    assert_eq!(places.len(), 1, "tenants share one copy of their channel's name");
}

fn check(when: &str, before: usize, bytes_max: usize) {
    let bytes = (HELD.load(Ordering::Relaxed) - before) / TENANTS as usize;
    println!("{bytes} bytes per tenant {when}");
    assert!(bytes <= bytes_max, "{bytes} bytes per tenant {when}");
    assert!(bytes > 500, "implausibly few bytes: {bytes}");
}

/// A `State` with many tenants, each with a slug and a domain. Operations are omitted, because they are removed from
/// `State` after they end.
fn many() -> State {
    let mut world = TestCluster::with_regions(&["vn"]);
    for number in 1..=TENANTS {
        let (slug, domain) = (format!("clinic-{number}"), format!("clinic-{number}.example"));
        let command = world.order(number, &slug, "vn", Some(&domain));
        let request = format!("00000000-0000-4000-8000-{number:012}");
        let created = world.ask(&request, 1, Command::CreateTenant(command));
        assert!(created.outcome.is_ok(), "{:?}", created.outcome);
    }
    State {
        operations: Default::default(),
        open: Default::default(),
        queued: Default::default(),
        ended: Default::default(),
        ..world.state
    }
}
