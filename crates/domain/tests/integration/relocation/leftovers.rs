//! Tests moves that are undone while their target is fenced or lost.

use reeve_domain::backup::schedule;
use reeve_domain::cluster::{registry_restore, version};
use reeve_domain::machine::operation::{self, Goal, Kind, Outcome, Status, StepState};
use reeve_domain::relocation::online::Options;
use reeve_domain::relocation::{Command as Relocation, leftovers};
use reeve_domain::tenant::erasure::receipt::{self, Fate};
use reeve_domain::tenant::location_history;
use reeve_domain::{Actor, Command, OperationId, Refusal, Stamp};

use super::online::order;
use crate::backup::fixture::{assert_refused, tenant};
use crate::backup::wal_archive::archiving;
use crate::fixture::{ADMIN, TestCluster, name};

fn start(world: &mut TestCluster, offline: bool) -> Result<OperationId, Refusal> {
    world.start(|id| Relocation::Move(order(id, Options { offline, ..Options::default() })))
}

/// Cancels a move at this step, and completes the undo on the source.
fn cancelled_at(goal: Goal, offline: bool) -> (TestCluster, OperationId) {
    let mut world = archiving();
    let id = start(&mut world, offline).unwrap();
    world.run_until(&id, goal);
    world.cancel(&id).outcome.unwrap();
    while let Some(report) = world.step_report(&id, Outcome::Done).filter(|r| r.agent == name("vn-1")) {
        world.propose_report(report).outcome.unwrap();
    }
    (world, id)
}

fn fence(world: &mut TestCluster, is_fenced: bool) {
    let group = name("vn-2");
    let command = if is_fenced { Command::FenceGroup { group } } else { Command::UnfenceGroup { group } };
    world.propose(command).outcome.unwrap();
}

fn supervise(world: &mut TestCluster) {
    for timeout in operation::plan::plan(&world.state, &world.liveness_of(&["vn-1"]), Stamp(world.now)) {
        world.propose_as(Actor::Controller, Command::TimeoutStep(timeout)).outcome.unwrap();
    }
}

fn start_removal(world: &mut TestCluster) -> Option<OperationId> {
    let due = schedule::plan(&world.state, &world.liveness_of(&["vn-2"]), Stamp(world.now));
    let due = due.into_iter().find(|due| due.kind == Kind::Expire)?;
    Some(world.start(|id| due.command(id)).unwrap())
}

fn with_leftover() -> TestCluster {
    let (mut world, _) = cancelled_at(Goal::FollowChanges, false);
    fence(&mut world, true);
    supervise(&mut world);
    fence(&mut world, false);
    world
}

#[test]
fn a_cancelled_move_frees_the_tenant_and_its_fenced_target_is_cleaned_up_later() {
    for (goal, offline, removal) in [
        (Goal::FollowChanges, false, vec![Goal::RemoveCopy]),
        (Goal::LoadDatabase, true, vec![Goal::RemoveCopy]),
        (Goal::CreateRoles, false, vec![Goal::DropSideDatabase, Goal::DropRoles]),
    ] {
        let (mut world, id) = cancelled_at(goal, offline);
        fence(&mut world, true);
        supervise(&mut world);
        let ended = world.op(&id);
        assert_eq!((ended.status, ended.reason.as_str()), (Status::Undone, "CANCELLED"));
        assert_ne!(ended.step(Goal::CreateRoles).unwrap().state, StepState::Undone);
        assert!(ended.steps[ended.cursor].proof.last().unwrap().starts_with("warning: group vn-2"));
        assert_eq!(world.state.tenants[&tenant(1)].operation, None);
        assert_eq!(start_removal(&mut world), None);

        fence(&mut world, false);
        assert_refused(start(&mut world, offline), "undone move");
        let removing = start_removal(&mut world).unwrap();
        assert_eq!(Vec::from_iter(world.op(&removing).steps.iter().map(|step| step.goal)), removal);
        assert_eq!(world.finish(&removing), Status::Done);
        assert!(leftovers::of(&world.state, &tenant(1)).is_empty());
        start(&mut world, offline).unwrap();
    }
}

#[test]
fn a_leftover_counts_as_a_copy_of_the_data_until_it_is_removed() {
    let mut world = with_leftover();
    let is_listed =
        |world: &TestCluster| location_history::holders(&world.state, &tenant(1)).contains(&name("vn-2"));
    assert!(is_listed(&world));
    let removal = start_removal(&mut world).unwrap();
    world.finish(&removal);
    assert!(!is_listed(&world));
}

#[test]
fn the_undo_waits_briefly_for_a_target_that_is_down() {
    let (mut world, id) = cancelled_at(Goal::FollowChanges, false);
    world.up("vn-2", false);
    supervise(&mut world);
    assert_eq!(world.op(&id).status, Status::Undoing);
    world.now += leftovers::WAIT_MS;
    supervise(&mut world);
    assert_eq!(world.op(&id).status, Status::Undone);
    assert_eq!(start_removal(&mut world), None);
}

#[test]
fn the_undo_on_the_source_is_never_skipped() {
    let mut world = archiving();
    let id = start(&mut world, true).unwrap();
    world.run_until(&id, Goal::LoadDatabase);
    fence(&mut world, true);
    world.cancel(&id).outcome.unwrap();
    supervise(&mut world);
    assert_eq!(world.op(&id).step(Goal::FreezeWrites).unwrap().state, StepState::Done);
    assert_eq!(world.op(&id).status, Status::Undoing);
}

#[test]
fn below_cluster_version_12_the_undo_waits_for_the_target() {
    let (mut world, id) = cancelled_at(Goal::FollowChanges, false);
    world.state.cluster.version = version::RELEASE_0_3;
    fence(&mut world, true);
    supervise(&mut world);
    assert_eq!(world.op(&id).status, Status::Undoing);
}

#[test]
fn a_removal_whose_group_is_lost_again_ends_and_is_repeated() {
    let mut world = with_leftover();
    let first = start_removal(&mut world).unwrap();
    fence(&mut world, true);
    supervise(&mut world);
    assert_eq!(world.op(&first).status, Status::Undone);
    fence(&mut world, false);
    assert!(start_removal(&mut world).is_some());
}

#[test]
fn the_leftover_of_a_deleted_tenant_is_removed_too() {
    let mut world = with_leftover();
    let deletion = world.start_delete(1, true).unwrap();
    assert_eq!(world.finish(&deletion), Status::Done);
    let removal = start_removal(&mut world).unwrap();
    assert_eq!(world.op(&removal).steps[0].goal, Goal::RemoveCopy);
}

#[test]
fn a_restored_registry_removes_no_leftover() {
    let mut world = with_leftover();
    let order = registry_restore::Restore {
        cluster_id: "c-2".into(),
        api_address: "127.0.0.1:8400".into(),
        peer_address: "127.0.0.1:8401".into(),
        admin: ADMIN.into(),
        salt: [7; 16],
        reason: String::new(),
        agent_records: Vec::new(),
        audit_keys: Default::default(),
        seed: [9; 16],
    };
    assert_eq!(leftovers::of(&world.state, &tenant(1)).len(), 1);
    registry_restore::restore(&mut world.state, Stamp(world.now), order).unwrap();
    assert!(leftovers::of(&world.state, &tenant(1)).is_empty());
}

#[test]
fn a_receipt_shows_that_a_returned_targets_copy_was_removed() {
    let mut world = with_leftover();
    fence(&mut world, true);
    crate::tenant::erase::delete(&mut world, 1, true);
    crate::tenant::erase::run(&mut world, 1);
    fence(&mut world, false);
    let fate = |world: &TestCluster| {
        let erasure = &world.state.erasures[&tenant(1)];
        let entries = receipt::of(&world.state, erasure, &Default::default(), None, Stamp(world.now));
        entries.iter().find(|entry| entry.subject == "databases on group vn-2").unwrap().fate
    };
    assert_eq!(fate(&world), Fate::Remains(None));
    let removal = start_removal(&mut world).unwrap();
    assert_eq!(world.finish(&removal), Status::Done);
    assert!(matches!(fate(&world), Fate::Gone(Some(_))));
}
