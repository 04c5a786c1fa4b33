//! Tests when drift checks run, and how State stores their results.

use reeve_domain::machine::operation::{Outcome, StepResult};
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::schema::migration::MigrationCommand;
use reeve_domain::schema::migration::drift::{Checked, Request, Start};
use reeve_domain::schema::migration::plan::{drift_checks, overdue_drift_checks};
use reeve_domain::{Actor, Command, OperationId, Stamp};

use super::fixture::*;
use crate::fixture::TestCluster;

pub(super) fn start_check(world: &mut TestCluster, number: u64) -> OperationId {
    let request = MigrationCommand::RequestDriftChecks(Request::Tenant(tenant(number)));
    world.propose(Command::Migration(request)).outcome.unwrap();
    let operation = new_operation(world);
    let start =
        MigrationCommand::StartDriftCheck(Start { tenant: tenant(number), operation: operation.clone() });
    world.propose_as(Actor::Controller, Command::Migration(start)).outcome.unwrap();
    operation
}

pub(super) fn found(count: u32) -> StepResult {
    StepResult::DriftChecked(Checked {
        version: 6,
        differences: (0..count).map(|n| format!("unexpected table t{n}")).collect(),
        count,
    })
}

#[test]
fn daily_checks_run_two_at_a_time_per_group_and_only_on_agents_that_support_them() {
    let mut world = cluster();
    announce(&mut world, "eu-1", &[]);
    assert!(overdue_drift_checks(&world.state, Stamp(world.now)).is_empty());
    world.now += 24 * 3_600_000;
    let now = Stamp(world.now);
    let due = overdue_drift_checks(&world.state, now);
    assert_eq!(due, [1, 2, 3].map(tenant));
    let request = MigrationCommand::RequestDriftChecks(Request::Scheduled(due));
    world.propose_as(Actor::Controller, Command::Migration(request)).outcome.unwrap();
    assert!(overdue_drift_checks(&world.state, now).is_empty());

    let next = |world: &TestCluster| drift_checks(&world.state, &world.liveness_of(&AGENTS), now);
    assert_eq!(next(&world), [1, 2].map(tenant));
    let first = start_check(&mut world, 1);
    start_check(&mut world, 2);
    assert!(next(&world).is_empty());
    report(&mut world, &first, found(0));
    assert_eq!(next(&world), [tenant(3)]);
}

#[test]
fn drift_stays_reported_until_a_check_finds_no_differences() {
    let mut world = cluster();
    let check = start_check(&mut world, 1);
    report(&mut world, &check, found(40));
    assert!(is_alerting(&world, Kind::SchemaDrift));

    let check = start_check(&mut world, 1);
    world.report(&check, Outcome::Failed);
    world.report(&check, Outcome::Done);
    let last = world.state.migrations.drift(&tenant(1)).unwrap();
    assert_eq!((last.found.count, last.found.differences.len()), (40, 32));
    assert!(last.error.contains("it broke"), "{last:?}");

    let check = start_check(&mut world, 1);
    report(&mut world, &check, found(0));
    assert!(!is_alerting(&world, Kind::SchemaDrift));
}
