//! Which operations run together, where a backup runs, and how long its step may take.

use reeve_domain::backup::restore::Point;
use reeve_domain::group::replication::Transition;
use reeve_domain::machine::operation::plan::{OperationDecision, decide_next};
use reeve_domain::machine::operation::{
    Direction, Outcome, PREEMPTED, Progress, SHARED_PER_SERVER, Status, StepAssignee,
};
use reeve_domain::tenant::isolation::Scan;
use reeve_domain::{Command, OperationId, Stamp};

use super::fixture::*;
use crate::fixture::{TestCluster, name};

#[test]
fn a_backup_runs_together_with_a_scan_but_not_with_a_restore() {
    let mut world = cluster();
    world.back_up(1);
    let backup = world.start_backup(1).unwrap();
    let scan = world.next_operation();
    world.propose(Command::ScanTenant(Scan {
        tenant: tenant(1),
        operation: scan.clone(),
        turn: Default::default(),
    }));
    assert_eq!(world.finish(&scan), Status::Done);
    let restore = world.start_restore(1, Point::Latest).unwrap();
    let later = world.start_backup(1).unwrap();
    for (running, waiting) in [(&backup, &restore), (&restore, &later)] {
        assert_eq!(world.op(waiting).status, Status::Queued);
        assert_eq!(world.finish(running), Status::Done);
        assert_eq!(world.op(waiting).status, Status::Running);
    }
}

#[test]
fn a_restore_preempts_a_scheduled_backup() {
    let mut world = cluster();
    world.back_up(1);
    world.now += DAY + HOUR;
    let started = world.start_due();
    let scheduled = started.iter().find(|id| world.op(id).tenant == tenant(1)).unwrap();
    let restore = world.start_restore(1, Point::Latest).unwrap();
    assert_eq!(world.finish(scheduled), Status::Undone);
    assert_eq!(world.op(scheduled).reason, PREEMPTED);
    assert_eq!(world.catalog(1).backup_failure, None);
    assert_eq!(world.finish(&restore), Status::Done);
}

#[test]
fn a_backup_queued_after_a_deletion_is_cancelled_when_the_deletion_ends() {
    let mut world = cluster();
    let running = world.start_backup(1).unwrap();
    let delete = world.start_delete(1, false).unwrap();
    let waiting = world.start_backup(1).unwrap();
    assert_eq!([running, delete].map(|id| world.finish(&id)), [Status::Done; 2]);
    assert_eq!(world.op(&waiting).status, Status::Undone);
}

#[test]
fn a_server_runs_a_limited_number_of_backups() {
    let mut world = cluster();
    let backups: Vec<OperationId> = (10..=10 + u64::from(SHARED_PER_SERVER))
        .map(|number| {
            world.create(number, &format!("c-{number}"), "vn", None);
            world.finish(&world.operation(number));
            world.start_backup(number).unwrap()
        })
        .collect();
    let last = backups.last().unwrap();
    assert_eq!(world.op(last).status, Status::Queued);
    world.finish(&backups[0]);
    assert_eq!(world.op(last).status, Status::Running);
}

fn assignee(world: &TestCluster, operation: &OperationId) -> StepAssignee {
    world.op(operation).open_step().unwrap().0.addressee.clone()
}

#[test]
fn a_backup_runs_on_a_readable_standby_and_falls_back_to_the_primary() {
    let mut world = cluster().with_standbys();
    for agent in ["vn-1", "vn-2", "vn-3"] {
        announce(&mut world, agent);
    }
    world.advance(Transition::SetReadable([name("vn-3")].into()));
    // A backup could damage a standby that runs 15.19.
    for (version, expected) in [("15.19", "vn-1"), ("15.20", "vn-3")] {
        world.report_member("vn-3", |facts| facts.postgres_version = version.to_owned());
        announce(&mut world, "vn-3");
        let backup = world.start_backup(1).unwrap();
        assert_eq!(assignee(&world, &backup), StepAssignee::Agent(name(expected)));
        assert_eq!(world.finish(&backup), Status::Done);
    }
    let [done, failed] = [1, 2].map(|number| world.start_backup(number).unwrap());
    assert_eq!(assignee(&world, &done), StepAssignee::Agent(name("vn-3")));
    assert_eq!(world.finish(&done), Status::Done);
    let report = world.step_report(&failed, Outcome::Failed).unwrap();
    world.propose_report(report).outcome.unwrap();
    assert_eq!(assignee(&world, &failed), StepAssignee::Agent(name("vn-1")));
    assert_eq!(world.finish(&failed), Status::Done);

    // A standby reports `Retry` when a recovery conflict cancels its dump. In that case, too, the backup moves to the
    // primary.
    let cancelled = world.start_backup(1).unwrap();
    assert_eq!(assignee(&world, &cancelled), StepAssignee::Agent(name("vn-3")));
    let report = world.step_report(&cancelled, Outcome::Retry).unwrap();
    world.propose_report(report).outcome.unwrap();
    assert_eq!(assignee(&world, &cancelled), StepAssignee::Agent(name("vn-1")));
    assert_eq!(world.finish(&cancelled), Status::Done);

    let lost = world.start_backup(1).unwrap();
    world.advance(Transition::SetReadable(Default::default()));
    world.timeout(&lost).unwrap().outcome.unwrap();
    assert_eq!(assignee(&world, &lost), StepAssignee::Agent(name("vn-1")));
}

#[test]
fn a_step_that_its_agent_reports_as_running_does_not_time_out() {
    let mut world = cluster();
    let operation = world.start_backup(1).unwrap();
    world.now += DAY;
    let times_out = |attempt| {
        let mut agents = world.liveness_of(&["vn-1"]);
        agents.agents.get_mut(&name("vn-1")).unwrap().progress = vec![Progress {
            moving: None,
            operation: operation.clone(),
            step: 0,
            attempt,
            direction: Direction::Forward,
            done: 1,
            total: 0,
            unit: "bytes".into(),
            note: String::new(),
            transfer_port: 0,
            transfer_host: String::new(),
        }];
        let decision = decide_next(&world.state, world.op(&operation), &agents, Stamp(world.now));
        matches!(decision, Some(OperationDecision::Timeout(_)))
    };
    assert_eq!([1, 2].map(times_out), [false, true]);
}
