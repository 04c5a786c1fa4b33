//! Tests of adopting, sealing and releasing databases, and the helpers that they share.

mod lifecycle;
mod other_features;
mod registry_restore;

use reeve_domain::group::{Facts, admission};
use reeve_domain::machine::operation::{Goal, Outcome, Report, Status, StepResult};
use reeve_domain::schema::Support;
use reeve_domain::tenant::adoption::adopt::TakenOver;
use reeve_domain::tenant::adoption::{self, AdoptionCommand};
use reeve_domain::{Actor, Answer, Command, OperationId, Refusal, State, Tenant};

use crate::backup::fixture::{add_store, announce, tenant};
use crate::fixture::schema::push_of;
use crate::fixture::{TestCluster, external, name};
use crate::schema::migrations::fixture::VERSIONS;

const DATABASE: &str = "Acme Shop";

/// Makes these the facts of an agent that supports every step.
fn capable(facts: &mut Facts) {
    facts.steps = Goal::ALL.into_iter().map(|goal| goal.as_str().to_owned()).collect();
    facts.schemas = Some(Support { folders: [(name("ehr"), 7)].into() });
}

fn add_group(world: &mut TestCluster) {
    world.add_external("rds-1", "rds", "vn");
    world.report_external("rds-1", capable).outcome.unwrap();
}

/// A cluster with the own group vn-1, the external group rds, and a channel of seven versions. It has no backup store.
fn cluster() -> TestCluster {
    let mut world = TestCluster::with_regions(&["vn"]);
    announce(&mut world, "vn-1");
    add_group(&mut world);
    world.push(VERSIONS, push_of(VERSIONS)).unwrap();
    world
}

/// Like `cluster`, but with a backup store, and with `DATABASE` adopted as tenant 1.
fn adopted() -> TestCluster {
    let mut world = cluster();
    world.backup(add_store("vn", "vn")).unwrap();
    let adoption = adopt(&mut world, 1, DATABASE).unwrap();
    assert_eq!(world.finish(&adoption), Status::Done);
    world
}

fn request(number: u64, database: &str) -> adoption::adopt::Start {
    adoption::adopt::Start {
        create: TestCluster::default().order(number, &format!("shop-{number}"), "vn", None),
        group: name("rds"),
        database: database.to_owned(),
        schema_version: None,
    }
}

fn send(world: &mut TestCluster, command: AdoptionCommand) -> Result<OperationId, Refusal> {
    match world.propose(Command::Adoption(command)).outcome? {
        Answer::Operation { operation, .. } => Ok(operation),
        other => panic!("the answer is {other:?}"),
    }
}

fn adopt(world: &mut TestCluster, number: u64, database: &str) -> Result<OperationId, Refusal> {
    send(world, AdoptionCommand::Adopt(Box::new(request(number, database))))
}

fn seal_order(number: u64, operation: OperationId) -> AdoptionCommand {
    AdoptionCommand::Seal(adoption::seal::Start {
        tenant: tenant(number),
        operation,
        force: true,
        turn: Default::default(),
    })
}

fn release_order(number: u64, operation: OperationId) -> AdoptionCommand {
    AdoptionCommand::Release(adoption::release::Start {
        tenant: tenant(number),
        operation,
        turn: Default::default(),
    })
}

fn start_seal(world: &mut TestCluster, number: u64) -> Result<OperationId, Refusal> {
    let order = seal_order(number, world.next_operation());
    send(world, order)
}

fn start_release(world: &mut TestCluster, number: u64) -> Result<OperationId, Refusal> {
    let order = release_order(number, world.next_operation());
    send(world, order)
}

fn seal(world: &mut TestCluster) {
    let operation = start_seal(world, 1).unwrap();
    assert_eq!(world.finish(&operation), Status::Done);
}

fn release(world: &mut TestCluster) {
    let operation = start_release(world, 1).unwrap();
    assert_eq!(world.finish(&operation), Status::Done);
}

fn suspend(world: &mut TestCluster) -> Result<Answer, Refusal> {
    world.propose(Command::SuspendTenant { tenant: tenant(1), etag: String::new() }).outcome
}

fn resume(world: &mut TestCluster) -> Result<Answer, Refusal> {
    world.propose(Command::ResumeTenant { tenant: tenant(1), etag: String::new() }).outcome
}

fn first(state: &State) -> &Tenant {
    state.tenant(&tenant(1)).unwrap()
}

/// Whether the agent admits tenant 1, and so its old logins.
fn is_admitted(state: &State) -> bool {
    admission::tenants(state, &name("rds")).any(|one| *one.tenant == tenant(1) && !one.blocked)
}

/// Reports this result for the step `take_over_database`.
fn take_over(world: &mut TestCluster, operation: &OperationId, taken: TakenOver) {
    world.run_until(operation, Goal::TakeOverDatabase);
    let report = world.step_report(operation, Outcome::Done).unwrap();
    world
        .propose_report(Report { result: Some(StepResult::DatabaseTakenOver(taken)), ..report })
        .outcome
        .unwrap();
}

/// A sample of each command, and of the step's result.
pub fn commands() -> Vec<(&'static str, Command)> {
    let command = adoption::adopt::Start { schema_version: Some(3), ..request(1, DATABASE) };
    let mut world = cluster();
    let operation = adopt(&mut world, 1, DATABASE).unwrap();
    let taken = TakenOver {
        schema_version: 3,
        schema_checksum: "c0ffee".into(),
        later_versions: vec![5],
        locale: Some("vi-VN".into()),
        database_settings: [("timezone".to_owned(), "UTC".to_owned())].into(),
    };
    let report = world.report_of(&operation, Outcome::Done).unwrap();
    let report = Report { result: Some(StepResult::DatabaseTakenOver(taken)), ..report };
    vec![
        ("Adoption.Adopt", Command::Adoption(AdoptionCommand::Adopt(Box::new(command)))),
        ("Adoption.Seal", Command::Adoption(seal_order(1, OperationId::from_random(2)))),
        ("Adoption.Release", Command::Adoption(release_order(1, OperationId::from_random(3)))),
        ("ReportStep.database_taken_over", Command::ReportStep(report)),
    ]
}

pub fn add_to_log(world: &mut TestCluster) {
    let serial = world.serial;
    world.propose(external::mint(serial, "legacy-1", "legacy", "vn", true));
    world.propose_as(Actor::Joiner, external::redeem(serial, true));
    world.report_external("legacy-1", capable);
    // The log has rotated the keys, so the secrets must be encrypted with the current key.
    let secret = world.state.cluster.audit_key.clone().unwrap();
    let adopt = |number: u64, database: &str| {
        let mut command = adoption::adopt::Start { group: name("legacy"), ..request(number, database) };
        let create = &mut command.create;
        (create.credential_a, create.credential_b) = (secret.clone(), secret.clone());
        create.audit_key = secret.clone();
        AdoptionCommand::Adopt(Box::new(command))
    };
    let orders = [
        adopt(950, "postgres"),
        adopt(950, DATABASE),
        adopt(951, DATABASE),
        seal_order(950, OperationId::from_random(952)),
        release_order(950, OperationId::from_random(953)),
    ];
    for command in orders {
        if let Ok(operation) = send(world, command) {
            world.finish(&operation);
        }
    }
}
