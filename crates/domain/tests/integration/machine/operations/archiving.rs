//! Finished operations move from State to the archive, oldest first.

use reeve_domain::machine::operation::{Outcome, Priority, SchedulingOptions};
use reeve_domain::machine::state::ENDED_MAX;
use reeve_domain::tenant::isolation::Scan;
use reeve_domain::{Applied, Command, Event, OperationId, TenantId};

use crate::fixture::TestCluster;

fn scan(world: &mut TestCluster, serial: u64) {
    let command = Scan {
        tenant: TenantId::from_random(1),
        operation: OperationId::from_random(serial),
        turn: SchedulingOptions { queue: true, priority: Priority::Normal },
    };
    world.propose(Command::ScanTenant(command)).outcome.unwrap();
}

/// Reports every step of an operation as done. Returns the result of applying the last report.
fn finish(world: &mut TestCluster, serial: u64) -> Applied {
    let id = OperationId::from_random(serial);
    std::iter::from_fn(|| world.report(&id, Outcome::Done)).last().unwrap()
}

/// If one log entry both ends and archives an operation, watchers get no event for it. This quirk must stay.
/// Every release has it, and nodes that run different releases must produce the same events.
#[test]
fn an_operation_has_no_event_if_one_log_entry_both_ends_and_archives_it() {
    let mut world = TestCluster::hospital();
    // The clock does not advance after this, so all operations below end at the same time. Operations with the same
    // end time are archived in order of id, lowest first.
    world.now += 1;
    for serial in (1_000..).take(ENDED_MAX) {
        scan(&mut world, serial);
        finish(&mut world, serial);
    }
    world.delete(9_000, "cho-ray", "cho-ray").outcome.unwrap();
    let (lowest, highest) = (OperationId::from_random(4), OperationId::from_random(9_001));
    scan(&mut world, 4);
    scan(&mut world, 9_001);

    // The log entry that finishes the tenant's deletion also ends both scans.
    let last = finish(&mut world, 9_000);
    assert!(last.retired.iter().any(|left| left.id == lowest && left.ended.is_some()));
    assert_eq!(world.state.ended.len(), ENDED_MAX);
    assert!(last.events.contains(&Event::Operation(highest)), "{:?}", last.events);
    assert!(!last.events.contains(&Event::Operation(lowest)), "{:?}", last.events);
}
