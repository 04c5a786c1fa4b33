//! Tests how maintenance runs are throttled, cancelled and retried, and how they yield to other operations. Also tests
//! how the result of an integrity check is decided.

use reeve_domain::group::integrity::{self, Check, Reports};
use reeve_domain::ids::MaintenanceId;
use reeve_domain::machine::operation::{self, Direction, Goal, Report, StepResult, Task};
use reeve_domain::schema::migration::migrate::LockLimits;
use reeve_domain::tenant::maintenance::check::{self, Verdict};
use reeve_domain::tenant::maintenance::{
    self, Begin, EndCheck, Job, Kind, MaintenanceCommand, Manage, Outcome, Run, Start, TenantResult, plan,
};
use reeve_domain::{Actor, Command, OperationId, Stamp, TenantId};

use crate::backup::fixture::{assert_refused, cluster, tenant};
use crate::fixture::TestCluster;
use crate::group::silence;
use crate::schema::migrations::fixture::announce;

fn id(number: u64) -> MaintenanceId {
    MaintenanceId::from_random(number)
}

fn start(number: u64, kind: Kind, tenants: &[u64]) -> Command {
    Command::Maintenance(MaintenanceCommand::Start(Start {
        id: id(number),
        job: Job {
            kind,
            freeze: false,
            full: false,
            analyze: false,
            tables: vec!["visits".into()],
            cost_delay_ms: 2,
            locks: LockLimits::default(),
        },
        per_group: 1,
        tenants: tenants.iter().copied().map(tenant).collect(),
    }))
}

fn manage(order: fn(Manage) -> MaintenanceCommand) -> Command {
    Command::Maintenance(order(Manage { id: id(1), only_tenant: None }))
}

pub fn commands() -> Vec<(&'static str, Command)> {
    let begin = Begin { id: id(1), tenant: tenant(1), operation: OperationId::from_random(2) };
    let result = TenantResult::new(Outcome::Failed, "DATA_DAMAGED", "damaged on vn-1");
    let end = EndCheck { id: id(1), tenant: tenant(1), result };
    vec![
        ("Maintenance.Start", start(1, Kind::Vacuum, &[1, 2])),
        ("Maintenance.Cancel", manage(MaintenanceCommand::Cancel)),
        ("Maintenance.Retry", manage(MaintenanceCommand::Retry)),
        ("Maintenance.Begin", Command::Maintenance(MaintenanceCommand::Begin(begin))),
        ("Maintenance.EndCheck", Command::Maintenance(MaintenanceCommand::EndCheck(end))),
    ]
}

pub fn add_to_log(world: &mut TestCluster) {
    assert_refused(world.propose(manage(MaintenanceCommand::Cancel)).outcome, "no maintenance run");
    let Command::Maintenance(MaintenanceCommand::Start(mut command)) = start(1, Kind::Vacuum, &[]) else {
        unreachable!()
    };
    command.tenants = world.state.tenants.keys().cloned().collect();
    world.propose(Command::Maintenance(MaintenanceCommand::Start(command))).outcome.unwrap();
    advance(world);
    world.propose(manage(MaintenanceCommand::Cancel)).outcome.unwrap();
    for operation in run(world).running.values().flatten().cloned().collect::<Vec<_>>() {
        world.finish(&operation);
    }
}

fn run(world: &TestCluster) -> &Run {
    maintenance::get(&world.state, &id(1)).unwrap()
}

/// Starts maintenance on the tenants that are due, as the controller does.
fn advance(world: &mut TestCluster) -> Vec<TenantId> {
    let due = plan::due(&world.state);
    for (id, tenant) in due.clone() {
        let begin = Begin { id, tenant, operation: world.next_operation() };
        world
            .propose_as(Actor::Controller, Command::Maintenance(MaintenanceCommand::Begin(begin)))
            .outcome
            .unwrap();
    }
    due.into_iter().map(|(_, tenant)| tenant).collect()
}

fn operation_of(world: &TestCluster, number: u64) -> OperationId {
    run(world).running[&tenant(number)].clone().unwrap()
}

#[test]
fn maintenance_is_throttled_per_group_and_a_retry_repeats_only_unfinished_tenants() {
    let mut world = cluster();
    world.propose(start(1, Kind::Vacuum, &[1, 2, 3])).outcome.unwrap();
    assert_eq!(advance(&mut world), [tenant(1), tenant(3)]);
    world.propose(start(2, Kind::Analyze, &[2])).outcome.unwrap();
    assert_eq!(advance(&mut world), [], "another run does not double a group's load");

    let operation = operation_of(&world, 1);
    world.finish(&operation);
    let operation = operation_of(&world, 3);
    world.fail_at(&operation, Goal::Maintain, "TABLE_NOT_FOUND");
    assert_eq!(advance(&mut world), [tenant(2)]);
    let last = operation_of(&world, 2);
    world.propose(manage(MaintenanceCommand::Cancel)).outcome.unwrap();
    assert_eq!(run(&world).outcome(), None, "the undo has not run yet");
    assert_refused(world.propose(manage(MaintenanceCommand::Retry)).outcome, "still cleaning up");
    world.finish(&last);
    assert_eq!(run(&world).outcome(), Some(Outcome::Cancelled));
    assert_eq!(run(&world).results[&tenant(3)].code, "TABLE_NOT_FOUND");

    world.propose(manage(MaintenanceCommand::Retry)).outcome.unwrap();
    assert_eq!(advance(&mut world), [tenant(2), tenant(3)]);
    for number in [2, 3] {
        let operation = operation_of(&world, number);
        world.finish(&operation);
    }
    assert_eq!(run(&world).outcome(), Some(Outcome::Done));
}

#[test]
fn maintenance_waits_for_a_backup_or_an_unreachable_agent_and_skips_a_deleted_tenant() {
    let mut world = cluster();
    world.propose(start(1, Kind::Vacuum, &[1])).outcome.unwrap();
    advance(&mut world);
    let first = operation_of(&world, 1);
    let backup = world.start_backup(1).unwrap();
    world.finish(&first);
    assert!(run(&world).waiting.contains(&tenant(1)));
    world.finish(&backup);

    world.propose_as(Actor::Controller, silence::command(&["vn-1"], &[]));
    assert_eq!(advance(&mut world), []);
    world.propose_as(Actor::Controller, silence::command(&[], &["vn-1"]));
    let delete = world.start_delete(1, true).unwrap();
    assert_eq!(advance(&mut world), []);
    world.finish(&delete);
    assert!(run(&world).ended.is_some() && !run(&world).has(&tenant(1)));
    assert_eq!(run(&world).deleted, 1);
}

#[test]
fn a_warning_about_leftovers_is_kept_when_maintenance_is_preempted_and_then_cancelled() {
    let mut world = cluster();
    world.propose(start(1, Kind::Reindex, &[1])).outcome.unwrap();
    advance(&mut world);
    let id = operation_of(&world, 1);
    world.start_backup(1).unwrap();
    let undone = Report {
        proof: vec!["warning: a copy was left".into(), "the work has stopped".into()],
        ..world.step_report(&id, operation::Outcome::Done).unwrap()
    };
    world.propose_report(undone).outcome.unwrap();
    assert!(run(&world).waiting.contains(&tenant(1)));
    world.propose(manage(MaintenanceCommand::Cancel)).outcome.unwrap();
    assert_eq!(run(&world).results[&tenant(1)].detail, "warning: a copy was left");
}

#[test]
fn maintenance_fails_at_once_for_tenants_whose_agent_is_too_old() {
    let mut world = cluster();
    announce(&mut world, "eu-1", &[]);
    assert_refused(world.propose(start(1, Kind::Vacuum, &[3])).outcome, "upgrade agent eu-1");
    assert_refused(world.propose(start(1, Kind::Vacuum, &[])).outcome, "no active or suspended tenant");
    world.propose(start(1, Kind::Vacuum, &[1, 3])).outcome.unwrap();
    assert_eq!(run(&world).results[&tenant(3)].outcome, Outcome::Failed);
    assert_eq!(advance(&mut world), [tenant(1)]);
}

#[test]
fn maintenance_records_the_invalid_indexes_for_the_undo_of_a_reindex() {
    let mut world = cluster();
    world.propose(start(1, Kind::Reindex, &[1])).outcome.unwrap();
    advance(&mut world);
    let id = operation_of(&world, 1);
    let listed = Report {
        result: Some(StepResult::InvalidIndexes(vec![16_400])),
        ..world.step_report(&id, operation::Outcome::Done).unwrap()
    };
    world.propose_report(listed).outcome.unwrap();
    assert!(world.op(&id).is_running(Goal::Maintain));
    world.propose(manage(MaintenanceCommand::Cancel)).outcome.unwrap();
    assert_eq!(world.op(&id).open_step().unwrap().1, Direction::Undo);
    let Some(Task::Maintain(task)) = world.op(&id).task.as_deref() else { panic!("not a maintenance task") };
    assert_eq!(task.invalid_before, Some(vec![16_400]));
}

#[test]
fn a_maintenance_check_succeeds_only_with_a_clean_result_from_after_the_request() {
    let mut world = cluster();
    announce(&mut world, "vn-1", &[integrity::CAPABILITY]);
    let (requested, now) = (Stamp(1_000), Stamp(2_000));
    let fresh = Check { checked: Some(requested), ..Check::default() };
    let text = || Some("visits".to_owned());
    for (check, is_unanswered, expected) in [
        (fresh.clone(), false, "intact on vn-1"),
        (fresh.clone(), true, "pending"),
        (Check { is_pending: true, ..fresh.clone() }, false, "pending"),
        (Check { checked: Some(Stamp(999)), ..fresh.clone() }, false, "lost"),
        (Check { damage: text(), ..fresh.clone() }, false, "damaged on vn-1: visits"),
        (Check { error: text(), ..fresh.clone() }, false, "not checked on vn-1: visits"),
    ] {
        let mut reports = Reports::default();
        reports.insert(crate::fixture::name("vn-1"), [(tenant(1).to_string(), check)].into(), now);
        let known = &world.state.tenants[&tenant(1)];
        let found = match check::verdict(&world.state, known, &reports, (requested, now), |_| is_unanswered) {
            Verdict::Pending => "pending".to_owned(),
            Verdict::Lost => "lost".to_owned(),
            Verdict::Ended(result) => {
                assert_eq!(result.outcome == Outcome::Done, expected.starts_with("intact"));
                result.detail
            }
        };
        assert_eq!(found, expected);
    }
}
