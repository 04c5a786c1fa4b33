//! Tests the queue of operations. An operation waits while its tenant is busy, or while its server or region is at the
//! limit of running operations. The most urgent operation starts first.

use std::collections::BTreeMap;

use reeve_domain::access::principal::JoinKind;
use reeve_domain::access::role::Role;
use reeve_domain::audit::decode;
use reeve_domain::cluster::registry_restore::{Restore, restore};
use reeve_domain::group::liveness::AgentLiveness;
use reeve_domain::machine::operation::plan::{OperationDecision, decide_next, orders_for};
use reeve_domain::machine::operation::{
    Goal, Limits, Outcome, Priority, QUEUED_MAX, QUEUED_PER_TENANT_MAX, SchedulingOptions, SetLimits,
    StartOperation, Status, plan_queue,
};
use reeve_domain::tenant::credential::{CredentialRead, NextCredential, Rotate, Slot};
use reeve_domain::tenant::isolation::Scan;
use reeve_domain::{Actor, Applied, Command, Event, OperationId, Refusal, Stamp, TenantId};

use crate::fixture::{self, TestCluster, name};

const QUEUE: SchedulingOptions = SchedulingOptions { queue: true, priority: Priority::Normal };

fn status(world: &TestCluster, serial: u64) -> Status {
    world.state.operations[&OperationId::from_random(serial)].status
}

fn ward(serial: u64) -> String {
    format!("ward-{serial}")
}

/// Creates an active tenant.
fn served(world: &mut TestCluster, serial: u64, region: &str) {
    world.create(serial, &ward(serial), region, None);
    finish(world, serial);
}

fn finish(world: &mut TestCluster, serial: u64) {
    while world.report(&OperationId::from_random(serial), Outcome::Done).is_some() {}
    assert_eq!(status(world, serial), Status::Done);
}

fn scan(world: &mut TestCluster, serial: u64, tenant: u64, scheduling: SchedulingOptions) -> Applied {
    world.now += 1;
    world.propose(Command::ScanTenant(Scan {
        tenant: TenantId::from_random(tenant),
        operation: OperationId::from_random(serial),
        turn: scheduling,
    }))
}

fn urgent(priority: Priority) -> SchedulingOptions {
    SchedulingOptions { queue: false, priority }
}

fn waits_for(world: &TestCluster, serial: u64) -> String {
    let operation = &world.state.operations[&OperationId::from_random(serial)];
    match decide_next(&world.state, operation, &AgentLiveness::default(), Stamp(world.now)) {
        Some(OperationDecision::Wait(reason)) => reason.to_string(),
        other => format!("{other:?}"),
    }
}

#[test]
fn an_operation_on_a_busy_tenant_is_refused_unless_the_caller_asks_to_queue() {
    let mut world = TestCluster::with_regions(&["vn"]);
    served(&mut world, 1, "vn");
    scan(&mut world, 2, 1, SchedulingOptions::default());
    let refused = scan(&mut world, 3, 1, SchedulingOptions::default()).outcome;
    assert!(
        matches!(&refused, Err(Refusal::OperationInProgress { operation, .. }) if *operation == world.operation(2)),
        "{refused:?}"
    );
    scan(&mut world, 4, 1, QUEUE).outcome.unwrap();
    world.delete(5, "ward-1", "ward-1").outcome.unwrap_err();
    assert_eq!((status(&world, 2), status(&world, 4)), (Status::Running, Status::Queued));
    assert!(waits_for(&world, 4).contains(&world.operation(2).to_string()));
    assert!(orders_for(&world.state, &name("vn-1")).iter().all(|o| o.operation != world.operation(4)));
    assert!(
        world.report(&world.operation(4), Outcome::Done).is_none(),
        "a queued operation has no open step"
    );

    // The report that finishes operation 2 also starts operation 4, and watchers get an event for operation 4.
    world.report(&world.operation(2), Outcome::Done);
    let last = world.report(&world.operation(2), Outcome::Done).unwrap();
    assert_eq!((status(&world, 2), status(&world, 4)), (Status::Done, Status::Running));
    assert!(last.events.contains(&Event::Operation(world.operation(4))), "{:?}", last.events);
    finish(&mut world, 4);
    assert_eq!(world.state.tenants[&TenantId::from_random(1)].operation, None);
    assert!(world.state.queued.is_empty());
}

#[test]
fn a_queued_operation_that_is_no_longer_possible_ends_with_a_reason() {
    let mut world = TestCluster::with_regions(&["vn"]);
    served(&mut world, 1, "vn");
    world.delete(2, "ward-1", "ward-1").outcome.unwrap();
    scan(&mut world, 3, 1, QUEUE).outcome.unwrap();
    scan(&mut world, 4, 1, QUEUE).outcome.unwrap();
    finish(&mut world, 2);
    for serial in [3, 4] {
        let ended = &world.state.operations[&OperationId::from_random(serial)];
        assert_eq!(ended.status, Status::Undone);
        assert_eq!(ended.reason, "NOT_POSSIBLE_ANY_MORE");
        assert!(ended.detail.starts_with("no tenant "), "{}", ended.detail);
    }
    assert!(world.state.queued.is_empty() && world.state.open.is_empty());
}

#[test]
fn a_tenant_is_busy_even_while_its_operation_is_waiting_for_the_server() {
    let mut world = TestCluster::with_regions(&["vn"]);
    served(&mut world, 1, "vn");
    served(&mut world, 2, "vn");
    world.limit(1, 64);
    scan(&mut world, 10, 2, SchedulingOptions::default());
    // This scan has locked its tenant, and waits until the server is below its limit.
    scan(&mut world, 11, 1, SchedulingOptions::default()).outcome.unwrap();
    let refused = scan(&mut world, 12, 1, SchedulingOptions::default()).outcome;
    assert!(
        matches!(refused, Err(Refusal::OperationInProgress { operation, .. }) if operation == world.operation(11))
    );
}

#[test]
fn a_server_runs_up_to_its_limit_and_the_most_urgent_operation_starts_next() {
    let mut world = TestCluster::with_regions(&["vn", "eu"]);
    for serial in 1..=5 {
        served(&mut world, serial, "vn");
    }
    served(&mut world, 6, "eu");
    world.limit(2, 64).outcome.unwrap();
    scan(&mut world, 11, 1, SchedulingOptions::default());
    scan(&mut world, 12, 2, SchedulingOptions::default());
    scan(&mut world, 13, 3, urgent(Priority::Background));
    scan(&mut world, 14, 4, urgent(Priority::Normal));
    scan(&mut world, 15, 5, urgent(Priority::Urgent));
    scan(&mut world, 16, 6, SchedulingOptions::default());
    let all = |world: &TestCluster| (11..=16).map(|n| status(world, n)).collect::<Vec<_>>();
    use Status::{Done, Queued, Running};
    assert_eq!(all(&world), [Running, Running, Queued, Queued, Queued, Running]);
    assert_eq!(waits_for(&world, 13), "the queue: server vn-1 is at its limit of running operations");

    for (done, expected) in [
        (11, [Done, Running, Queued, Queued, Running, Running]),
        (12, [Done, Done, Queued, Running, Running, Running]),
        (14, [Done, Done, Running, Done, Running, Running]),
    ] {
        finish(&mut world, done);
        assert_eq!(all(&world), expected, "after {done}");
    }
}

#[test]
fn time_in_the_queue_does_not_count_towards_a_steps_timeout() {
    let mut world = TestCluster::with_regions(&["vn"]);
    served(&mut world, 1, "vn");
    served(&mut world, 2, "vn");
    world.limit(1, 64);
    scan(&mut world, 11, 1, SchedulingOptions::default());
    scan(&mut world, 12, 2, SchedulingOptions::default());
    world.now += 30_000;
    finish(&mut world, 11);
    let step = &world.state.operations[&world.operation(12)].steps[0];
    assert_eq!(step.started, Some(Stamp(world.now)));
    assert!(world.timeout(&world.operation(12)).unwrap().outcome.is_err(), "the step has not timed out yet");
}

#[test]
fn a_stuck_operation_does_not_count_towards_the_limit() {
    let mut world = TestCluster::with_regions(&["vn"]);
    served(&mut world, 1, "vn");
    served(&mut world, 2, "vn");
    world.limit(1, 64);
    world.delete(11, "ward-1", "ward-1").outcome.unwrap();
    scan(&mut world, 12, 2, SchedulingOptions::default());
    assert_eq!(status(&world, 12), Status::Queued);
    world.report(&world.operation(11), Outcome::Failed);
    assert_eq!((status(&world, 11), status(&world, 12)), (Status::Stuck, Status::Running));
}

fn rotate(
    world: &mut TestCluster,
    serial: u64,
    tenant: u64,
    leaked: bool,
    scheduling: SchedulingOptions,
) -> Applied {
    let tenant = TenantId::from_random(tenant);
    let credential = &world.state.tenants[&tenant].credential;
    let next = NextCredential {
        version: credential.version + 1,
        slot: credential.active.other(),
        sealed: fixture::sealed("next"),
    };
    world.now += 1;
    world.propose(Command::RotateCredential(Rotate {
        operation: OperationId::from_random(serial),
        etag: String::new(),
        next,
        leaked,
        grace_ms: 600_000,
        turn: scheduling,
        tenant,
    }))
}

#[test]
fn a_rotation_that_waits_for_clients_does_not_count_towards_the_limit() {
    let mut world = TestCluster::with_regions(&["vn"]);
    served(&mut world, 1, "vn");
    served(&mut world, 2, "vn");
    world.limit(1, 64);
    world.mint("00000000000e", Role::Service, "ehr", None);
    world.redeem("00000000000e", 9, 1, JoinKind::ServiceOrPerson);
    let read =
        CredentialRead { tenant: TenantId::from_random(1), slot: Slot::A, version: 1, instance: "p1".into() };
    let service = Actor::Principal("spiffe://hospital/svc/ehr".into());
    world.propose_as(service, Command::ReadCredential(read)).outcome.unwrap();
    rotate(&mut world, 11, 1, false, SchedulingOptions::default()).outcome.unwrap();
    scan(&mut world, 12, 2, SchedulingOptions::default());
    assert_eq!(status(&world, 12), Status::Queued);
    world.report(&world.operation(11), Outcome::Done);
    let drains = &world.state.operations[&world.operation(11)];
    assert_eq!(drains.open_step().map(|(step, _)| step.goal), Some(Goal::DrainClients));
    assert_eq!(status(&world, 12), Status::Running);
}

#[test]
fn a_leaked_password_is_rotated_first_and_cancelling_a_rotation_discards_the_new_password() {
    let mut world = TestCluster::with_regions(&["vn"]);
    for serial in 1..=3 {
        served(&mut world, serial, "vn");
    }
    world.limit(1, 64);
    scan(&mut world, 11, 1, SchedulingOptions::default());
    scan(&mut world, 12, 2, SchedulingOptions::default());
    rotate(&mut world, 13, 3, true, SchedulingOptions::default()).outcome.unwrap();
    finish(&mut world, 11);
    assert_eq!((status(&world, 12), status(&world, 13)), (Status::Queued, Status::Running));
    rotate(&mut world, 14, 1, false, SchedulingOptions::default()).outcome.unwrap();
    assert!(world.state.operations[&world.operation(14)].wanted.is_some());
    world.cancel(&world.operation(14)).outcome.unwrap();
    assert_eq!(world.state.operations[&world.operation(14)].wanted, None);
    // A new password gets the version after the tenant's current version. Rotation 13 has not published its password
    // yet, so a second rotation would get the same version, and is refused.
    let refused = rotate(&mut world, 15, 3, false, QUEUE).outcome;
    assert!(matches!(refused, Err(Refusal::OperationInProgress { .. })), "{refused:?}");
    world.report(&world.operation(13), Outcome::Done);
    rotate(&mut world, 15, 3, true, QUEUE).outcome.unwrap();
    finish(&mut world, 13);
    finish(&mut world, 15);
    finish(&mut world, 12);
    assert_eq!(world.state.tenants[&TenantId::from_random(3)].credential.version, 3);
}

#[test]
fn a_queued_onboarding_can_be_cancelled_before_it_starts() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.limit(1, 64);
    world.create(1, "ward-1", "vn", None);
    world.create(2, "ward-2", "vn", None).outcome.unwrap();
    assert_eq!(status(&world, 2), Status::Queued);
    world.cancel(&world.operation(2)).outcome.unwrap();
    assert_eq!(status(&world, 2), Status::Undone);
    assert!(world.state.find_tenant("ward-2").is_err());
    world.create(3, "ward-2", "vn", None).outcome.unwrap();
    // The running onboarding counts towards the limit until its rollback has finished.
    world.cancel(&world.operation(1)).outcome.unwrap();
    assert_eq!((status(&world, 1), status(&world, 3)), (Status::Undoing, Status::Queued));
    while world.report(&world.operation(1), Outcome::Done).is_some() {}
    assert_eq!((status(&world, 1), status(&world, 3)), (Status::Undone, Status::Running));
}

#[test]
fn a_queued_deletion_leaves_the_tenant_served_and_can_be_cancelled() {
    let mut world = TestCluster::with_regions(&["vn"]);
    served(&mut world, 1, "vn");
    served(&mut world, 2, "vn");
    world.limit(1, 64);
    let life =
        |world: &TestCluster, serial| world.state.tenants[&TenantId::from_random(serial)].status.as_str();
    scan(&mut world, 11, 1, SchedulingOptions::default());
    world.delete(12, "ward-2", "ward-2").outcome.unwrap();
    assert_eq!((status(&world, 12), life(&world, 2)), (Status::Queued, "active"));
    // The tenant can still be suspended while its deletion is queued.
    let suspend = Command::SuspendTenant { tenant: TenantId::from_random(2), etag: String::new() };
    world.propose(suspend).outcome.unwrap();
    world.cancel(&world.operation(12)).outcome.unwrap();
    assert_eq!((status(&world, 12), life(&world, 2)), (Status::Undone, "suspended"));

    // Scan 11 has locked tenant 1. Queueing and then cancelling a deletion of that tenant must not release the lock.
    let tenant = TenantId::from_random(1);
    let order = |serial| reeve_domain::tenant::Delete {
        tenant: TenantId::from_random(1),
        operation: OperationId::from_random(serial),
        drop_slots: false,
        etag: String::new(),
        confirm: "ward-1".into(),
        turn: QUEUE,
        skip_backup: false,
        skip_drill: false,
    };
    world.propose(Command::DeleteTenant(order(13))).outcome.unwrap();
    world.cancel(&world.operation(13)).outcome.unwrap();
    let held = &world.state.tenants[&tenant];
    assert_eq!((life(&world, 1), held.operation.clone()), ("active", Some(world.operation(11))));

    // The report that finishes scan 11 also starts the queued deletion. Watchers get an event that the deleted tenant
    // is no longer served.
    world.delete(14, "ward-2", "ward-2").outcome.unwrap();
    world.report(&world.operation(11), Outcome::Done);
    let last = world.report(&world.operation(11), Outcome::Done).unwrap();
    assert_eq!((status(&world, 14), life(&world, 2)), (Status::Running, "deleting"));
    let has_event = last.events.iter().any(
        |event| matches!(event, Event::Resolves(r) if r.tenant == TenantId::from_random(2) && !r.serves()),
    );
    assert!(has_event, "{:?}", last.events);
    let record = decode(&last.record.unwrap().canonical).unwrap();
    assert!(record.reason.ends_with(&format!("; {} begun", world.operation(14))), "{}", record.reason);
}

#[test]
fn operations_with_the_same_timestamp_start_in_log_order() {
    let mut world = TestCluster::with_regions(&["vn"]);
    served(&mut world, 1, "vn");
    scan(&mut world, 50, 1, SchedulingOptions::default());
    // Queue these out of id order and without advancing the clock, so that only the log gives their order.
    for serial in [42, 41, 43] {
        let command = Scan {
            tenant: TenantId::from_random(1),
            operation: OperationId::from_random(serial),
            turn: QUEUE,
        };
        world.propose(Command::ScanTenant(command)).outcome.unwrap();
    }
    for (done, next) in [(50, 42), (42, 41), (41, 43)] {
        finish(&mut world, done);
        assert_eq!(status(&world, next), Status::Running, "after {done}");
    }
}

#[test]
fn an_operation_inherits_the_priority_of_a_later_operation_on_the_same_tenant() {
    let mut world = TestCluster::with_regions(&["vn"]);
    for serial in 1..=3 {
        served(&mut world, serial, "vn");
    }
    world.limit(1, 64);
    scan(&mut world, 10, 3, SchedulingOptions::default());
    scan(&mut world, 11, 1, urgent(Priority::Background));
    scan(&mut world, 12, 2, SchedulingOptions::default());
    let behind = SchedulingOptions { queue: true, priority: Priority::Urgent };
    scan(&mut world, 13, 1, behind).outcome.unwrap();
    finish(&mut world, 10);
    assert_eq!((status(&world, 11), status(&world, 12)), (Status::Running, Status::Queued));
    finish(&mut world, 11);
    assert_eq!((status(&world, 13), status(&world, 12)), (Status::Running, Status::Queued));
}

#[test]
fn reporting_a_leaked_password_makes_the_queued_rotation_urgent_and_adds_no_second_rotation() {
    let mut world = TestCluster::with_regions(&["vn"]);
    for serial in 1..=3 {
        served(&mut world, serial, "vn");
    }
    world.limit(1, 64);
    scan(&mut world, 10, 3, SchedulingOptions::default());
    rotate(&mut world, 11, 1, false, urgent(Priority::Background)).outcome.unwrap();
    scan(&mut world, 12, 2, SchedulingOptions::default());
    let refused = rotate(&mut world, 13, 1, false, QUEUE).outcome;
    assert!(
        matches!(refused, Err(Refusal::OperationInProgress { operation, .. }) if operation == world.operation(11))
    );
    rotate(&mut world, 14, 1, true, SchedulingOptions::default()).outcome.unwrap();
    let hastened = &world.state.operations[&world.operation(11)];
    assert_eq!(hastened.priority, Priority::Urgent);
    assert!(hastened.steps.iter().all(|step| step.goal != Goal::DrainClients));
    assert!(!world.state.operations.contains_key(&world.operation(14)));
    finish(&mut world, 10);
    assert_eq!((status(&world, 11), status(&world, 12)), (Status::Running, Status::Queued));
}

#[test]
fn a_registry_restore_cancels_queued_deletions_and_scans() {
    let mut world = TestCluster::with_regions(&["vn"]);
    for serial in 1..=3 {
        served(&mut world, serial, "vn");
    }
    world.limit(1, 64);
    scan(&mut world, 10, 1, SchedulingOptions::default());
    world.delete(11, "ward-2", "ward-2").outcome.unwrap();
    rotate(&mut world, 12, 3, false, SchedulingOptions::default()).outcome.unwrap();
    scan(&mut world, 13, 1, QUEUE).outcome.unwrap();
    world.create(4, "ward-4", "vn", None).outcome.unwrap();
    let order = Restore {
        cluster_id: "c-2".into(),
        admin: "spiffe://hospital/person/bo".into(),
        api_address: "127.0.0.1:7500".into(),
        peer_address: "127.0.0.1:7501".into(),
        salt: [1; 16],
        reason: "lost".into(),
        agent_records: vec![],
        audit_keys: BTreeMap::new(),
        seed: [2; 16],
    };
    restore(&mut world.state, Stamp(world.now), order).unwrap();
    for serial in [11, 13] {
        let ended = &world.state.operations[&world.operation(serial)];
        assert_eq!((ended.status, ended.reason.as_str()), (Status::Undone, "RESTORED"), "{serial}");
    }
    let kept = &world.state.tenants[&TenantId::from_random(2)];
    assert_eq!((kept.status.as_str(), kept.operation.clone()), ("active", None));
    // A queued onboarding and a queued rotation stay in the queue.
    assert_eq!((status(&world, 12), status(&world, 4)), (Status::Queued, Status::Queued));
}

#[test]
fn operations_on_silent_agents_do_not_count_towards_the_regions_limit() {
    let mut world = TestCluster::with_regions(&["vn", "eu"]);
    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    for serial in 1..=4 {
        served(&mut world, serial, "vn");
    }
    let server = |world: &TestCluster, tenant: u64| {
        world.state.tenants[&TenantId::from_random(tenant)].placement.group.clone()
    };
    let (first, second): (Vec<u64>, Vec<u64>) = (1..=4).partition(|n| server(&world, *n) == name("vn-1"));
    assert_eq!((first.len(), second.len()), (2, 2), "each tenant goes to the emptiest server");
    world.limit(8, 2);
    scan(&mut world, 11, first[0], SchedulingOptions::default());
    scan(&mut world, 12, first[1], SchedulingOptions::default());
    scan(&mut world, 13, second[0], SchedulingOptions::default());
    scan(&mut world, 14, second[1], SchedulingOptions::default());
    let queued = |world: &TestCluster| (status(world, 13), status(world, 14));
    assert_eq!(queued(&world), (Status::Queued, Status::Queued));
    assert_eq!(waits_for(&world, 13), "the queue: region vn is at its limit of running operations");

    let plan = |world: &TestCluster, agents: &[&str]| {
        plan_queue::plan(&world.state, &world.liveness_of(agents), Stamp(world.now))
    };
    assert_eq!(plan(&world, &["vn-1", "vn-2"]), [], "the running operations fill the limit");
    assert_eq!(plan(&world, &[]), [], "nothing starts while every agent is silent");
    let due = plan(&world, &["vn-2"]);
    let both = [13, 14].map(|n| StartOperation { operation: world.operation(n) });
    assert_eq!(due, both);
    for begin in due {
        let applied = world.propose_as(Actor::Controller, Command::BeginOperation(begin.clone()));
        applied.outcome.unwrap();
        if begin.operation == world.operation(13) {
            assert_eq!(queued(&world), (Status::Running, Status::Queued), "only the named operation starts");
        }
    }
    assert_eq!(queued(&world), (Status::Running, Status::Running));
    let again = StartOperation { operation: world.operation(13) };
    let applied = world.propose_as(Actor::Controller, Command::BeginOperation(again));
    assert!(applied.outcome.is_ok() && applied.record.is_none(), "a repeat changes nothing");
}

#[test]
fn the_controller_does_not_exceed_a_regions_limit() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    for serial in 1..=6 {
        served(&mut world, serial, "vn");
    }
    world.limit(8, 1);
    let on = |world: &TestCluster, group: &str| -> Vec<u64> {
        let here = |n: &u64| world.state.tenants[&TenantId::from_random(*n)].placement.group == name(group);
        (1..=6).filter(here).collect()
    };
    let silent = on(&world, "vn-1")[0];
    scan(&mut world, 20, silent, SchedulingOptions::default());
    for (serial, tenant) in (21..).zip(on(&world, "vn-2")) {
        scan(&mut world, serial, tenant, SchedulingOptions::default());
    }
    let liveness = world.liveness_of(&["vn-2"]);
    assert_eq!(plan_queue::plan(&world.state, &liveness, Stamp(world.now)).len(), 1);
    let early = StartOperation { operation: world.operation(99) };
    assert!(world.propose_as(Actor::Controller, Command::BeginOperation(early)).record.is_none());
}

#[test]
fn even_the_controller_cannot_exceed_a_servers_limit() {
    let mut world = TestCluster::with_regions(&["vn"]);
    served(&mut world, 1, "vn");
    served(&mut world, 2, "vn");
    world.limit(1, 64);
    scan(&mut world, 11, 1, SchedulingOptions::default());
    scan(&mut world, 12, 2, SchedulingOptions::default());
    let begin = StartOperation { operation: world.operation(12) };
    let applied = world.propose_as(Actor::Controller, Command::BeginOperation(begin));
    assert!(matches!(applied.outcome, Err(Refusal::Fenced(_))));
    assert_eq!(status(&world, 12), Status::Queued);
}

#[test]
fn limits_are_validated_and_raising_them_starts_queued_operations() {
    let mut world = TestCluster::with_regions(&["vn"]);
    served(&mut world, 1, "vn");
    served(&mut world, 2, "vn");
    for (server, region) in [(0, 64), (65, 64), (8, 0), (8, 1_001)] {
        let refused = world.limit(server, region).outcome;
        assert!(matches!(refused, Err(Refusal::BadField { .. })), "{server} {region}");
    }
    world.limit(1, 64).outcome.unwrap();
    scan(&mut world, 11, 1, SchedulingOptions::default());
    scan(&mut world, 12, 2, SchedulingOptions::default());
    let stale =
        SetLimits { limits: Limits { per_server: 3, per_region: 9 }, instead_of: Some(Limits::default()) };
    let refused = world.propose(Command::SetOperationLimits(stale)).outcome;
    assert_eq!(
        refused.unwrap_err().to_string(),
        "it changed since you read it (etag is 1 per server, 64 per region now); read it again"
    );
    let wider = world.limit(8, 64);
    assert_eq!(status(&world, 12), Status::Running);
    assert!(wider.events.contains(&Event::Operation(world.operation(12))));
    assert_eq!(world.state.cluster.limits, None, "the default is not stored");
    assert!(world.limit(8, 64).record.is_none(), "a repeat changes nothing");
}

#[test]
fn queues_are_bounded() {
    let mut world = TestCluster::with_regions(&["vn"]);
    served(&mut world, 1, "vn");
    scan(&mut world, 2, 1, SchedulingOptions::default());
    for serial in (3..).take(QUEUED_PER_TENANT_MAX) {
        scan(&mut world, serial, 1, QUEUE).outcome.unwrap();
    }
    let refused = scan(&mut world, 50, 1, QUEUE).outcome.unwrap_err();
    assert!(refused.to_string().starts_with("8 operations of tenant t_"), "{refused}");

    // A repeated request ID normally gets the stored answer. State does not store a `QueueFull` refusal, so the same
    // request succeeds once the queue has space.
    let late = |world: &mut TestCluster| {
        let command =
            Scan { tenant: TenantId::from_random(1), operation: OperationId::from_random(51), turn: QUEUE };
        world.ask("r-51", 1, Command::ScanTenant(command)).outcome
    };
    assert!(matches!(late(&mut world), Err(Refusal::QueueFull { .. })));
    finish(&mut world, 2);
    late(&mut world).unwrap();

    let mut world = TestCluster::with_regions(&["vn", "eu"]);
    world.limit(1, 64);
    // Filling the fleet's queue takes over 10000 new tenants. A server holds at most 2000 databases, so add servers.
    for number in 2..=6 {
        let agent = format!("vn-{number}");
        world.enrol(&agent, "vn");
        world.up(&agent, true);
    }
    for serial in 1..=(QUEUED_MAX as u64 + 6) {
        world.create(serial, &ward(serial), "vn", None).outcome.unwrap();
        world.log.clear();
        world.applied.clear();
    }
    let refused = world.create(50_000, "late", "vn", None).outcome.unwrap_err();
    assert!(refused.to_string().starts_with("10000 operations of the fleet are already queued"), "{refused}");
    assert!(world.state.find_tenant("late").is_err());
    world.create(50_001, "elsewhere", "eu", None).outcome.unwrap();
}
