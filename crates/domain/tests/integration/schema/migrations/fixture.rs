//! A cluster with a pushed channel, and helpers that act as its controller and its agents.

use reeve_domain::group::ReportMember;
use reeve_domain::ids::RolloutId;
use reeve_domain::machine::operation::{Outcome, Report, StepResult};
use reeve_domain::monitoring::alert;
use reeve_domain::monitoring::alert_rules::{AlertInputs, evaluate};
use reeve_domain::monitoring::health::AgeLimits;
use reeve_domain::schema::migration::MigrationCommand;
use reeve_domain::schema::migration::migrate::{self, Changed, LockLimits};
use reeve_domain::schema::migration::plan::{Decision, plan};
use reeve_domain::schema::migration::rollout::{
    self, Action, Advance, Budget, Canary, Manage, Move, Rollout, Selection, Start,
};
use reeve_domain::tenant::counts::TenantCounts;
use reeve_domain::{Actor, Applied, Command, OperationId, Stamp, TenantId};

use crate::fixture::schema::push_of;
use crate::fixture::{TestCluster, name};

/// The channel's seven migrations. The simulated agents create each tenant at version 6, so every tenant starts one
/// version behind.
pub const VERSIONS: &str = "a b c d e f g";
pub const AGENTS: [&str; 2] = ["vn-1", "eu-1"];

/// A cluster with tenants 1 to 3 in region `vn` and tenants 4 to 6 in `eu`. Odd-numbered tenants have the label
/// `tier=free`, and even-numbered tenants have `tier=paid`.
pub fn cluster() -> TestCluster {
    let mut world = TestCluster::with_regions(&["vn", "eu"]);
    for agent in AGENTS {
        world.report_folders(agent, &[]);
        announce(&mut world, agent, &["change_schema", "check_drift"]);
    }
    world.push(VERSIONS, push_of(VERSIONS)).unwrap();
    for number in 1..=6 {
        onboard(&mut world, number, if number <= 3 { "vn" } else { "eu" });
    }
    world
}

pub fn onboard(world: &mut TestCluster, number: u64, region: &str) {
    let mut command = world.order(number, &format!("clinic-{number}"), region, None);
    let tier = if number % 2 == 1 { "free" } else { "paid" };
    command.labels.insert("tier".into(), tier.into());
    world.propose(Command::CreateTenant(command)).outcome.unwrap();
    while world.report(&world.operation(number), Outcome::Done).is_some() {}
}

pub fn announce(world: &mut TestCluster, agent: &str, steps: &[&str]) {
    let agent = name(agent);
    let mut facts = world.state.groups[&agent].members[0].facts.clone();
    facts.steps = steps.iter().map(|step| (*step).to_owned()).collect();
    world.propose(Command::ReportMember(ReportMember { agent, facts }));
}

pub fn tenant(number: u64) -> TenantId {
    TenantId::from_random(number)
}

/// A request for a rollout that migrates all tenants in one wave.
pub fn one_wave() -> Start {
    Start {
        id: RolloutId::from_random(1),
        channel: name("ehr"),
        version: String::new(),
        accept_data_loss: false,
        selection: Selection::default(),
        canary: Canary::Count(0),
        waves: Vec::new(),
        per_instance: 4,
        max_failures: Budget::Count(0),
        soak_ms: 0,
        locks: LockLimits::default(),
        max_errors: None,
        watch: None,
    }
}

pub fn start(world: &mut TestCluster, command: Start) -> Applied {
    world.propose(Command::Migration(MigrationCommand::StartRollout(Box::new(command))))
}

pub fn manage(world: &mut TestCluster, action: Action) -> Applied {
    let rollout = "ehr".to_owned();
    world.propose(Command::Migration(MigrationCommand::ManageRollout(Manage {
        rollout,
        action,
        accept_data_loss: false,
        reason: String::new(),
    })))
}

pub fn latest(world: &TestCluster) -> &Rollout {
    rollout::find(&world.state, "ehr").unwrap()
}

pub fn decide(world: &TestCluster, agents: &[&str]) -> Decision {
    plan(&world.state, latest(world), &world.liveness_of(agents), Stamp(world.now))
}

pub fn advance(world: &mut TestCluster, next: Move) {
    let rollout = latest(world).id.clone();
    let command = MigrationCommand::AdvanceRollout(Advance { rollout, next });
    world.propose_as(Actor::Controller, Command::Migration(command)).outcome.unwrap();
}

pub fn new_operation(world: &TestCluster) -> OperationId {
    OperationId::from_random(1_000 + world.serial)
}

/// Runs one round of the controller. Returns the tenants whose migrations started in that round.
pub fn round(world: &mut TestCluster) -> Vec<TenantId> {
    match decide(world, &AGENTS) {
        Decision::Migrate(tenants) => {
            for tenant in tenants.iter().cloned() {
                let operation = new_operation(world);
                advance(world, Move::Migrate { tenant, operation });
            }
            return tenants;
        }
        Decision::EndWave => advance(world, Move::EndWave),
        Decision::Wait(_) => {}
    }
    Vec::new()
}

/// Runs the rollout until it ends, with every migration succeeding.
pub fn run_to_end(world: &mut TestCluster) {
    for _ in 0..20 {
        for tenant in round(world) {
            succeed(world, &tenant);
        }
    }
    assert!(!latest(world).is_open(), "{:?}", decide(world, &AGENTS));
}

pub fn report(world: &mut TestCluster, operation: &OperationId, result: StepResult) {
    let report = Report { result: Some(result), ..world.report_of(operation, Outcome::Done).unwrap() };
    world.propose_report(report).outcome.unwrap();
}

fn at_version(version: u32, is_complete: bool) -> StepResult {
    StepResult::SchemaChanged(Changed {
        version,
        checksum: "c0ffee".into(),
        started: Some(Stamp(1_000)),
        is_complete,
        half_applied: None,
    })
}

pub fn succeed(world: &mut TestCluster, tenant: &TenantId) {
    let operation = world.state.holder(tenant).unwrap().id.clone();
    let goal = latest(world).goal(tenant);
    report(world, &operation, at_version(goal, true));
}

/// Migrates a tenant to `version` outside any rollout.
pub fn migrate_alone(world: &mut TestCluster, number: u64, version: u32) {
    let request = migrate_request(world, number, version);
    let operation = request.operation.clone();
    world.propose(Command::Migration(MigrationCommand::Migrate(request))).outcome.unwrap();
    report(world, &operation, at_version(version, true));
}

pub fn migrate_request(world: &TestCluster, number: u64, version: u32) -> migrate::Request {
    migrate::Request {
        tenant: tenant(number),
        operation: new_operation(world),
        version: version.to_string(),
        locks: LockLimits::default(),
        repair: None,
        turn: Default::default(),
        accept_data_loss: false,
    }
}

pub fn fail(world: &mut TestCluster, tenant: &TenantId) {
    let operation = world.state.holder(tenant).unwrap().id.clone();
    world.report(&operation, Outcome::Failed).unwrap();
    report(world, &operation, at_version(6, false));
}

pub fn versions(world: &TestCluster) -> Vec<u32> {
    world.state.tenants.values().map(|tenant| tenant.schema.applied).collect()
}

pub fn is_alerting(world: &TestCluster, kind: alert::Kind) -> bool {
    let inputs = AlertInputs {
        liveness: &world.liveness_of(&AGENTS),
        stats: &Default::default(),
        tenant_counts: &TenantCounts::of(&world.state),
    };
    let evaluation = evaluate(&world.state, inputs, AgeLimits { credential_ms: 0 }, Stamp(world.now));
    evaluation.wrong.values().any(|alert| alert.kind == kind)
}
