//! Tests that a migration restarts the time for which the use of indexes is observed.

use reeve_domain::Stamp;
use reeve_domain::monitoring::history::marks::{any_migrated_since, statistics_starts};

use super::fixture::*;

#[test]
fn indexes_are_observed_only_since_the_last_migration() {
    let mut world = cluster();
    world.now += 60_000;
    let began = Stamp(world.now);
    assert!(!any_migrated_since(&world.state, &[world.state.tenant(&tenant(5)).unwrap()], began));

    start(&mut world, one_wave()).outcome.unwrap();
    run_to_end(&mut world);
    let migrated = [world.state.tenant(&tenant(5)).unwrap()];
    assert!(statistics_starts(&world.state, &migrated)[0] >= began);
    assert!(any_migrated_since(&world.state, &migrated, began));
    assert!(!any_migrated_since(&world.state, &migrated, Stamp(world.now + 60_000)));
}
