//! Tests that the members of a group are restarted one at a time.

use reeve_domain::group::config::{Status, next_to_restart};
use reeve_domain::group::replication::{Observation, Report, Role, StandbyStatus};
use reeve_domain::{Command, Epoch};

use crate::fixture::{TestCluster, name};

/// Returns the member to restart next, or an empty string. `standbys` has one entry each for vn-2 and vn-3. The entry
/// is `Some(is_streaming)`, or `None` if that standby's agent sends no reports.
fn next(world: &TestCluster, standbys: [Option<bool>; 2]) -> String {
    let report = |role| Report { epoch: Epoch(1), role, ..Report::default() };
    let (mut primary, mut seen) = (report(Role::Primary), Observation::default());
    for (member, streams) in ["vn-2", "vn-3"].into_iter().zip(standbys) {
        let status = StandbyStatus { streaming: streams == Some(true), ..Default::default() };
        primary.standbys.insert(name(member), status);
        seen.reports.extend(streams.map(|_| (name(member), report(Role::Standby))));
    }
    seen.reports.insert(name("vn-1"), primary);
    seen.leader_age_ms = 60_000;
    let next = next_to_restart(&world.state, &world.state.groups[&name("vn-1")], &seen);
    next.map(ToString::to_string).unwrap_or_default()
}

#[test]
fn the_primary_restarts_only_after_the_standbys_have_restarted_and_stream_again() {
    let mut world = TestCluster::with_regions(&["vn"]).with_standbys();
    let (streams, stalled) = (Some(true), Some(false));
    assert_eq!(next(&world, [streams, streams]), "");
    let restart_revision = world.propose(Command::RestartGroup { group: name("vn-1") }).revision;
    let restarted = |world: &mut TestCluster, member| {
        let status = Status { restart_revision, ..Status::default() };
        world.report_member(member, |facts| facts.config = Some(status));
    };
    assert_eq!(next(&world, [streams, streams]), "vn-2");
    assert_eq!(next(&world, [stalled, streams]), "vn-2");
    assert_eq!(next(&world, [streams, stalled]), "vn-3");
    restarted(&mut world, "vn-2");
    assert_eq!(next(&world, [stalled, streams]), "");
    assert_eq!(next(&world, [streams, streams]), "vn-3");
    restarted(&mut world, "vn-3");
    assert_eq!(next(&world, [streams, stalled]), "");
    assert_eq!(next(&world, [streams, None]), "", "vn-3 is still in the quorum");
    assert_eq!(next(&world, [streams, streams]), "vn-1");
    restarted(&mut world, "vn-1");
    assert_eq!(next(&world, [streams, streams]), "");
}
