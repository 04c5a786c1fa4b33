//! Tests password rotation: which password version each client holds, which clients a rotation waits for, and when a
//! rotation can be undone.

use reeve_domain::access::principal::JoinKind;
use reeve_domain::access::role::Role;
use reeve_domain::cluster::version::{RELEASE_0_3, RELEASE_0_4};
use reeve_domain::group::liveness::AgentLiveness;
use reeve_domain::group::usage::{Load, Report, Reports};
use reeve_domain::machine::command::Answer;
use reeve_domain::machine::operation::plan::{OperationDecision, Reason, decide_next, orders_for, plan};
use reeve_domain::machine::operation::{Goal, Outcome, Retry, SchedulingOptions, Status, StepState};
use reeve_domain::tenant::counts::TenantCounts;
use reeve_domain::tenant::credential::rotation_schedule::{Schedule, due};
use reeve_domain::tenant::credential::{
    Acknowledge, CredentialRead, HOLDERS_PER_PRINCIPAL_MAX, NextCredential, Rotate, Slot, behind, is_leaked,
};
use reeve_domain::{Actor, Applied, Command, Event, OperationId, Refusal, Stamp, TenantId};

use crate::fixture::{TestCluster, name, sealed};

const GRACE_MS: u64 = 60_000;
const EHR: &str = "spiffe://hospital/svc/ehr";
const LAB: &str = "spiffe://hospital/svc/lab";

/// A cluster with an active tenant and two services.
fn hospital() -> TestCluster {
    let mut world = TestCluster::with_regions(&["vn"]);
    onboard(&mut world, 1, "cho-ray");
    for (token, who) in [("00000000000b", "ehr"), ("00000000000c", "lab")] {
        world.mint(token, Role::Service, who, None);
        world.redeem(token, 9, 1, JoinKind::ServiceOrPerson);
    }
    world
}

fn onboard(world: &mut TestCluster, serial: u64, slug: &str) {
    world.create(serial, slug, "vn", None);
    while world.report(&world.operation(serial), Outcome::Done).is_some() {}
}

fn tenant() -> TenantId {
    TenantId::from_random(1)
}

fn order(world: &TestCluster, serial: u64, leaked: bool) -> Rotate {
    let credential = &world.state.tenants[&tenant()].credential;
    let (slot, version) = (credential.active.other(), credential.version + 1);
    Rotate {
        tenant: tenant(),
        operation: OperationId::from_random(serial),
        etag: String::new(),
        next: NextCredential {
            version,
            slot,
            sealed: sealed(&format!("credential/{}/{}/{version}", tenant(), slot.letter())),
        },
        leaked,
        grace_ms: GRACE_MS,
        turn: SchedulingOptions::default(),
    }
}

fn rotate(world: &mut TestCluster, serial: u64, leaked: bool) -> Applied {
    let order = order(world, serial, leaked);
    world.propose(Command::RotateCredential(order))
}

fn read(world: &mut TestCluster, who: &str, instance: &str) -> Applied {
    let credential = &world.state.tenants[&tenant()].credential;
    let command = CredentialRead {
        tenant: tenant(),
        slot: credential.active,
        version: credential.version,
        instance: instance.into(),
    };
    world.propose_as(Actor::Principal(who.into()), Command::ReadCredential(command))
}

fn acknowledge(world: &mut TestCluster, who: &str, instance: &str, version: u64) -> Applied {
    let command = Acknowledge { tenant: tenant(), version, instance: instance.into() };
    world.propose_as(Actor::Principal(who.into()), Command::AcknowledgeCredential(command))
}

fn liveness(world: &TestCluster) -> AgentLiveness {
    world.liveness_of(&["vn-1"])
}

/// Commits the commands that the controller plans, and returns how many there were.
fn run_controller(world: &mut TestCluster) -> usize {
    let commands = plan(&world.state, &liveness(world), Stamp(world.now));
    for timeout in commands.iter().cloned() {
        let done = world.propose_as(Actor::Controller, Command::TimeoutStep(timeout));
        assert!(done.outcome.is_ok(), "{:?}", done.outcome);
    }
    commands.len()
}

/// Returns the role and the credential version that the applied log entry sends to watchers.
fn published_credential(applied: &Applied) -> Option<(String, u64)> {
    applied.events.iter().find_map(|event| match event {
        Event::Resolves(resolution) => Some((resolution.role.clone(), resolution.credential_version)),
        _ => None,
    })
}

fn at(world: &TestCluster, serial: u64) -> (Status, Option<Goal>) {
    let operation = &world.state.operations[&OperationId::from_random(serial)];
    (operation.status, operation.open_step().map(|(step, _)| step.goal))
}

fn waits_for(world: &TestCluster, serial: u64) -> Option<OperationDecision> {
    let operation = &world.state.operations[&OperationId::from_random(serial)];
    decide_next(&world.state, operation, &liveness(world), Stamp(world.now))
}

#[test]
fn a_rotation_publishes_a_working_password_and_retires_the_old_one_when_it_is_unused() {
    let mut world = hospital();
    for (who, instance) in [(EHR, "p1"), (EHR, "p2"), (LAB, "p1")] {
        assert!(read(&mut world, who, instance).outcome.is_ok());
    }
    let begun = rotate(&mut world, 2, false);
    assert!(matches!(begun.outcome, Ok(Answer::Operation { .. })), "{begun:?}");
    assert_eq!(at(&world, 2), (Status::Running, Some(Goal::PrepareLogin)));
    assert_eq!(
        published_credential(&begun),
        Some((format!("{}_a", tenant()), 1)),
        "the new password must not be published yet"
    );
    let before = &world.state.tenants[&tenant()].credential;
    assert_eq!((before.version, before.active), (1, Slot::A));

    let published = world.report(&world.operation(2), Outcome::Done).unwrap();
    assert_eq!(published_credential(&published), Some((format!("{}_b", tenant()), 2)));
    assert_eq!(at(&world, 2), (Status::Running, Some(Goal::DrainClients)));
    assert_eq!(
        waits_for(&world, 2),
        Some(OperationDecision::Wait(Reason::Acknowledged {
            behind: 3,
            named: vec!["svc/ehr (p1)".into(), "svc/ehr (p2)".into(), "svc/lab (p1)".into()]
        }))
    );
    assert_eq!(run_controller(&mut world), 0, "no client has acknowledged");

    acknowledge(&mut world, EHR, "p1", 2);
    read(&mut world, EHR, "p2");
    assert_eq!(
        waits_for(&world, 2),
        Some(OperationDecision::Wait(Reason::Acknowledged {
            behind: 2,
            named: vec!["svc/ehr (p2)".into(), "svc/lab (p1)".into()]
        })),
        "reading the new password does not release the old one"
    );
    acknowledge(&mut world, EHR, "p2", 2);
    let again = acknowledge(&mut world, EHR, "p2", 2);
    assert!(
        again.outcome.is_ok() && again.record.is_none(),
        "a repeated acknowledgement must not be recorded"
    );
    assert_eq!(run_controller(&mut world), 0, "the service lab has not acknowledged");
    acknowledge(&mut world, LAB, "p1", 2);
    assert_eq!(run_controller(&mut world), 1);
    assert_eq!(at(&world, 2), (Status::Running, Some(Goal::RetireLogin)));
    world.report(&world.operation(2), Outcome::Done);
    assert_eq!(at(&world, 2), (Status::Done, None));
    let tenant = &world.state.tenants[&tenant()];
    assert_eq!((tenant.credential.version, tenant.operation.clone()), (2, None));
    assert_eq!(tenant.credential.sealed(Slot::B).parts().aad, format!("credential/{}/b/2", tenant.id));
    assert_eq!(world.state.holders[&tenant.id].len(), 1, "only readers of the new password remain");

    // The next rotation switches back to the first login.
    rotate(&mut world, 3, false);
    world.report(&world.operation(3), Outcome::Done);
    assert_eq!(world.state.tenants[&self::tenant()].credential.active, Slot::A);
}

#[test]
fn a_leaked_password_is_retired_at_once() {
    let mut world = hospital();
    read(&mut world, EHR, "p1");
    rotate(&mut world, 2, true);
    assert!(orders_for(&world.state, &name("vn-1"))[0].leaked);
    world.report(&world.operation(2), Outcome::Done);
    assert_eq!(at(&world, 2), (Status::Running, Some(Goal::RetireLogin)));
    let ordered = orders_for(&world.state, &name("vn-1"));
    assert_eq!(ordered.len(), 1, "the agent got no order");
    world.report(&world.operation(2), Outcome::Done);
    assert_eq!(at(&world, 2), (Status::Done, None));
    assert!(world.state.holders.is_empty(), "a retired password has no holders");
}

#[test]
fn a_leak_makes_a_running_rotation_skip_its_grace_period() {
    let mut world = hospital();
    read(&mut world, EHR, "p1");
    rotate(&mut world, 2, false);
    world.report(&world.operation(2), Outcome::Done);
    assert_eq!(at(&world, 2), (Status::Running, Some(Goal::DrainClients)));
    let hastened = rotate(&mut world, 3, true).outcome;
    let same =
        matches!(&hastened, Ok(Answer::Operation { operation, .. }) if *operation == world.operation(2));
    assert!(same, "{hastened:?}");
    assert_eq!(at(&world, 2), (Status::Running, Some(Goal::RetireLogin)));
    assert!(orders_for(&world.state, &name("vn-1"))[0].leaked);
    let late = rotate(&mut world, 4, true).outcome;
    assert!(matches!(late, Err(Refusal::OperationInProgress { .. })), "there is no wait left to skip");
    world.report(&world.operation(2), Outcome::Done);
    assert_eq!(at(&world, 2), (Status::Done, None));

    // If the leak is reported before the new password is published, the rotation does not wait for clients either.
    read(&mut world, EHR, "p1");
    rotate(&mut world, 5, false);
    assert!(!orders_for(&world.state, &name("vn-1"))[0].leaked);
    rotate(&mut world, 6, true);
    assert!(orders_for(&world.state, &name("vn-1"))[0].leaked);
    world.report(&world.operation(5), Outcome::Done);
    assert_eq!(at(&world, 5), (Status::Running, Some(Goal::RetireLogin)));
    assert_eq!(
        world.state.operations[&world.operation(5)].wanted,
        None,
        "the new password has moved from the operation to the tenant"
    );
}

#[test]
fn a_rotation_for_a_leak_replaces_a_stuck_rotation() {
    let mut world = hospital();
    let mut version = 1;
    // The first rotation gets stuck while it retires the old login. The second gets stuck while it undoes the new
    // login.
    for (stuck, is_published) in [(2, true), (5, false)] {
        rotate(&mut world, stuck, false);
        if is_published {
            world.report(&world.operation(stuck), Outcome::Done);
            assert_eq!(run_controller(&mut world), 1);
            version += 1;
        } else {
            world.cancel(&world.operation(stuck));
        }
        world.report(&world.operation(stuck), Outcome::Failed);
        assert_eq!(at(&world, stuck), (Status::Stuck, None));
        let plain = rotate(&mut world, stuck + 1, false).outcome;
        assert!(matches!(plain, Err(Refusal::OperationInProgress { .. })), "{plain:?}");

        let leaked = rotate(&mut world, stuck + 2, true);
        assert!(leaked.outcome.is_ok(), "{:?}", leaked.outcome);
        let event = Event::Operation(world.operation(stuck));
        assert!(leaked.events.contains(&event), "{:?}", leaked.events);
        assert_eq!(at(&world, stuck), (Status::Undone, None));
        assert_eq!(at(&world, stuck + 2), (Status::Running, Some(Goal::PrepareLogin)));
        world.report(&world.operation(stuck + 2), Outcome::Done);
        world.report(&world.operation(stuck + 2), Outcome::Done);
        version += 1;
        let tenant = &world.state.tenants[&tenant()];
        assert_eq!((tenant.credential.version, tenant.operation.clone()), (version, None));
    }
}

#[test]
fn a_client_that_never_acknowledges_is_listed_when_the_grace_period_ends() {
    let mut world = hospital();
    read(&mut world, EHR, "p1");
    rotate(&mut world, 2, false);
    world.report(&world.operation(2), Outcome::Done);
    world.now += GRACE_MS - 1;
    assert_eq!(run_controller(&mut world), 0);
    world.now += 1;
    assert_eq!(run_controller(&mut world), 1);
    assert_eq!(at(&world, 2).1, Some(Goal::RetireLogin));
    let operation = &world.state.operations[&world.operation(2)];
    let drain = operation.steps.iter().find(|s| s.goal == Goal::DrainClients).unwrap();
    assert!(drain.proof[0].contains("grace of 60 s is over; 1 did not"), "{:?}", drain.proof);
    assert_eq!(drain.proof[1], format!("{EHR} p1 holds v1"));
}

#[test]
fn a_revoked_client_is_not_waited_for() {
    let mut world = hospital();
    read(&mut world, EHR, "p1");
    rotate(&mut world, 2, false);
    world.report(&world.operation(2), Outcome::Done);
    assert_eq!(run_controller(&mut world), 0);
    world.propose(Command::RevokePrincipal { principal: EHR.into() });
    assert_eq!(run_controller(&mut world), 1);
}

#[test]
fn a_rotation_can_be_undone_only_before_it_is_published() {
    let mut world = hospital();
    rotate(&mut world, 2, false);
    assert!(world.cancel(&world.operation(2)).outcome.is_ok());
    assert_eq!(at(&world, 2), (Status::Undoing, Some(Goal::PrepareLogin)));
    world.report(&world.operation(2), Outcome::Done);
    assert_eq!(at(&world, 2), (Status::Undone, None));
    assert_eq!(world.state.tenants[&tenant()].credential.version, 1);

    rotate(&mut world, 3, false);
    world.report(&world.operation(3), Outcome::Failed);
    world.report(&world.operation(3), Outcome::Done);
    assert_eq!(
        at(&world, 3),
        (Status::Undone, None),
        "the rotation is undone if its login cannot be prepared"
    );

    read(&mut world, EHR, "p1");
    rotate(&mut world, 4, false);
    world.report(&world.operation(4), Outcome::Done);
    let refused = world.cancel(&world.operation(4)).outcome.unwrap_err().to_string();
    assert!(refused.contains("published"), "{refused}");
    acknowledge(&mut world, EHR, "p1", 2);
    run_controller(&mut world);
    // Retiring the old login keeps failing. After an operator's retry, the rotation resumes at that step.
    for _ in 0..5 {
        world.report(&world.operation(4), Outcome::Retry);
        world.now += 10_000;
    }
    assert_eq!(at(&world, 4), (Status::Stuck, None));
    assert_eq!(world.state.tenants[&tenant()].status, reeve_domain::tenant::Status::Active);
    let retry = Command::RetryOperation(Retry { operation: world.operation(4), reason: "looked at".into() });
    assert!(world.propose(retry).outcome.is_ok());
    assert_eq!(at(&world, 4), (Status::Running, Some(Goal::RetireLogin)));
    world.report(&world.operation(4), Outcome::Done);
    assert_eq!(at(&world, 4), (Status::Done, None));
    let done = |step: &reeve_domain::machine::operation::Step| step.state == StepState::Done;
    assert!(world.state.operations[&world.operation(4)].steps.iter().all(done));
}

#[test]
fn a_password_from_before_holders_were_tracked_gets_the_full_grace_period() {
    let mut world = hospital();
    world.state.cluster.holders_since = Some(Stamp(world.now));
    world.now += 1;
    rotate(&mut world, 2, false);
    world.report(&world.operation(2), Outcome::Done);
    assert_eq!(
        waits_for(&world, 2),
        Some(OperationDecision::Wait(Reason::Acknowledged { behind: 0, named: Vec::new() }))
    );
    assert_eq!(run_controller(&mut world), 0, "the password may have untracked holders");
    world.now += GRACE_MS;
    assert_eq!(run_controller(&mut world), 1);
    world.report(&world.operation(2), Outcome::Done);
    rotate(&mut world, 3, false);
    world.report(&world.operation(3), Outcome::Done);
    assert_eq!(run_controller(&mut world), 1, "all holders of version 2 are tracked");
}

#[test]
fn a_concurrent_rotation_and_a_password_for_a_stale_version_are_refused() {
    let mut world = hospital();
    let (stale, mut long) = (order(&world, 9, false), order(&world, 8, false));
    long.grace_ms = u64::MAX;
    let refused = world.propose(Command::RotateCredential(long)).outcome.unwrap_err();
    assert!(matches!(refused, Refusal::BadField { .. }), "{refused}");
    rotate(&mut world, 2, false);
    let busy = rotate(&mut world, 3, false).outcome.unwrap_err();
    assert!(matches!(busy, Refusal::OperationInProgress { .. }), "{busy}");
    world.report(&world.operation(2), Outcome::Done);
    run_controller(&mut world);
    world.report(&world.operation(2), Outcome::Done);
    let refused = world.propose(Command::RotateCredential(stale)).outcome.unwrap_err();
    assert!(refused.to_string().contains("ask again"), "{refused}");
    let tenant = world.state.tenants[&tenant()].clone();
    assert_eq!((tenant.credential.version, tenant.operation.clone()), (2, None));
}

#[test]
fn only_the_current_password_can_be_read_and_holders_are_bounded() {
    let mut world = hospital();
    let wrong = Command::ReadCredential(CredentialRead {
        tenant: tenant(),
        slot: Slot::B,
        version: 1,
        instance: String::new(),
    });
    assert!(world.propose_as(Actor::Principal(EHR.into()), wrong).outcome.is_err());
    assert!(read(&mut world, EHR, "a b").outcome.is_err(), "the instance name is invalid");
    assert!(acknowledge(&mut world, EHR, "p1", 3).outcome.is_err(), "version 3 does not exist");
    read(&mut world, LAB, "first");
    for process in 0..=HOLDERS_PER_PRINCIPAL_MAX {
        world.now += 1;
        read(&mut world, EHR, &format!("p{process}"));
    }
    let holders = &world.state.holders[&tenant()];
    assert_eq!(holders.len(), HOLDERS_PER_PRINCIPAL_MAX + 1);
    assert!(!holders.iter().any(|h| h.instance == "p0"), "the oldest holder is evicted");
    assert!(holders.iter().any(|h| h.instance == "first"), "one principal must not evict another's holder");
    assert_eq!(behind(&world.state, &tenant(), 2).count(), HOLDERS_PER_PRINCIPAL_MAX + 1);
    // An exiting process signals that it no longer holds any password by acknowledging the next version, which does
    // not exist yet. The process is then removed from the holders.
    acknowledge(&mut world, EHR, "p7", 2);
    assert_eq!(world.state.holders[&tenant()].len(), HOLDERS_PER_PRINCIPAL_MAX);
}

fn due_with(
    world: &TestCluster,
    liveness: &AgentLiveness,
    reports: &Reports,
    schedule: Schedule,
) -> Vec<TenantId> {
    due(&world.state, &TenantCounts::of(&world.state), liveness, reports, Stamp(world.now), schedule)
}

#[test]
fn a_scheduled_rotation_waits_while_a_saved_password_is_used_but_not_after_a_revocation() {
    const DAY_S: u64 = 86_400;
    let schedule = Schedule { every_ms: 90 * DAY_S * 1_000, at_once_max: 2 };
    let is_due = |world: &TestCluster, unknown_session_age_s: Option<u64>| {
        let databases = [(tenant(), Load { unknown_session_age_s, ..Load::default() })].into();
        let mut reports = Reports::default();
        reports.insert(name("vn-1"), Report { databases, ..Report::default() }, Stamp(world.now));
        !due_with(world, &liveness(world), &reports, schedule).is_empty()
    };
    let mut world = hospital();
    read(&mut world, EHR, "p1");
    world.now += schedule.every_ms;
    assert!(is_due(&world, Some(0)), "no password was handed out in a URL");
    read(&mut world, LAB, "saved-1");
    assert!(!is_due(&world, Some(90 * DAY_S)), "the new URL may be about to be deployed");
    world.now += 5 * DAY_S * 1_000;
    for (age_s, expected) in
        [(Some(0), false), (Some(3 * DAY_S), false), (None, false), (Some(5 * DAY_S), true)]
    {
        assert_eq!(is_due(&world, age_s), expected, "{age_s:?}");
    }
    world.propose(Command::RevokePrincipal { principal: LAB.into() });
    assert!(is_due(&world, Some(0)));
    rotate(&mut world, 2, false);
    world.report(&world.operation(2), Outcome::Done);
    assert!(world.state.readers.is_empty(), "the new password has no readers");
}

#[test]
fn the_schedule_rotates_the_oldest_passwords_a_few_at_a_time_and_backs_off_after_a_failure() {
    let mut world = hospital();
    for (serial, slug) in [(20, "hue"), (21, "da-nang"), (22, "bach-mai")] {
        world.now += 1_000;
        onboard(&mut world, serial, slug);
    }
    let schedule = Schedule { every_ms: 86_400_000, at_once_max: 2 };
    let now = |world: &TestCluster| due_with(world, &liveness(world), &Reports::default(), schedule);
    world.now += schedule.every_ms - 3_000;
    assert_eq!(now(&world), [tenant()]);
    world.now += 3_000;
    let oldest: Vec<TenantId> = [1, 20].map(TenantId::from_random).into();
    assert_eq!(now(&world), oldest);
    let off = Schedule { every_ms: 0, ..schedule };
    assert!(due_with(&world, &liveness(&world), &Reports::default(), off).is_empty());

    rotate(&mut world, 2, false);
    assert_eq!(now(&world), [TenantId::from_random(20)], "one rotation is already running");
    world.report(&world.operation(2), Outcome::Failed);
    world.report(&world.operation(2), Outcome::Done);
    let others: Vec<TenantId> = [20, 21].map(TenantId::from_random).into();
    assert_eq!(now(&world), others, "a failed rotation backs off");
    world.now += 3_600_000;
    assert_eq!(now(&world), oldest, "the failed rotation is retried");

    rotate(&mut world, 3, true);
    world.report(&world.operation(3), Outcome::Done);
    world.report(&world.operation(3), Outcome::Done);
    assert_eq!(now(&world), others, "a manual rotation resets the age");
    let nobody = AgentLiveness::default();
    let silent = due_with(&world, &nobody, &Reports::default(), schedule);
    assert!(silent.is_empty(), "no rotation may be due while the agent is silent");
}

/// A cluster of the given version, in which a rotation stopped waiting for clients because a leak was reported.
fn ended_by_a_leak(cluster_version: u32) -> TestCluster {
    let mut world = hospital();
    world.state.cluster.version = cluster_version;
    read(&mut world, EHR, "p1");
    rotate(&mut world, 2, false);
    world.report(&world.operation(2), Outcome::Done);
    rotate(&mut world, 3, true);
    assert_eq!(at(&world, 2), (Status::Running, Some(Goal::RetireLogin)));
    world
}

#[test]
fn recognising_a_leak_does_not_depend_on_the_wording_of_a_steps_proof() {
    let world = ended_by_a_leak(RELEASE_0_4);
    let mut operation = (*world.state.operations[&world.operation(2)]).clone();
    for step in &mut operation.steps {
        step.proof = vec!["reworded".to_owned()];
    }
    assert!(is_leaked(&operation));
}

#[test]
fn a_leak_that_release_0_3_recorded_is_recognised_after_the_upgrade() {
    let mut world = ended_by_a_leak(RELEASE_0_3);
    world.state.cluster.version = RELEASE_0_4;
    let steps = &world.state.operations[&world.operation(2)].steps;
    let drain = steps.iter().find(|step| step.goal == Goal::DrainClients).unwrap();
    assert_eq!(drain.timeout_ms, GRACE_MS);
    assert_eq!(drain.proof, ["clients: leaked, nobody is waited for"]);
    assert!(orders_for(&world.state, &name("vn-1"))[0].leaked);
}
