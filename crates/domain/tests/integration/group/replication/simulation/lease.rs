//! Runs single faults against groups with a long lease. The primary is host 0.

use reeve_domain::group::replication::LEASE_MS;
use reeve_domain::group::replication::commands::Action;

use super::agent::Bug;
use super::checks::Violation;
use super::faults::REGISTRY;
use super::registry::member_index;
use super::world::World;

/// A description, and a fault that lasts until the given time.
type Stall = (&'static str, fn(&mut World, u64));

/// Healthy groups of different sizes and durabilities, whose primaries hold a lease of this length.
fn groups(length_ms: u64, bug: Option<Bug>) -> Vec<World> {
    let mut all: Vec<World> = (1..=12).map(|seed| World::new(seed, bug)).collect();
    for world in &mut all {
        world.command(Action::SetLease { length_ms });
        assert!(world.run_until(40_000, World::has_recovered).unwrap());
        run_for(world, 2_000).unwrap();
    }
    all.retain(|world| !world.registry.replication.wanted_quorum().standbys.is_empty());
    assert!(all.len() >= 6, "too few groups have a standby in the primary's region");
    all
}

fn run_for(world: &mut World, millis: u64) -> Result<(), Violation> {
    world.run_until(millis, |_| false).map(drop)
}

fn isolate(world: &mut World, until: u64) {
    let cut_until = &mut world.faults.cut_until;
    cut_until[0] = [until; REGISTRY + 1];
    for from in cut_until {
        from[0] = until;
    }
}

#[test]
fn only_a_stall_that_outlasts_the_lease_causes_an_election() {
    let stalls: [Stall; 4] = [
        ("host frozen", |world, until| world.faults.host_stopped_until[0] = until),
        ("agent frozen", |world, until| world.faults.agent_down_until[0] = until),
        ("PostgreSQL frozen", |world, until| world.hosts[0].postgres.frozen_until = until),
        ("isolated", isolate),
    ];
    for (what, stall) in stalls {
        for (stall_ms, elects) in [(12_000, false), (20_000, true)] {
            for mut world in groups(15_000, None) {
                let (epoch, until) = (world.registry.replication.epoch, world.now + stall_ms);
                stall(&mut world, until);
                run_for(&mut world, stall_ms + 10_000).unwrap();
                let has_elected = world.registry.replication.epoch != epoch;
                assert_eq!(has_elected, elects, "{what} for {stall_ms} ms:\n{}", world.events.join("\n"));
            }
        }
    }
}

#[test]
fn a_stopped_primary_is_replaced_before_its_lease_ends_even_if_its_report_is_lost() {
    for mut world in groups(60_000, None) {
        world.hosts[0].postgres.kill();
        let is_recorded = |world: &World| world.registry.replication.lease.in_force_ms == LEASE_MS;
        assert!(world.run_until(5_000, is_recorded).unwrap(), "{}", world.events.join("\n"));
        world.faults.host_stopped_until[0] = u64::MAX;
        world.registry.change_leader();
        let has_successor = |world: &World| {
            let leader = world.registry.replication.leader(&world.registry.group);
            leader.is_some_and(|name| member_index(name) != 0)
        };
        assert!(world.run_until(15_000, has_successor).unwrap(), "{}", world.events.join("\n"));
    }
}

#[test]
fn shortening_the_lease_allows_a_second_writer_only_if_the_agent_confirms_it_early() {
    let has_two_writers = |mut world: World| {
        world.command(Action::SetLease { length_ms: LEASE_MS });
        run_for(&mut world, 3_000).unwrap();
        isolate(&mut world, u64::MAX);
        matches!(run_for(&mut world, 30_000), Err(Violation::TwoWriters(..)))
    };
    assert!(!groups(15_000, None).into_iter().any(has_two_writers));
    assert!(groups(15_000, Some(Bug::ReportsShorterLeaseEarly)).into_iter().any(has_two_writers));
}
