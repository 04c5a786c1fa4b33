//! Tests when a change stream continues through a move without a gap.

use reeve_domain::machine::operation::{Goal, Outcome, Status, StepResult};
use reeve_domain::relocation::Command as Relocation;
use reeve_domain::relocation::online::Options;
use reeve_domain::stream::cdc::command::Action;
use reeve_domain::stream::cdc::handover::{self, Mark};
use reeve_domain::stream::cdc::report::ReportBody;
use reeve_domain::stream::cdc::{self, Stream};
use reeve_domain::{Command, OperationId, Refusal};

use super::cdc::{
    allow_loopback, announce_steps, at, create, done, id, manage, news, own, streams_of, world,
};
use crate::backup::fixture::{announce, tenant};
use crate::fixture::{TestCluster, name};
use crate::relocation::online::order;

const END: u64 = 9_000;
const START: u64 = 50;

pub fn mark(generation: u64, lsn: u64) -> Mark {
    Mark { stream: id(1), generation, edit: 0, lsn, tables_hash: 7 }
}

/// A cluster in which tenant 1 has a running stream, and can move to `vn-2`.
fn streaming() -> TestCluster {
    let mut world = world();
    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    announce(&mut world, "vn-2");
    announce_steps(&mut world, &[cdc::CAPABILITY, handover::CAPABILITY]);
    done(&mut world, create(own(1)));
    done(&mut world, news(&id(1), 1, ReportBody::Position(at(7, 1))));
    world
}

fn suspend() -> Command {
    Command::SuspendTenant { tenant: tenant(1), etag: String::new() }
}

fn start(world: &mut TestCluster, to: &str, offline: bool) -> OperationId {
    try_start(world, to, offline).unwrap()
}

fn try_start(world: &mut TestCluster, to: &str, offline: bool) -> Result<OperationId, Refusal> {
    world.start(|operation| {
        let mut order = order(operation, Options { offline, ..Options::default() });
        order.to = Some(name(to));
        Relocation::Move(order)
    })
}

fn report(world: &mut TestCluster, operation: &OperationId, goal: Goal, mark: Option<Mark>) {
    world.run_until(operation, goal);
    let mut report = world.step_report(operation, Outcome::Done).unwrap();
    report.result = mark.map(|mark| StepResult::StreamsMarked(vec![mark]));
    world.propose_report(report).outcome.unwrap();
}

/// Finishes the move, and returns the stream and the warnings about it.
fn finish(world: &mut TestCluster, operation: &OperationId) -> (Stream, String) {
    assert_eq!(world.finish(operation), Status::Done);
    let warnings = world.op(operation).step(Goal::SwitchGroup).unwrap().proof.join("; ");
    (streams_of(world, 1).remove(0), warnings)
}

#[test]
fn events_keep_their_generation_and_order_through_moves_until_the_next_gap() {
    let mut world = streaming();
    let mut offset = 0;
    for (generation, to) in [(1, "vn-2"), (2, "vn-1")] {
        let operation = start(&mut world, to, false);
        assert_eq!(handover::arriving(&world.state, &name(to)).len(), 1);
        assert_eq!(handover::candidates(&world.state, world.op(&operation)).len(), 1);
        report(&mut world, &operation, Goal::FollowChanges, Some(mark(generation, END)));
        report(&mut world, &operation, Goal::FinishCopy, Some(mark(generation, START)));
        assert!(handover::arriving(&world.state, &name(to)).is_empty());

        let (stream, warnings) = finish(&mut world, &operation);
        assert!(!warnings.contains("gap"), "{warnings}");
        assert_eq!((stream.generation, stream.event_generation()), (generation + 1, 1));
        assert_eq!(stream.position.unwrap().lsn, START);
        let later = stream.continued.unwrap().lsn_offset;
        assert!(START + later > END + offset);
        offset = later;
    }
    done(&mut world, manage(&id(1), Some(1), Action::Resnapshot));
    let stream = streams_of(&world, 1).remove(0);
    assert_eq!((stream.event_generation(), stream.continued), (4, None));
}

#[test]
fn an_offline_move_has_a_gap_and_a_warning_unless_both_agents_prove_the_handover() {
    let ready = mark(1, START);
    for (sent, prepared, expected) in [
        (Some(mark(1, END)), Some(ready.clone()), ""),
        (Some(mark(1, END - 1)), Some(ready.clone()), "had not stored all changes"),
        (Some(mark(2, END)), Some(ready.clone()), "had not stored all changes"),
        (None, Some(ready.clone()), "had not stored all changes"),
        (Some(mark(1, END)), None, "could not create its replication slot"),
        (Some(mark(1, END)), Some(Mark { edit: 1, ..ready.clone() }), "was edited"),
        (Some(mark(1, END)), Some(Mark { tables_hash: 8, ..ready.clone() }), "the same tables"),
    ] {
        let mut world = streaming();
        let operation = start(&mut world, "vn-2", true);
        report(&mut world, &operation, Goal::FreezeWrites, Some(mark(1, END)));
        report(&mut world, &operation, Goal::SwapDatabase, prepared);
        report(&mut world, &operation, Goal::ConfirmFreeze, sent);
        let (stream, warnings) = finish(&mut world, &operation);
        let has_gap = !expected.is_empty();
        assert!(warnings.contains(expected) && warnings.contains("has a gap") == has_gap, "{warnings}");
        // A gap skips generation 2, for which the target may have a slot.
        assert_eq!(stream.event_generation(), if has_gap { 3 } else { 1 }, "{expected}");
        assert_eq!(stream.position.is_none(), has_gap, "{expected}");
    }
}

#[test]
fn a_moves_warning_names_the_state_of_a_stream_that_was_not_streaming() {
    let of_own = |action| manage(&id(1), Some(1), action);
    for (commands, expected) in [
        (vec![of_own(Action::Delete), create(own(1))], "was not running: it was refused, or had not started"),
        (vec![allow_loopback(false)], "was not running: "),
        (vec![of_own(Action::Resnapshot)], "had not sent its snapshot"),
        (vec![of_own(Action::Resnapshot), of_own(Action::Pause)], "is paused: `reeve cdc resume"),
        (vec![of_own(Action::Resnapshot), suspend()], "is paused: the tenant is suspended"),
    ] {
        let mut world = streaming();
        for command in commands {
            done(&mut world, command);
        }
        let operation = start(&mut world, "vn-2", true);
        let (_, warnings) = finish(&mut world, &operation);
        assert!(warnings.contains(expected) && !warnings.contains("had not stored"), "{warnings}");
    }
}

#[test]
fn a_tenant_with_a_paused_stream_does_not_move() {
    for (pause, cause) in
        [(manage(&id(1), Some(1), Action::Pause), "cdc resume"), (suspend(), "is suspended")]
    {
        let mut world = streaming();
        done(&mut world, pause);
        for offline in [true, false] {
            let refusal = try_start(&mut world, "vn-2", offline).unwrap_err().to_string();
            assert!(refusal.contains(cause) && refusal.contains("reeve cdc resnapshot"), "{refusal}");
        }
    }
}

#[test]
fn an_offline_move_is_undone_if_a_stream_is_paused_before_it_has_sent_everything() {
    for (sent, expected) in [(END - 1, Status::Undone), (END, Status::Done)] {
        let mut world = streaming();
        let operation = start(&mut world, "vn-2", true);
        report(&mut world, &operation, Goal::FreezeWrites, Some(mark(1, END)));
        done(&mut world, manage(&id(1), Some(1), Action::Pause));
        report(&mut world, &operation, Goal::SwapDatabase, Some(mark(1, START)));
        report(&mut world, &operation, Goal::ConfirmFreeze, Some(mark(1, sent)));
        assert_eq!(world.finish(&operation), expected);
        assert_eq!(world.op(&operation).reason == "STREAM_PAUSED", expected == Status::Undone);
        assert_eq!(streams_of(&world, 1)[0].event_generation(), 1);
    }
}

#[test]
fn a_failed_move_leaves_the_stream_as_it_was() {
    let mut world = streaming();
    let before = streams_of(&world, 1);
    let operation = start(&mut world, "vn-2", false);
    report(&mut world, &operation, Goal::FollowChanges, Some(mark(1, END)));
    world.fail_at(&operation, Goal::FinishCopy, "SWAP_FAILED");
    assert_eq!(streams_of(&world, 1), before);
    assert!(handover::arriving(&world.state, &name("vn-2")).is_empty());
}
