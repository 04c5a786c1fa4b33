//! Tests the templates, versions and rollouts of channels that migrate by running a command instead of SQL files.

use reeve_domain::ids::RolloutId;
use reeve_domain::machine::operation::{self, Goal, Outcome, Report};
use reeve_domain::schema::migration::MigrationCommand;
use reeve_domain::schema::migration::build_template::{Build, Template};
use reeve_domain::schema::migration::migrate::{self, LockLimits};
use reeve_domain::schema::migration::rollout::{Action, Budget, Exec, NO_RUNNER, Start, Status};
use reeve_domain::schema::migration::versions::for_onboarding;
use reeve_domain::{Applied, Command, OperationId, TenantId};

use super::fixture::*;
use crate::fixture::schema::{file, push_of, upload};
use crate::fixture::{TestCluster, name};

pub fn build(world: &TestCluster, serial: u64, version: &str) -> MigrationCommand {
    let mut create = world.order(serial, &format!("template-{serial}"), "vn", None);
    create.regions.clear();
    let template = Template { version: version.into(), extensions: vec!["vector".into()] };
    MigrationCommand::BuildTemplate(Box::new(Build { create, template }))
}

pub fn order(serial: u64, version: &str) -> Exec {
    Exec {
        start: Start { id: RolloutId::from_random(serial), version: version.into(), ..one_wave() },
        template: Some(file(version)),
        jobs: 8,
        skip_failed: false,
    }
}

fn exec(world: &mut TestCluster, order: Exec) -> Applied {
    world.propose(upload(&order.start.version));
    world.propose(Command::Migration(MigrationCommand::ExecRollout(Box::new(order))))
}

fn empty() -> TestCluster {
    let mut world = TestCluster::with_regions(&["vn", "eu"]);
    for agent in AGENTS {
        world.report_folders(agent, &[]);
        announce(&mut world, agent, &["run_command"]);
    }
    world
}

/// A cluster whose channel has six versions, with three tenants in `vn` at version 6.
fn with_tenants() -> TestCluster {
    let mut world = empty();
    for serial in 1..=6 {
        exec(&mut world, order(serial, &format!("r{serial}"))).outcome.unwrap();
    }
    for number in 1..=3 {
        onboard(&mut world, number, "vn");
    }
    world
}

fn refusal(applied: Applied) -> String {
    applied.outcome.unwrap_err().to_string()
}

/// Reports the open step as failed, and then finishes the operation's rollback.
fn fail_with(world: &mut TestCluster, operation: &OperationId, code: &str) {
    let report = Report { code: code.into(), ..world.report_of(operation, Outcome::Failed).unwrap() };
    world.propose_report(report).outcome.unwrap();
    while world.report(operation, Outcome::Done).is_some() {}
}

fn holder(world: &TestCluster, tenant: &TenantId) -> OperationId {
    world.state.holder(tenant).unwrap().id.clone()
}

#[test]
fn a_template_tenant_is_never_active_and_is_removed_whichever_step_fails() {
    for failing in 0..=9 {
        let mut world = empty();
        world.propose(Command::Migration(build(&world, 50, "r1"))).outcome.unwrap();
        let id = world.operation(50);
        for _ in 0..failing {
            assert!(!world.state.tenants[&tenant(50)].has_database());
            world.report(&id, Outcome::Done).unwrap().outcome.unwrap();
        }
        let expected = match failing {
            9 => operation::Status::Done,
            _ => {
                fail_with(&mut world, &id, "COMMAND_FAILED");
                operation::Status::Undone
            }
        };
        assert_eq!(world.state.operations[&id].status, expected, "{failing}");
        assert!(world.state.tenants.is_empty() && world.state.schemas.is_empty(), "{failing}");
    }
}

#[test]
fn a_template_is_built_on_a_group_that_hosts_the_channels_tenants_and_supports_run_command() {
    let mut world = with_tenants();
    assert!(
        refusal(world.propose(Command::Migration(build(&world, 50, "r6")))).contains("name a new version")
    );
    world.propose(Command::Migration(build(&world, 50, "r7"))).outcome.unwrap();
    assert_eq!(world.state.tenants[&tenant(50)].placement.group, name("vn-1"));
    announce(&mut world, "vn-1", &["change_schema"]);
    assert!(refusal(world.propose(Command::Migration(build(&world, 51, "r7")))).contains("run_command"));
    assert!(refusal(exec(&mut world, order(7, "r7"))).contains("run_command"));
    assert_eq!(world.state.schemas[&name("ehr")].versions.len(), 6);
}

#[test]
fn a_rollout_obeys_its_job_limit_and_pauses_if_no_runner_executes_the_command() {
    let mut world = with_tenants();
    // This becomes the seventh version, although it is named `v2`.
    let two_jobs = |serial| Exec { jobs: 2, ..order(serial, "v2") };
    exec(&mut world, two_jobs(7)).outcome.unwrap();
    let started = round(&mut world);
    assert_eq!((started.len(), round(&mut world).len()), (2, 0));
    assert!(world.state.holder(&started[0]).unwrap().is_running(Goal::RunCommand));
    succeed(&mut world, &started[0]);

    let waiting = holder(&world, &started[1]);
    fail_with(&mut world, &waiting, NO_RUNNER);
    let paused = latest(&world);
    assert!(paused.status == Status::Halted && paused.failures.is_empty(), "{paused:?}");
    assert!(refusal(exec(&mut world, order(8, "r8"))).contains("one rollout at a time"));
    assert!(
        refusal(world.propose(Command::Migration(build(&world, 50, "r8")))).contains("one rollout at a time")
    );

    exec(&mut world, two_jobs(9)).outcome.unwrap();
    assert_eq!(latest(&world).id, RolloutId::from_random(7));
    run_to_end(&mut world);
    assert_eq!(versions(&world), [7, 7, 7]);
    assert!(refusal(manage(&mut world, Action::Rollback)).contains("--name NEW"));
}

#[test]
fn a_failed_command_counts_against_the_failure_budget_and_its_tenant_can_be_skipped() {
    let mut world = with_tenants();
    exec(&mut world, Exec { jobs: 1, ..order(7, "r7") }).outcome.unwrap();
    let started = round(&mut world);
    let failing = holder(&world, &started[0]);
    fail_with(&mut world, &failing, "COMMAND_FAILED");
    assert!(latest(&world).detail.contains("failure budget"));
    assert_eq!(latest(&world).failures[&started[0]].detail, "it broke");
    exec(&mut world, Exec { skip_failed: true, ..order(8, "r7") }).outcome.unwrap();
    run_to_end(&mut world);
    assert_eq!(versions(&world), [6, 7, 7]);

    exec(&mut world, Exec { template: None, ..order(9, "r7") }).outcome.unwrap();
    run_to_end(&mut world);
    assert_eq!(versions(&world), [7, 7, 7]);
}

/// Returns the schema version that a new tenant would get.
fn for_new_tenants(world: &TestCluster) -> u32 {
    for_onboarding(&world.state, &world.state.tenants[&tenant(3)])
}

#[test]
fn an_aborted_version_is_not_used_for_new_tenants_or_for_the_next_template() {
    for migrated in [0, 1] {
        let mut world = with_tenants();
        let one_job = Exec { jobs: 1, ..order(7, "r7") };
        exec(&mut world, one_job).outcome.unwrap();
        for _ in 0..migrated {
            let started = round(&mut world);
            succeed(&mut world, &started[0]);
        }
        assert_eq!(for_new_tenants(&world), 6);
        manage(&mut world, Action::Abort).outcome.unwrap();
        assert_eq!(for_new_tenants(&world), 6);
        assert!(refusal(exec(&mut world, order(8, "r7"))).contains("was aborted"));

        world.propose(Command::Migration(build(&world, 50, "r8"))).outcome.unwrap();
        assert_eq!(for_onboarding(&world.state, &world.state.tenants[&tenant(50)]), 6);
        while world.report(&world.operation(50), Outcome::Done).is_some() {}
        exec(&mut world, order(8, "r8")).outcome.unwrap();
        run_to_end(&mut world);
        assert_eq!((versions(&world), for_new_tenants(&world)), (vec![8, 8, 8], 8));
    }
}

#[test]
fn a_version_that_failed_in_every_tenant_is_used_for_new_tenants_only_after_a_successful_retry() {
    let mut world = with_tenants();
    let mut tolerant = order(7, "r7");
    tolerant.start.max_failures = Budget::Percent(100);
    exec(&mut world, tolerant).outcome.unwrap();
    for started in round(&mut world) {
        let failing = holder(&world, &started);
        fail_with(&mut world, &failing, "COMMAND_FAILED");
    }
    run_to_end(&mut world);
    assert_eq!((versions(&world), for_new_tenants(&world)), (vec![6, 6, 6], 6));

    exec(&mut world, order(8, "r7")).outcome.unwrap();
    run_to_end(&mut world);
    assert_eq!(for_new_tenants(&world), 7);
}

#[test]
fn only_the_newest_dumps_and_those_in_use_are_kept() {
    let mut world = with_tenants();
    for serial in 7..=12 {
        exec(&mut world, order(serial, &format!("r{serial}"))).outcome.unwrap();
        manage(&mut world, Action::Abort).outcome.unwrap();
    }
    let versions = world.state.schemas[&name("ehr")].versions.iter();
    let kept: Vec<&str> = versions.filter(|one| !one.file.chunks.is_empty()).map(|one| &*one.name).collect();
    assert_eq!(kept, ["r6", "r8", "r9", "r10", "r11", "r12"]);
}

#[test]
fn a_channel_cannot_mix_migration_commands_and_sql_files() {
    let mut world = with_tenants();
    let migrate = migrate::Request {
        tenant: tenant(1),
        operation: new_operation(&world),
        version: String::new(),
        locks: LockLimits::default(),
        repair: None,
        turn: Default::default(),
        accept_data_loss: false,
    };
    let advice = "reeve rollout exec ehr --name r6";
    assert!(refusal(world.propose(Command::Migration(MigrationCommand::Migrate(migrate)))).contains(advice));
    assert!(refusal(start(&mut world, one_wave())).contains(advice));
    assert!(world.push("a", push_of("a")).unwrap_err().to_string().contains(advice));
    assert!(refusal(exec(&mut world, order(7, "r2"))).contains("an earlier version"));
    let without = Exec { template: None, ..order(7, "r7") };
    assert!(refusal(exec(&mut world, without)).contains("is required"));
    let lost = Exec { template: Some(file("lost")), ..order(7, "r7") };
    assert!(refusal(exec(&mut world, lost)).contains("is not uploaded"));

    assert!(refusal(exec(&mut cluster(), order(7, "r7"))).contains("a channel of SQL files"));
}
