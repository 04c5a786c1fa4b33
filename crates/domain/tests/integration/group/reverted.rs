//! Tests how the registry detects a primary that went back in time (lost WAL that it had already flushed), and how an
//! operator resumes that primary. A "mark" is the highest WAL position that a primary has reported.

use reeve_domain::backup::wal_archive::{self, ArchiveRef, Generation, LaterArchive, Range};
use reeve_domain::cluster::version;
use reeve_domain::group::Group;
use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::{self, Lsn, Observation, Position, Transition};
use reeve_domain::group::reverted::{
    self, Choice, Finding, Mark, Report, Requested, RevertedCommand, Source, WalPosition,
};
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::{Actor, Command, Epoch, Refusal, Stamp};

use crate::backup::fixture::assert_refused;
use crate::backup::wal_archive::{archiving, report, send};
use crate::fixture::standbys::{elect, manage, quorum};
use crate::fixture::{TestCluster, name};

fn at(timeline: u32, lsn: u64) -> WalPosition {
    WalPosition { system_identifier: 42, timeline, lsn: Lsn(lsn) }
}

fn finding() -> Finding {
    Finding { position: at(1, 100), seen: at(1, 900), source: Source::Archive, later_archives: Vec::new() }
}

pub fn found() -> Command {
    Command::Reverted(RevertedCommand::Detected {
        group: name("vn-1"),
        member: name("vn-1"),
        finding: finding(),
    })
}

pub fn add_to_log(world: &mut TestCluster) {
    let (group, member) = (name("eu-1"), name("eu-1"));
    let mark = Some(Mark { member: member.clone(), epoch: Epoch(1), position: at(1, 900) });
    let resume =
        |requested| RevertedCommand::Resume { group: group.clone(), requested, reason: "a snapshot".into() };
    for command in [
        RevertedCommand::Mark { group: group.clone(), mark: mark.clone() },
        RevertedCommand::Detected { group: group.clone(), member, finding: finding() },
        resume(Requested::Replay),
        resume(Requested::FromHere),
        RevertedCommand::End { group: group.clone(), mark },
    ] {
        world.propose(Command::Reverted(command));
    }
}

fn group(world: &TestCluster) -> &Group {
    &world.state.groups[&name("vn-1")]
}

fn resume(world: &mut TestCluster, requested: Requested) -> Result<(), Refusal> {
    let command = RevertedCommand::Resume { group: name("vn-1"), requested, reason: String::new() };
    world.propose(Command::Reverted(command)).outcome.map(drop)
}

/// Handles a report as the leader does. Returns the highest position that was known before the report. An agent
/// compares its server's position with that value.
fn sync(
    world: &mut TestCluster,
    memory: &mut Option<Mark>,
    position: WalPosition,
    persist: bool,
) -> Option<WalPosition> {
    let report = Report { position, finding: None, persist };
    let review = reverted::review(&world.state, group(world), memory.take(), &report);
    *memory = review.remembered;
    if let Some(command) = review.order {
        world.propose_as(Actor::Controller, Command::Reverted(command)).outcome.unwrap();
    }
    review.seen
}

#[test]
fn the_mark_never_decreases_and_is_committed_only_when_the_agent_asks() {
    let (mut world, mut memory) = (TestCluster::hospital(), None);
    let revision = world.state.revision;
    assert_eq!(sync(&mut world, &mut memory, at(1, 500), false), None);
    assert_eq!(sync(&mut world, &mut memory, at(1, 100), true), Some(at(1, 500)));
    assert_eq!(world.state.revision, revision);
    assert_eq!(sync(&mut world, &mut memory, at(1, 600), true), Some(at(1, 500)));
    // A new leader has only the mark in State.
    assert_eq!(sync(&mut world, &mut None, at(1, 100), false), Some(at(1, 600)));
    let other_server = WalPosition { system_identifier: 43, ..at(1, 100) };
    assert_eq!(sync(&mut world, &mut memory, other_server, false), None);
    assert!(at(1, 900).is_behind(&at(2, 100)) && !at(2, 100).is_behind(&at(1, 900)));
}

#[test]
fn a_group_without_tenants_has_no_mark() {
    let (mut world, mut memory) = (TestCluster::with_regions(&["vn"]), None);
    sync(&mut world, &mut memory, at(1, 500), true);
    assert_eq!(sync(&mut world, &mut memory, at(1, 100), false), None);
    assert!(world.state.wal_positions.is_empty());
}

#[test]
fn a_reverted_server_waits_for_a_choice_and_then_writes_a_new_archive() {
    let (mut world, vn_1) = (archiving(), name("vn-1"));
    assert_eq!(version::since(&found()), version::RELEASE_0_4);
    assert_refused(resume(&mut world, Requested::FromHere), "has not gone back in time");
    world.propose_as(Actor::Controller, found());
    assert_eq!(world.alerting(Kind::ServerReverted), ["vn-1"]);
    assert!(!world.state.is_steady(&vn_1));
    assert!(reverted::explain(&world.state, group(&world)).unwrap().contains("--replay or --from-here"));
    assert_refused(resume(&mut world, Requested::Replay), "no WAL archive with a base backup");

    let listed = report(&world, "vn-1", &[(world.now, world.now)]);
    send(&mut world, listed.clone());
    resume(&mut world, Requested::Replay).unwrap();
    assert_eq!(reverted::choice(&world.state, &vn_1), Some(&Choice::Replay(listed.archive.clone())));
    resume(&mut world, Requested::FromHere).unwrap();
    assert_eq!(reverted::choice(&world.state, &vn_1), Some(&Choice::FromHere));
    assert!(wal_archive::wanted(&world.state, group(&world), 42).unwrap().epoch > listed.archive.epoch);

    sync(&mut world, &mut None, at(1, 200), false);
    assert!(world.state.is_reverted(&vn_1), "the group must stay reverted after a delayed report");
    sync(&mut world, &mut None, at(2, 200), false);
    assert!(world.state.is_steady(&vn_1) && world.alerting(Kind::ServerReverted).is_empty());
    assert!(wal_archive::find(&world.state, &listed.archive).is_some());
    assert_eq!(sync(&mut world, &mut None, at(1, 5_000), false), Some(at(2, 200)));
}

#[test]
fn an_archive_counts_as_later_only_within_the_same_group_and_server() {
    for (folder, expected) in [
        ("vn-1.42.10", Some((10, 0))),
        ("vn-1.42.2-1", Some((2, 1))),
        ("vn-1.42.2", None),
        ("vn-1.42.1-5", None),
        ("vn-1.43.3", None),
        ("vn-2.42.3", None),
        ("vn-1.42.3-old", None),
        ("check-7-vn-1", None),
    ] {
        let expected = expected.map(|(epoch, wal_key)| Generation { epoch: Epoch(epoch), wal_key });
        assert_eq!(wal_archive::later_generation("vn-1.42.2", folder), expected, "{folder}");
    }
}

#[test]
fn a_resume_uses_archives_that_are_in_the_store_but_unknown_to_the_registry() {
    for (requested, wal_key) in [(Requested::Replay, 0), (Requested::FromHere, 1)] {
        let (mut world, vn_1) = (archiving(), name("vn-1"));
        let listed = report(&world, "vn-1", &[(world.now, world.now)]);
        send(&mut world, listed.clone());
        let (snapshot, week_ms) = (world.now, 7 * 86_400_000);
        let range = Range { from: Stamp(snapshot + 1_000), until: Stamp(snapshot + 2_000) };
        let later = |epoch, wal_key, range| LaterArchive {
            generation: Generation { epoch: Epoch(epoch), wal_key },
            range,
        };
        let later_archives =
            vec![later(3, 0, None), later(5, 0, Some(range)), later(7, wal_key, Some(range))];
        let in_store = Finding { later_archives, ..finding() };
        let in_registry = Finding { seen: at(3, 50), source: Source::Registry, ..finding() };
        let merged = in_store.clone().merge(in_registry.clone());
        assert_eq!((merged.seen, &merged), (at(3, 50), &in_registry.merge(in_store)));
        world.now += 2 * week_ms;
        let command =
            RevertedCommand::Detected { group: vn_1.clone(), member: vn_1.clone(), finding: merged };
        world.propose_as(Actor::Controller, Command::Reverted(command));

        let expected = match requested {
            Requested::Replay => Choice::Replay(ArchiveRef { epoch: Epoch(7), ..listed.archive }),
            Requested::FromHere => {
                assert_refused(resume(&mut world, Requested::Replay), "lacks the store or the WAL key");
                Choice::FromHere
            }
        };
        resume(&mut world, requested).unwrap();
        assert_eq!(reverted::choice(&world.state, &vn_1), Some(&expected));
        assert_eq!(wal_archive::wanted(&world.state, group(&world), 42).unwrap().epoch, Epoch(8));

        // The registry lacks WAL key 1, so it cannot read an archive with that key.
        let known = wal_archive::of(&world.state, &vn_1).iter().skip(1);
        let known: Vec<_> = known.map(|one| (one.at.epoch.0, one.ranges().first().copied())).collect();
        let all = [(3, None), (5, Some(range)), (7, Some(range))];
        assert_eq!(known, all[..if wal_key == 0 { 3 } else { 2 }]);
        let expired =
            |ms: u64| wal_archive::expired(&world.state, group(&world), Stamp(world.now + ms)).is_some();
        assert!(
            !expired(0) && expired(2 * week_ms),
            "the retention period must start when the group is resumed"
        );
    }
}

fn promote(candidate: &str, lsn: u64) -> Transition {
    Transition::Promote { candidate: name(candidate), position: Lsn(lsn), quorum: quorum(&[]) }
}

#[test]
fn an_election_does_not_promote_a_former_primary_that_lost_wal() {
    for fails_over in [true, false] {
        let (mut world, mut memory) = (TestCluster::hospital().with_standbys(), None);
        sync(&mut world, &mut memory, at(1, 900), false);
        world.advance(elect());
        let found_in = |world: &TestCluster, transition: &Transition| {
            let reports = Observation::default();
            reverted::found_in_election(&world.state, group(world), memory.as_ref(), &reports, transition)
        };
        assert_eq!(found_in(&world, &promote("vn-1", 900)), None);
        assert_eq!(found_in(&world, &promote("vn-2", 100)), None, "a standby may lack the last WAL");
        let command = found_in(&world, &promote("vn-1", 100)).unwrap();
        world.propose_as(Actor::Controller, Command::Reverted(command));
        let blocks = |transition: Transition| {
            reverted::blocks(
                &world.state,
                group(&world),
                None,
                &Observation::default(),
                &transition,
                Stamp(1_000),
            )
        };
        assert!(blocks(promote("vn-1", 100)) && !blocks(promote("vn-2", 900)));
        assert_refused(resume(&mut world, Requested::Replay), "`reeve group fence vn-1` and then");
        if fails_over {
            world.promote();
        } else {
            resume(&mut world, Requested::FromHere).unwrap();
        }
        assert!(!world.state.is_reverted(&name("vn-1")));
        assert_eq!(found_in(&world, &promote("vn-1", 100)), None);
    }
}

#[test]
fn a_standby_that_went_back_in_time_with_its_primary_needs_a_forced_failover() {
    let (mut world, mut memory) = (TestCluster::hospital().with_standbys(), None);
    sync(&mut world, &mut memory, at(1, 900), false);
    world.advance(elect());
    // Returns whether the standby's promotion waits, and the finding. `primary` is the former primary's position.
    let check = |world: &TestCluster, primary: Option<u64>, standby: u64, now: u64| {
        let position = primary.map(|lsn| Position { wal_epoch: Epoch(1), lsn: Lsn(lsn) });
        let report = replication::Report { position, timeline: 1, ..Default::default() };
        let seen = Observation { reports: [(name("vn-1"), report)].into(), ..Default::default() };
        let (state, mark, transition) = (&world.state, memory.as_ref(), promote("vn-2", standby));
        (
            reverted::blocks(state, group(world), mark, &seen, &transition, Stamp(now)),
            reverted::found_in_election(state, group(world), mark, &seen, &transition),
        )
    };
    for (primary, standby, now, waits) in [
        (None, 100, 1_000, true),
        (None, 100, 60_000, false),
        (None, 900, 1_000, false),
        (Some(900), 100, 1_000, false),
        (Some(100), 900, 1_000, false),
    ] {
        assert_eq!(check(&world, primary, standby, now), (waits, None), "{primary:?} {standby} {now}");
    }
    let command = check(&world, Some(100), 100, 1_000).1.unwrap();
    world.propose_as(Actor::Controller, Command::Reverted(command)).outcome.unwrap();
    assert!(check(&world, Some(100), 100, 60_000).0);
    world.propose(manage(Action::Failover { target: None, accept_data_loss: true })).outcome.unwrap();
    assert_eq!(check(&world, Some(100), 100, 60_000), (false, None));
}
