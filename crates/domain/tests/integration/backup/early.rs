//! Tests the first backup of a new tenant, and the restore drill of a new schema version.

use std::sync::Arc;

use reeve_domain::backup::policy::Update;
use reeve_domain::backup::schedule;
use reeve_domain::machine::operation::{Goal, Kind};
use reeve_domain::{Stamp, Tenant, TenantId};

use super::fixture::*;
use crate::fixture::{TestCluster, name};

const MINUTE: u64 = 60_000;

fn due(world: &TestCluster) -> Vec<(Kind, TenantId)> {
    world.due().into_iter().map(|due| (due.kind, due.tenant)).collect()
}

fn onboard(world: &mut TestCluster, number: u64) {
    world.create(number, &format!("c-{number}"), "vn", None).outcome.unwrap();
    world.finish(&world.operation(number));
}

/// Sets a tenant's schema version, as a migration would.
fn set_version(world: &mut TestCluster, number: u64, version: u32) {
    let mut changed = Tenant::clone(&world.state.tenants[&tenant(number)]);
    (changed.schema.applied, changed.updated) = (version, Stamp(world.now));
    world.state.tenants.insert(tenant(number), Arc::new(changed));
}

/// Returns a cluster in which tenants 1 and 2 have a backup, and their schema version has passed a restore drill.
fn settled() -> TestCluster {
    let mut world = cluster();
    world.now += 10 * MINUTE;
    (0..4).for_each(|_| world.run_schedule());
    assert_eq!(due(&world), []);
    world
}

#[test]
fn a_new_tenant_is_backed_up_within_minutes_and_then_on_its_regular_schedule() {
    let mut world = settled();
    onboard(&mut world, 7);
    let next = |world: &TestCluster| {
        schedule::next_backup(&world.state, &world.state.tenants[&tenant(7)]).unwrap().0
    };
    assert!(due(&world).is_empty() && next(&world) <= world.now + 2 * MINUTE);
    world.now += 2 * MINUTE;
    assert_eq!(due(&world), [(Kind::Backup, tenant(7))]);

    let failed = world.start_due().remove(0);
    world.fail_at(&failed, Goal::TakeBackup, "BACKUP_STORE");
    assert_eq!(due(&world), []);
    world.now += 15 * MINUTE;
    world.run_schedule();
    assert!(world.catalog(7).latest().is_some() && next(&world) >= world.now + HOUR - MINUTE);
}

#[test]
fn the_policy_turns_early_backups_and_drills_off() {
    for (every_ms, drill_every_ms, backups) in [(Some(0), None, 0), (None, Some(0), 1)] {
        let mut world = cluster();
        let update = Update { every_ms, drill_every_ms, ..Update::default() };
        world.set_policy(update).unwrap();
        world.back_up(1);
        world.now += 30 * MINUTE;
        assert_eq!(due(&world), vec![(Kind::Backup, tenant(2)); backups]);
    }
}

#[test]
fn each_schema_version_is_drilled_on_one_tenant() {
    let mut world = settled();
    let drills = |world: &TestCluster| {
        let all = world.state.operations.values();
        all.filter(|operation| operation.kind == Kind::Drill).count()
    };
    assert_eq!(drills(&world), 1);
    for number in [1, 2] {
        set_version(&mut world, number, 7);
    }
    assert_eq!(due(&world), []);
    world.now += 5 * MINUTE;
    for kind in [Kind::Backup, Kind::Drill] {
        assert_eq!(due(&world), [(kind, tenant(1))]);
        let operation = world.start_due().remove(0);
        assert_eq!(due(&world), [], "no other tenant may be due while the {kind:?} runs");
        world.finish(&operation);
    }
    assert_eq!((due(&world), drills(&world)), (vec![], 2));
    assert_eq!(world.catalog(1).drill.as_ref().unwrap().schema_version, Some(7));

    // The drill prefers a tenant that already has a backup of the new version. If the drill fails, it is not
    // repeated on the other tenants.
    for number in [1, 2] {
        set_version(&mut world, number, 8);
    }
    world.back_up(2);
    world.now += 5 * MINUTE;
    assert_eq!(due(&world), [(Kind::Drill, tenant(2))]);
    let drill = world.start_due().remove(0);
    world.fail_at(&drill, Goal::LoadDatabase, "LOAD_FAILED");
    assert_eq!(due(&world), []);
}

#[test]
fn first_backups_of_ten_thousand_tenants_start_a_few_at_a_time_newest_tenant_first() {
    let mut world = cluster();
    let groups: Vec<String> = (2..=20).map(|number| format!("vn-{number}")).collect();
    for group in &groups {
        world.enrol(group, "vn");
        world.up(group, true);
        announce(&mut world, group);
    }
    let groups: Vec<&str> = groups.iter().map(String::as_str).collect();
    let template = world.state.tenants[&tenant(1)].clone();
    let add = |world: &mut TestCluster, numbers: std::ops::Range<u64>, created| {
        for number in numbers {
            let mut new = Tenant::clone(&template);
            (new.id, new.created) = (tenant(number), created);
            new.placement.group = name(groups[number as usize % groups.len()]);
            world.state.tenants.insert(new.id.clone(), Arc::new(new));
        }
    };
    let plan =
        |world: &TestCluster| schedule::plan(&world.state, &world.liveness_of(&groups), Stamp(world.now));

    // These tenants were created before the store was added.
    add(&mut world, 100..10_100, Stamp(0));
    world.now += 10 * MINUTE;
    let started = plan(&world);
    assert_eq!(started.len(), 4);
    for due in started {
        world.start(|operation| due.command(operation)).unwrap();
    }
    assert_eq!(plan(&world), []);

    let created = Stamp(world.now);
    add(&mut world, 20_000..21_000, created);
    add(&mut world, 30_000..30_001, created.plus_millis(1));
    world.now += 3 * MINUTE;
    let started = plan(&world);
    assert_eq!((started.len(), &started[0].tenant), (4, &tenant(30_000)));
}
