//! Tests placement by zone, maintenance windows, and restarts after a PostgreSQL update. Also tests that a group's
//! history records who requested a change of primary.

use reeve_domain::group::config::{SettingState, SettingStatus, Status, next_to_restart};
use reeve_domain::group::policy::{Edit, only_zone};
use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::unlogged::{self, Scan};
use reeve_domain::group::replication::{
    Advance, Cause, Election, Lsn, Observation, Report, Role, StandbyStatus, Transition,
};
use reeve_domain::group::updates;
use reeve_domain::group::updates::window::Window;
use reeve_domain::tenant::Create;
use reeve_domain::{Actor, Command, Epoch, Stamp};

use crate::fixture::standbys::{elect, every_edit, manage, set_policy, zone};
use crate::fixture::{TestCluster, name};

/// vn-1 is the primary, and both standbys stream.
fn healthy() -> Observation {
    let report = |role| Report { epoch: Epoch(1), role, ..Report::default() };
    let (mut primary, mut seen) = (report(Role::Primary), Observation::default());
    for member in ["vn-2", "vn-3"] {
        let status = StandbyStatus { streaming: true, ..Default::default() };
        primary.standbys.insert(name(member), status);
        seen.reports.insert(name(member), report(Role::Standby));
    }
    primary.unlogged = Some(Scan::default());
    seen.reports.insert(name("vn-1"), primary);
    seen
}

fn report(world: &mut TestCluster, member: &str, change: impl FnOnce(&mut Status)) {
    let mut status = Status::default();
    change(&mut status);
    world.report_member(member, |facts| facts.config = Some(status));
}

#[test]
fn maintenance_windows_are_parsed_in_their_common_forms() {
    // 5 January 1970 was a Monday.
    let at = |day: u64, hour: u64| Stamp(((4 + day) * 24 + hour) * 3_600_000);
    for (text, shown, inside, outside) in [
        ("2:00-4:00", "02:00-04:00 UTC", at(3, 2), at(3, 4)),
        ("Sunday 22:00-24:00 UTC", "sun 22:00-24:00 UTC", at(6, 23), at(5, 23)),
        ("sun 23:00-01:00", "sun 23:00-01:00 UTC", at(7, 0), at(6, 0)),
        ("sat-mon, wed 23:00-01:00", "mon,wed,sat,sun 23:00-01:00 UTC", at(0, 23), at(1, 23)),
    ] {
        let window = Window::parse(text).unwrap();
        assert_eq!((window.to_string().as_str(), Window::parse(shown)), (shown, Ok(window)));
        assert!(window.contains(inside) && !window.contains(outside), "{text}");
    }
    for text in
        ["", "sun", "2-4", "02:00-02:00", "24:00-01:00", "02:60-04:00", "s 02:00-04:00", "é 1:00-2:00"]
    {
        assert!(Window::parse(text).is_err(), "{text}");
    }
}

#[test]
fn placement_prefers_a_group_that_spans_zones_and_honours_a_tenants_zone() {
    let mut world = TestCluster::with_regions(&["vn"]).with_standbys();
    world.enrol("vn-9", "vn");
    world.up("vn-9", true);
    world.propose(set_policy("vn-9", vec![zone("vn-9", "c")]));
    world.propose(set_policy("vn-1", ["vn-1", "vn-2", "vn-3"].map(|member| zone(member, "a")).into()));
    let shared = |world: &TestCluster| only_zone(&world.state, &world.state.groups[&name("vn-1")]).cloned();
    assert_eq!(shared(&world), Some(name("a")));
    world.propose(set_policy("vn-1", vec![zone("vn-3", "b")]));
    assert_eq!(shared(&world), None);

    for (serial, wanted, expected) in
        [(1, None, "vn-1"), (2, None, "vn-1"), (3, Some("c"), "vn-9"), (4, Some("b"), "")]
    {
        let slug = format!("clinic-{serial}");
        let command = Create { zone: wanted.map(name), ..world.order(serial, &slug, "vn", None) };
        match world.propose(Command::CreateTenant(command)).outcome {
            Ok(_) => assert_eq!(world.state.find_tenant(&slug).unwrap().placement.group.as_str(), expected),
            Err(refusal) => {
                assert!(expected.is_empty() && refusal.to_string().contains("in zone b"), "{refusal}")
            }
        }
    }
    let before = world.state.groups.clone();
    let refused = world.propose(set_policy("vn-1", vec![zone("vn-2", "z"), zone("vn-9", "z")]));
    assert!(refused.outcome.is_err() && world.state.groups == before);
}

#[test]
fn after_an_update_the_standbys_restart_and_then_the_primary_switches_over() {
    let mut world = TestCluster::with_regions(&["vn"]).with_standbys();
    // The time is always `Stamp(0)`, which is a Thursday at 00:00.
    let next = |world: &TestCluster| {
        let step = updates::next(&world.state, &world.state.groups[&name("vn-1")], &healthy(), Stamp(0));
        match step {
            Some(updates::Step::Restart(member)) => format!("restart {member}"),
            Some(updates::Step::SwitchOverTo(member)) => format!("switch to {member}"),
            None => String::new(),
        }
    };
    assert_eq!(next(&world), "");
    for member in ["vn-1", "vn-2", "vn-3"] {
        report(&mut world, member, |status| status.programs_replaced = true);
    }
    let window = |text: &str| Edit::Window(Window::parse(text).ok());
    for (edit, expected) in [
        (Edit::AutomaticRestarts(false), ""),
        (Edit::AutomaticRestarts(true), "restart vn-2"),
        (window("fri 00:00-01:00"), ""),
        (window("thu 00:00-01:00"), "restart vn-2"),
    ] {
        world.propose(set_policy("vn-1", vec![edit]));
        assert_eq!(next(&world), expected);
    }
    world.propose(manage(Action::Pause { duration_ms: 60_000 }));
    assert_eq!(next(&world), "");
    world.propose(manage(Action::Resume));
    report(&mut world, "vn-2", |_| {});
    assert_eq!(next(&world), "restart vn-3");
    report(&mut world, "vn-3", |_| {});
    for (member, priority, expected) in
        [("vn-2", 60, "switch to vn-2"), ("vn-2", 0, "switch to vn-3"), ("vn-3", 0, "restart vn-1")]
    {
        let member = name(member);
        world.propose(set_policy("vn-1", vec![Edit::Priority { member, priority }]));
        assert_eq!(next(&world), expected);
    }
    world.propose(Command::RestartGroup { group: name("vn-1") });
    assert_eq!(next(&world), "", "the requested restart applies the update");
}

#[test]
fn an_update_keeps_unlogged_tables_and_a_switchover_asks_about_their_rows() {
    let mut world = TestCluster::hospital().with_standbys();
    report(&mut world, "vn-1", |status| status.programs_replaced = true);
    let (state, primary) = (&world.state, name("vn-1"));
    let (group, tenant) = (&state.groups[&primary], state.tenants.values().next().unwrap());
    let empty = Scan { exists: true, ..Scan::default() };
    let filled = Scan { tenant_count: 3, tenants: vec![tenant.id.clone()], ..empty.clone() };
    let gone = vec![reeve_domain::TenantId::from_random(987_654)];
    let of_deleted = Scan { tenant_count: 1, tenants: gone, ..empty.clone() };
    let named = format!("of {} and 2 more are in use", tenant.slug);
    for (scan, restarts_in_place, expected) in [
        (Some(Scan::default()), false, None),
        (Some(empty), true, None),
        (Some(of_deleted), true, None),
        (Some(filled), true, Some(named.as_str())),
        (Some(Scan { age_ms: 600_000, ..Scan::default() }), true, Some("has not reported")),
        (None, true, Some("has not reported")),
    ] {
        let mut seen = healthy();
        seen.reports.get_mut(&primary).unwrap().unlogged = scan;
        let step = updates::next(state, group, &seen, Stamp(0)).unwrap();
        assert_eq!(step == updates::Step::Restart(&primary), restarts_in_place, "{seen:?}");
        let found = unlogged::consequence(state, group, &seen);
        assert_eq!(found.is_some(), expected.is_some(), "{found:?}");
        assert!(found.zip(expected).is_none_or(|(found, text)| found.description.contains(text)), "{seen:?}");

        seen.reports.get_mut(&primary).unwrap().is_unhealthy = true;
        assert_eq!(unlogged::consequence(state, group, &seen), None);
    }
}

#[test]
fn the_history_and_the_audit_log_name_the_tenants_whose_unlogged_rows_a_stop_has_lost() {
    let mut world = TestCluster::hospital().with_standbys();
    let (primary, tenant) = (name("vn-1"), world.state.tenants.values().next().unwrap().clone());
    let transition = Transition::Elect(Election {
        cause: Cause::PrimaryStopped,
        target: None,
        shutdown_lsn: Some(Lsn(1)),
        began: Stamp(1_000),
    });
    let (group, mut seen) = (&world.state.groups[&primary], healthy());
    assert_eq!(unlogged::lost_by_stop(&world.state, group, &seen, &transition), None);
    seen.reports.get_mut(&primary).unwrap().unlogged =
        Some(Scan { age_ms: 600_000, exists: true, tenant_count: 1, tenants: vec![tenant.id.clone()] });
    assert_eq!(unlogged::lost_by_stop(&world.state, group, &seen, &Transition::ConfirmQuorum), None);

    let unlogged_loss = unlogged::lost_by_stop(&world.state, group, &seen, &transition);
    let command = Advance { group: primary.clone(), planned_at: group.modified, transition, unlogged_loss };
    let applied = world.propose_as(Actor::Controller, Command::AdvanceReplication(command));
    world.promote();
    let record = reeve_domain::audit::decode(&applied.record.unwrap().canonical).unwrap();
    let requester = world.state.replication[&primary].history[0].requester.as_ref().unwrap();
    for text in [record.reason.as_str(), requester.reason.as_str()] {
        assert!(text.ends_with(&format!("sequences of {} were reset", tenant.slug)), "{text}");
    }
}

#[test]
fn raising_wal_level_to_logical_causes_a_restart_only_in_a_maintenance_window() {
    let mut world = TestCluster::with_regions(&["vn"]).with_standbys();
    let next = |world: &TestCluster| {
        let group = &world.state.groups[&name("vn-1")];
        match updates::next(&world.state, group, &healthy(), Stamp(0)) {
            Some(updates::Step::Restart(member)) => member.to_string(),
            Some(other) => format!("{other:?}"),
            None => String::new(),
        }
    };
    let pending = |running: &str| SettingStatus {
        state: SettingState::PendingRestart,
        running: running.to_owned(),
        message: String::new(),
    };
    let mut wait = |member: &str, running: &str| {
        report(&mut world, member, |status| {
            status.settings.insert("wal_level".to_owned(), pending(running));
        });
    };
    wait("vn-1", "replica");
    wait("vn-2", "logical");
    wait("vn-3", "replica");
    assert_eq!(next(&world), "");
    for (window, expected) in [("fri 00:00-01:00", ""), ("thu 00:00-01:00", "vn-3")] {
        world.propose(set_policy("vn-1", vec![Edit::Window(Window::parse(window).ok())]));
        assert_eq!(next(&world), expected);
    }
    report(&mut world, "vn-3", |_| {});
    assert_eq!(next(&world), "vn-1");
}

#[test]
fn a_primary_that_lowers_a_limit_restarts_first() {
    let mut world = TestCluster::with_regions(&["vn"]).with_standbys();
    report(&mut world, "vn-1", |status| status.lowers_limits = true);
    let revision = world.propose(Command::RestartGroup { group: name("vn-1") }).revision;
    let next = |world: &TestCluster| {
        next_to_restart(&world.state, &world.state.groups[&name("vn-1")], &healthy()).cloned()
    };
    assert_eq!(next(&world), Some(name("vn-1")));
    report(&mut world, "vn-1", |status| status.restart_revision = revision);
    assert_eq!(next(&world), Some(name("vn-2")));
}

#[test]
fn the_history_records_the_requester_of_a_change_of_primary() {
    let shut_down = Transition::Elect(Election {
        cause: Cause::PrimaryStopped,
        target: None,
        shutdown_lsn: Some(Lsn(1)),
        began: Stamp(1_000),
    });
    let switchover = manage(Action::Switchover { target: name("vn-2") });
    let update = Transition::SwitchOverForUpdate { target: name("vn-2") };
    for (command, transitions, expected) in [
        (switchover.clone(), vec![elect()], Some("maintenance")),
        (switchover, vec![Transition::CancelSwitchover, elect()], None),
        (Command::RestartGroup { group: name("vn-1") }, vec![shut_down], Some("group restart")),
        (Command::RestartGroup { group: name("vn-1") }, vec![elect()], None),
        (set_policy("vn-1", every_edit("vn-2")), vec![update, elect()], Some("PostgreSQL was updated")),
    ] {
        let mut world = TestCluster::with_regions(&["vn"]).with_standbys();
        world.propose(command).outcome.unwrap();
        for transition in transitions {
            world.advance(transition);
        }
        world.promote();
        let replication = &world.state.replication[&name("vn-1")];
        let requester = replication.history[0].requester.as_ref();
        assert_eq!(requester.map(|requester| requester.reason.as_str()), expected);
        assert!(
            requester.is_none_or(|requester| !requester.actor.is_empty()) && replication.requester.is_none()
        );
    }
}

#[test]
fn a_switchover_that_does_not_reach_its_target_is_recorded_from_version_13() {
    for (version, is_recorded) in [(12, false), (13, true)] {
        let mut world = TestCluster::with_regions(&["vn"]).with_standbys();
        world.state.cluster.version = version;
        world.propose(manage(Action::Switchover { target: name("vn-3") })).outcome.unwrap();
        world.advance(Transition::CancelSwitchover);
        let replication = &world.state.replication[&name("vn-1")];
        assert!(replication.history.is_empty());
        let cancelled = replication.cancelled_switchovers.first().map(|one| {
            (one.primary.as_str(), one.target.as_str(), one.requester.as_ref().unwrap().reason.as_str())
        });
        assert_eq!(cancelled, is_recorded.then_some(("vn-1", "vn-3", "maintenance")));

        world.advance(Transition::Elect(Election {
            cause: Cause::Switchover,
            target: Some(name("vn-3")),
            shutdown_lsn: Some(Lsn(1)),
            began: Stamp(1_000),
        }));
        world.promote();
        let promotion = &world.state.replication[&name("vn-1")].history[0];
        assert_eq!(promotion.to, name("vn-2"));
        assert_eq!(promotion.target, is_recorded.then(|| name("vn-3")));
    }
}

#[test]
fn a_clean_shutdown_of_the_primary_is_recorded_as_a_switchover() {
    for (version, cause, shutdown_lsn, expected) in [
        (11, Cause::PrimaryStopped, Some(Lsn(1)), Cause::Switchover),
        (11, Cause::PrimaryStopped, None, Cause::PrimaryStopped),
        (11, Cause::PrimaryLost, None, Cause::PrimaryLost),
        (10, Cause::PrimaryStopped, Some(Lsn(1)), Cause::PrimaryStopped),
    ] {
        let mut world = TestCluster::with_regions(&["vn"]).with_standbys();
        world.state.cluster.version = version;
        world.advance(Transition::Elect(Election { cause, target: None, shutdown_lsn, began: Stamp(1_000) }));
        world.promote();
        let promotion = &world.state.replication[&name("vn-1")].history[0];
        assert_eq!(promotion.cause, expected, "{version} {shutdown_lsn:?}");
        assert_eq!(promotion.requester.is_some(), expected == Cause::Switchover);
    }
}

#[test]
fn after_an_update_a_taken_over_primary_restarts_without_a_switchover() {
    let mut world = TestCluster::with_regions(&["vn"]).with_standbys();
    report(&mut world, "vn-1", |status| status.programs_replaced = true);
    let (primary, seen) = (name("vn-1"), healthy());
    let group = world.state.groups[&primary].clone();
    let step = updates::next(&world.state, &group, &seen, Stamp(0));
    assert!(matches!(step, Some(updates::Step::SwitchOverTo(_))), "{step:?}");
    crate::group::taken_over::mark_taken_over(&mut world, "vn-1");
    assert_eq!(updates::next(&world.state, &group, &seen, Stamp(0)), Some(updates::Step::Restart(&primary)));
}
