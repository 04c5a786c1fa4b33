//! A tenant resolves to a primary only after that primary has confirmed that it admits the tenant.

use reeve_domain::cluster::version;
use reeve_domain::group::primary_opening::{self, Confirm};
use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::lease;
use reeve_domain::group::silence;
use reeve_domain::monitoring::health::{self, AgeLimits, Grade};
use reeve_domain::tenant::{resolve, suspension};
use reeve_domain::{Actor, Applied, Command, Event, Revision, TenantId};

use crate::fixture::standbys::{confirm_admission, elect, manage};
use crate::fixture::{TestCluster, name};

fn world(has_standbys: bool) -> TestCluster {
    let mut world = TestCluster::with_regions(&["vn"]);
    for (serial, slug) in [(1, "one"), (2, "two")] {
        world.create(serial, slug, "vn", None);
        world.finish(&world.operation(serial));
    }
    if has_standbys { world.with_standbys() } else { world }
}

/// Returns whether each tenant is served. Also asserts that `is_changing_primary` is true exactly for the tenants that
/// are not served.
fn serving(world: &TestCluster) -> [bool; 2] {
    [1, 2].map(|serial| {
        let resolution = resolve::of(&world.state, &world.state.tenants[&TenantId::from_random(serial)]);
        assert_ne!(resolution.serves(), resolution.is_changing_primary());
        resolution.serves()
    })
}

fn confirm(world: &mut TestCluster, agent: &str, revision: Revision) -> Applied {
    world.propose_as(Actor::Controller, confirm_admission(agent, revision))
}

/// Counts the events that announce to watchers that a tenant is served. Ignores events whose revision is older than
/// the applied entry, because such an event would not replace a watcher's cached resolution.
fn announced(applied: &Applied) -> usize {
    let is_new =
        |event: &&Event| matches!(event, Event::Resolves(r) if r.serves() && r.modified == applied.revision);
    applied.events.iter().filter(is_new).count()
}

#[test]
fn tenants_resolve_to_a_new_primary_once_it_has_confirmed_the_revision_of_its_promotion() {
    let mut world = world(true);
    world.announce_current_agents();
    let before = world.advance(elect()).revision;
    let promoted = world.promote().revision;
    assert!(confirm(&mut world, "vn-1", promoted).outcome.is_err());
    assert!(confirm(&mut world, "vn-9", promoted).outcome.is_err());
    assert!(confirm(&mut world, "vn-2", before).record.is_none());
    assert_eq!(serving(&world), [false, false]);
    assert_eq!(announced(&confirm(&mut world, "vn-2", promoted)), 2);
    assert!(serving(&world) == [true, true] && world.state.openings.is_empty());
}

#[test]
fn after_a_resume_or_unfence_tenants_are_served_once_the_agent_confirms_that_revision() {
    for has_standbys in [false, true] {
        let mut world = world(has_standbys);
        world.announce_current_agents();
        let first = world.suspend_and_resume(1).revision;
        assert_eq!(serving(&world), [false, true]);
        let claim = &world.state.tenants[&TenantId::from_random(1)].claims[0];
        assert!(resolve::explain(&world.state, claim).join("; ").contains("NOT ADMITTED"));
        let second = world.suspend_and_resume(2).revision;
        assert_eq!(announced(&confirm(&mut world, "vn-1", first)), 1);
        assert_eq!(serving(&world), [true, false]);

        world.propose(Command::FenceGroup { group: name("vn-1") });
        let unfenced = world.propose(Command::UnfenceGroup { group: name("vn-1") }).revision;
        confirm(&mut world, "vn-1", second);
        assert_eq!(serving(&world), [false, false]);
        confirm(&mut world, "vn-1", unfenced);
        world.propose(Command::UnfenceGroup { group: name("vn-1") });
        assert_eq!(serving(&world), [true, true]);
    }
}

#[test]
fn with_an_older_agent_no_confirmation_is_needed_and_a_short_lease_is_refused() {
    let mut world = world(true);
    world.suspend_and_resume(1);
    assert!(serving(&world) == [true, true] && world.state.openings.is_empty());
    let refused = world.propose(manage(Action::SetLease { length_ms: 1_000 })).outcome;
    assert!(format!("{refused:?}").contains("upgrade it first"), "{refused:?}");

    world.announce_current_agents();
    world.suspend_and_resume(1);
    world.report_member("vn-1", |_| {});
    assert_eq!(serving(&world), [true, true], "after a downgrade");
}

#[test]
fn a_long_lease_needs_current_programs_but_no_standby() {
    let set = |length_ms| manage(Action::SetLease { length_ms });
    assert_eq!(version::since(&set(3_000)), version::RELEASE_0_2);
    assert_eq!(version::since(&set(3_001)), version::RELEASE_0_5);

    let mut world = world(false);
    world.announce_current_agents();
    let refused = world.propose(set(15_000)).outcome;
    assert!(format!("{refused:?}").contains("supports a longer lease"), "{refused:?}");
    world.propose(set(3_000)).outcome.unwrap();
    assert!(world.state.replication.is_empty());

    world.report_member("vn-1", |facts| facts.steps.extend([lease::LONG_CAPABILITY.to_owned()]));
    world.propose(set(15_000)).outcome.unwrap();
    let chosen = world.with_standbys().state.replication[&name("vn-1")].lease;
    assert_eq!((chosen.wanted_ms, chosen.in_force_ms), (15_000, 15_000));
}

fn suspend(world: &mut TestCluster, serial: u64) -> Revision {
    let command = Command::SuspendTenant { tenant: TenantId::from_random(serial), etag: String::new() };
    let applied = world.propose(command);
    assert!(applied.outcome.is_ok(), "{:?}", applied.outcome);
    applied.revision
}

/// Returns whether each tenant's suspension or resumption is pending. Also asserts that its health says so.
fn pending(world: &TestCluster) -> [bool; 2] {
    [1, 2].map(|serial| {
        let (state, limits) = (&world.state, AgeLimits { credential_ms: 0 });
        let tenant = &state.tenants[&TenantId::from_random(serial)];
        let serving =
            health::conditions(state, tenant, &Default::default(), None, limits, state.clock).remove(0);
        let is_pending = primary_opening::is_pending(state, tenant);
        assert_eq!(serving.grade == Grade::Bad && serving.message.contains("has not confirmed"), is_pending);
        is_pending
    })
}

#[test]
fn a_suspension_is_pending_until_the_agent_confirms_that_it_blocks_this_tenant() {
    let mut world = world(false);
    world.announce_current_agents();
    let (first, id) = (suspend(&mut world, 1), TenantId::from_random(2));
    let second = suspend(&mut world, 2);
    let etag = world.state.tenants[&id].etag();
    assert_eq!(pending(&world), [true, true]);
    confirm(&mut world, "vn-1", first);
    assert_eq!(pending(&world), [false, true]);

    let failed = Confirm { agent: name("vn-1"), revision: second, not_blocked: [id.clone()].into() };
    assert!(world.propose_as(Actor::Controller, Command::ConfirmAdmission(failed)).record.is_none());
    assert_eq!(pending(&world), [false, true]);
    confirm(&mut world, "vn-1", second);
    assert!(pending(&world) == [false, false] && world.state.openings.is_empty());

    // The confirmation has not changed the tenant's etag.
    world.propose(Command::ResumeTenant { tenant: id, etag }).outcome.unwrap();
    assert_eq!(pending(&world), [false, true]);
}

#[test]
fn a_suspension_waits_for_every_running_standby_and_names_one_that_is_silent() {
    let mut world = world(true);
    world.announce_current_agents();
    let resumed = world.suspend_and_resume(1).revision;
    let awaited = |world: &TestCluster| {
        let group = &world.state.groups[&name("vn-1")];
        ["vn-1", "vn-2"].map(|agent| primary_opening::awaited_from(&world.state, group, &name(agent)))
    };
    assert_eq!(awaited(&world), [Some(resumed), None]);
    let (first, second) = (suspend(&mut world, 1), suspend(&mut world, 2));
    assert_eq!(awaited(&world), [Some(second), Some(second)]);

    let not_blocked = |world: &TestCluster, by_two: Revision, by_three: Revision| {
        let group = &world.state.groups[&name("vn-1")];
        let found = primary_opening::not_blocked_on_standbys(&world.state, group, |standby| {
            if standby.as_str() == "vn-2" { by_two } else { by_three }
        });
        [1, 2].map(|serial| found.contains(&TenantId::from_random(serial)))
    };
    assert_eq!(not_blocked(&world, second, resumed), [true, true]);
    assert_eq!(not_blocked(&world, first, second), [false, true]);
    assert_eq!(not_blocked(&world, second, second), [false, false]);

    let report = silence::Report { began: vec![name("vn-3")], ended: Vec::new() };
    world.propose_as(Actor::Controller, Command::ReportSilence(report));
    assert_eq!(not_blocked(&world, second, resumed), [false, false]);
    world.report_member("vn-2", |facts| facts.postgres_up = false);
    assert_eq!(not_blocked(&world, resumed, resumed), [false, false]);

    confirm(&mut world, "vn-1", second);
    let (state, limits) = (&world.state, AgeLimits { credential_ms: 0 });
    let tenant = &state.tenants[&TenantId::from_random(1)];
    let serving = health::conditions(state, tenant, &Default::default(), None, limits, state.clock).remove(0);
    assert!(serving.message.ends_with("where it may still read: vn-3"), "{}", serving.message);
}

#[test]
fn a_tenant_names_who_suspended_it_until_it_is_resumed() {
    let (mut world, id) = (world(false), TenantId::from_random(1));
    let mut entry = world.entry(
        Actor::Controller,
        None,
        Command::SuspendTenant { tenant: id.clone(), etag: String::new() },
    );
    entry.seed.reason = "unpaid".to_owned();
    world.run(entry).outcome.unwrap();
    let known = suspension::of(&world.state, &world.state.tenants[&id]).unwrap();
    assert_eq!((known.actor.as_str(), known.reason.as_str()), (Actor::Controller.name(), "unpaid"));
    world.propose(Command::ResumeTenant { tenant: id, etag: String::new() });
    assert!(world.state.suspensions.is_empty());
}

#[test]
fn before_cluster_version_13_a_suspension_stores_nothing_more() {
    let mut world = world(false);
    world.announce_current_agents();
    world.state.cluster.version = version::RELEASE_0_4;
    suspend(&mut world, 1);
    assert!(world.state.suspensions.is_empty() && world.state.openings.is_empty());
}
