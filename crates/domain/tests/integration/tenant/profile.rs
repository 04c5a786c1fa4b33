//! Tests what the registry tells a load about a tenant's profile, and what it records of the result.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::backup::restore::Point;
use reeve_domain::cluster::registry_restore::RevisionBump;
use reeve_domain::group::ReportMember;
use reeve_domain::group::config::SettingState;
use reeve_domain::machine::operation::{Goal, Outcome, Status, StepResult};
use reeve_domain::relocation::online::Options;
use reeve_domain::relocation::{Command as Relocation, consequences};
use reeve_domain::tenant::database_settings::{self, DatabaseSettings};
use reeve_domain::tenant::profile::{self, Profile, Setting, arrival, route, semantics};
use reeve_domain::{Command, OperationId, Revision};

use crate::backup::fixture::tenant;
use crate::backup::wal_archive::archiving;
use crate::fixture::config::{self, configure};
use crate::fixture::{TestCluster, name};
use crate::relocation::online::order;
use crate::stream::cdc::announce_steps;

fn settings(pairs: &[(&str, &str)]) -> DatabaseSettings {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// The first tenant's group has a time zone that `vn-2` lacks.
fn world() -> TestCluster {
    let mut world = archiving();
    announce_steps(&mut world, &[profile::CAPABILITY, database_settings::CAPABILITY]);
    world.propose(configure("vn-1", "timezone=Asia/Tokyo")).outcome.unwrap();
    world
}

fn start_move(world: &mut TestCluster, options: Options) -> OperationId {
    world.start(|operation| Relocation::Move(order(operation, options))).unwrap()
}

/// Lets the load report these settings.
fn load(world: &mut TestCluster, operation: &OperationId, pairs: &[(&str, &str)]) {
    world.run_until(operation, Goal::LoadDatabase);
    let mut report = world.step_report(operation, Outcome::Done).unwrap();
    if let Some(StepResult::DatabaseLoaded(loaded)) = &mut report.result {
        loaded.settings = settings(pairs);
    }
    world.propose_report(report).outcome.unwrap();
}

#[test]
fn a_move_needs_no_flag_and_records_the_kept_value_at_its_switch() {
    for offline in [false, true] {
        let (mut world, options) = (world(), Options { offline, ..Options::default() });
        let found = consequences::of_move(&world.state, &order(OperationId::from_random(2), options));
        assert!(found.iter().all(|one| one.kind.name() != "other_settings"), "{found:?}");
        let moving = start_move(&mut world, options);
        assert_eq!(arrival::of(&world.state, world.op(&moving)).unwrap().inherited["timezone"], "Asia/Tokyo");
        assert_eq!(arrival::allows_other_settings(&world.state, world.op(&moving)), Some(false));
        assert!(arrival::is_compared(&world.state, world.op(&moving)));

        load(&mut world, &moving, &[("timezone", "Asia/Tokyo")]);
        assert!(!world.state.database_settings.contains_key(&tenant(1)));
        assert_eq!(world.finish(&moving), Status::Done);
        assert_eq!(world.state.database_settings[&tenant(1)], settings(&[("timezone", "Asia/Tokyo")]));
    }
}

#[test]
fn a_restore_in_place_is_no_arrival_and_an_empty_value_removes_a_setting() {
    let mut world = world();
    world.state.database_settings.insert(tenant(1), settings(&[("jit", "off"), ("work_mem", "5MB")]));
    world.back_up(1);
    let restoring = world.start_restore(1, Point::Latest).unwrap();
    assert_eq!(arrival::of(&world.state, world.op(&restoring)), None);
    assert!(route::of_operation(&world.state, world.op(&restoring)).is_empty());
    load(&mut world, &restoring, &[("jit", "")]);
    assert_eq!(world.finish(&restoring), Status::Done);
    assert_eq!(world.state.database_settings[&tenant(1)], settings(&[("work_mem", "5MB")]));
}

#[test]
fn a_dry_run_names_the_agents_obstacles_or_says_that_it_has_no_answer() {
    let mut world = world();
    let moving = start_move(&mut world, Options::default());
    let routes = route::of_operation(&world.state, world.op(&moving));
    assert_eq!((&routes[0].from, &routes[0].to), (&name("vn-1"), &name("vn-2")));
    let of = |found: &[&str]| {
        let obstacles: BTreeSet<String> = found.iter().map(ToString::to_string).collect();
        route::consequences(&world.state, &routes[0], &BTreeMap::from([(tenant(1).to_string(), obstacles)]))
    };
    assert!(of(&[]).is_empty());
    let found = of(&["it lacks ICU"]);
    assert_eq!(
        (found[0].description.as_str(), found[0].is_advisory),
        ("cho-ray: on group vn-2, it lacks ICU", false)
    );
    assert!(route::consequences(&world.state, &routes[0], &BTreeMap::new())[0].is_advisory);
}

#[test]
fn a_restored_registry_takes_a_groups_newer_time_zone_from_its_primary() {
    let mut world = archiving();
    let (agent, mut facts) = (name("vn-1"), world.state.groups[&name("vn-1")].members[0].facts.clone());
    let applied = SettingState::Applied;
    let mut status = config::status(&[("timezone", applied), ("work_mem", applied)]);
    status.settings.get_mut("timezone").unwrap().running = "Asia/Tokyo".to_owned();
    status.revision = Revision(1_000_000);
    facts.config = Some(status);
    world.state.revision_bumps.push(RevisionBump { from: Revision(1), to: Revision(1) });
    world.propose(Command::ReportMember(ReportMember { agent, facts })).outcome.unwrap();
    let kept = &world.state.group_configs[&name("vn-1")].settings;
    assert_eq!((kept.len(), kept["timezone"].value.as_str()), (1, "Asia/Tokyo"));
}

#[test]
fn the_registrys_settings_win_unless_the_database_was_adopted() {
    let profile = Profile {
        settings: vec![Setting::of_database("TimeZone", "Asia/Tokyo"), Setting::of_database("app.key", "k")],
        inherited: settings(&[("datestyle", "ISO, MDY")]),
        ..Profile::default()
    };
    let registered = settings(&[("timezone", "UTC"), ("datestyle", "German")]);
    for (is_adopted, changes) in [(false, settings(&[])), (true, settings(&[("timezone", "Asia/Tokyo")]))] {
        let merged = Profile { is_adopted, ..profile.clone() }.with_registered(&registered);
        assert_eq!(merged.changes_to(&registered), changes);
        assert!(merged.inherited.is_empty() && merged.own("app.key") == Some("k"), "{merged:?}");
    }
}

#[test]
fn a_setting_that_was_changed_or_removed_since_is_not_taken_from_the_backup() {
    let mut profile = Profile {
        settings: ["TimeZone", "jit", "work_mem"].map(|name| Setting::of_database(name, "old")).into(),
        is_adopted: true,
        ..Profile::default()
    };
    let (registered, of_server) = (settings(&[("jit", "on")]), settings(&[("timezone", "UTC")]));
    for changed in ["timezone", "jit"] {
        profile.update(changed, &registered, &of_server);
    }
    assert_eq!(["timezone", "jit", "work_mem"].map(|one| profile.own(one)), [None, Some("on"), Some("old")]);
    assert_eq!(profile.inherited, of_server);
}

#[test]
fn half_of_a_date_style_takes_the_other_half_from_the_source() {
    for (own, of_server, expected) in [
        ("ISO", "SQL, DMY", "ISO, DMY"),
        ("ymd", "SQL, DMY", "SQL, YMD"),
        ("european", "Postgres, MDY", "Postgres, DMY"),
        ("NonEuropean", "german", "German, MDY"),
        ("German", "SQL, YMD", "German, DMY"),
        ("German, default", "SQL, YMD", "German, YMD"),
        ("us", "dmy", "ISO, MDY"),
    ] {
        assert_eq!(semantics::effective("datestyle", Some(own), of_server), expected, "{own}");
    }
    let (half, inherited) = (settings(&[("datestyle", "ISO")]), settings(&[("datestyle", "SQL, DMY")]));
    let source = Profile::default().with_inherited(inherited.clone()).with_registered(&half);
    assert_eq!((source.own("datestyle"), &source.inherited), (Some("ISO"), &inherited));

    // The half does not replace a value that completes it, unless an operator has set it since.
    let mut moved =
        Profile { settings: vec![Setting::of_database("DateStyle", "ISO, YMD")], ..Profile::default() };
    assert_eq!(moved.clone().with_registered(&half).own("datestyle"), Some("ISO, YMD"));
    let other = settings(&[("datestyle", "SQL")]);
    assert_eq!(moved.clone().with_registered(&other).own("datestyle"), Some("SQL"));
    moved.update("datestyle", &half, &inherited);
    assert_eq!(moved, source);
}
