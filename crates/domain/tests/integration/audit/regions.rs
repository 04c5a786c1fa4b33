//! The regions' own audit stores, and the scheduled verification of all stores.

use reeve_domain::audit::checkpoint::{self, Lock};
use reeve_domain::audit::store::verification::{self, Attempt, Problems};
use reeve_domain::audit::store::{AuditStoreCommand, Settings, UsedStore, regional};
use reeve_domain::backup::{self, store};
use reeve_domain::cluster::version::{self, RaiseVersion};
use reeve_domain::compliance::{self, Outcome};
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::values::Name;
use reeve_domain::{Actor, Command, Refusal, Stamp, Versions};

use crate::backup::fixture::{DAY, HOUR, add_store, assert_refused, cluster, folder_store};
use crate::compliance::{assert_line, expect};
use crate::fixture::{TestCluster, name};

fn configure(stores: Settings) -> Command {
    Command::Checkpoint(checkpoint::CheckpointCommand::Configure {
        retention_days: None,
        every_ms: None,
        stores,
    })
}

fn assign(world: &mut TestCluster, store: &str) -> Result<(), Refusal> {
    let settings = Settings { regional_store: Some(name(store)), ..Settings::default() };
    world.propose(configure(settings)).outcome.map(drop)
}

fn used(store: &str) -> UsedStore {
    let (name, url) = (name(store), format!("file:///mnt/{store}"));
    UsedStore { name, url }
}

fn chosen(world: &TestCluster, region: &str) -> Result<Option<Name>, String> {
    regional::choose(&world.state, &name(region), "").map(|own| own.map(|store| store.name.clone()))
}

/// A cluster with a store in each region. The fleet's audit store is `eu`.
fn with_fleet_store_in_eu() -> TestCluster {
    let mut world = cluster();
    world.backup(add_store("eu", "eu")).unwrap();
    world.propose(Command::AuditStore(AuditStoreCommand::Use(used("eu"))));
    world
}

fn verified(problems: &[&str], error: Option<&str>) -> Command {
    let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
    Command::AuditStore(AuditStoreCommand::Verified(Attempt {
        problems: Problems::of(&problems),
        error: error.map(str::to_owned),
        locks: [(name("vn"), Lock::NotLocked)].into_iter().collect(),
    }))
}

/// Sample commands, each with the name of its golden file.
pub fn commands() -> Vec<(&'static str, Command)> {
    let settings = Settings {
        regional_store: Some(name("vn")),
        clear_region: Some(name("eu")),
        verify_every_ms: Some(HOUR),
        accept_problems: true,
    };
    vec![
        ("AuditStore.regional", Command::AuditStore(AuditStoreCommand::UseRegional(used("vn")))),
        ("AuditStore.verified", verified(&["a segment is missing"], Some("a store is down"))),
        ("Checkpoint.Configure.stores", configure(settings)),
    ]
}

#[test]
fn a_regional_store_is_used_without_fallback_and_former_stores_still_count_for_residency() {
    // Release 0.4 sent every region's records to the fleet's store.
    let mut world = with_fleet_store_in_eu();
    world.state.cluster.version = version::RELEASE_0_4;
    assert_eq!(chosen(&world, "vn"), Ok(None));
    expect(&world, "residency", Outcome::Failed, "audit store eu is in region eu");

    world.now += HOUR;
    let known = world.state.nodes.keys().map(|id| (*id, Versions::KNOWN)).collect();
    let raise = Command::RaiseVersion(RaiseVersion { to: version::RELEASE_0_5, known });
    world.propose_as(Actor::Controller, raise).outcome.unwrap();
    assert_refused(assign(&mut world, "us"), "there is no store us");
    assign(&mut world, "vn").unwrap();
    world.propose(Command::AuditStore(AuditStoreCommand::UseRegional(used("vn"))));
    assert_eq!([chosen(&world, "vn"), chosen(&world, "eu")], [Ok(Some(name("vn"))), Ok(None)]);
    assert_eq!(regional::holding(&world.state, Some(&name("vn"))), [&used("vn"), &used("eu")]);
    assert_eq!(regional::holding(&world.state, Some(&name("eu"))), [&used("eu")]);
    // The earlier records of region `vn` stay in the fleet's store until they expire. That store is in region `eu`.
    expect(&world, "residency", Outcome::Failed, "audit store eu");
    world.now += 2_193 * DAY;
    expect(&world, "residency", Outcome::Passed, "on every registry node and in store eu in region eu");
    world.hold(1, true);
    expect(&world, "residency", Outcome::Failed, "audit store eu");

    let remove = |force| {
        backup::Command::RemoveStore(store::Remove { name: name("vn"), force, holds_registry_backups: false })
    };
    assert_refused(world.backup(remove(false)), "audit store of region vn");
    world.backup(remove(true)).unwrap();
    assert!(chosen(&world, "vn").unwrap_err().contains("was removed"));
    // A store with the same name and folder in another region does not replace the removed one.
    world.backup(backup::Command::AddStore(folder_store("vn", "eu"))).unwrap();
    assert!(chosen(&world, "vn").is_err());
    world.propose(configure(Settings { clear_region: Some(name("vn")), ..Settings::default() }));
    assert_eq!(chosen(&world, "vn"), Ok(None));
}

#[test]
fn records_stay_in_their_region_by_default() {
    let mut world = with_fleet_store_in_eu();
    assert_eq!([chosen(&world, "vn"), chosen(&world, "eu")], [Ok(Some(name("vn"))), Ok(None)]);
    world.now += HOUR;
    world.propose(Command::AuditStore(AuditStoreCommand::UseRegional(used("vn"))));
    // The tenant is older than its region's assignment, but none of its records has gone to `eu`.
    expect(&world, "residency", Outcome::Passed, "locations are in allowed regions");

    // The region keeps its store when it gets another, until the first is removed.
    world.backup(add_store("second", "vn")).unwrap();
    assert_eq!(chosen(&world, "vn"), Ok(Some(name("vn"))));
    let remove = store::Remove { name: name("vn"), force: true, holds_registry_backups: false };
    world.backup(backup::Command::RemoveStore(remove)).unwrap();
    assert_eq!(chosen(&world, "vn"), Ok(Some(name("second"))));
    world.propose(Command::AuditStore(AuditStoreCommand::UseRegional(used("second"))));
    assert_eq!(regional::present(&world.state).collect::<Vec<_>>(), [(&name("vn"), &used("second"))]);
}

#[test]
fn a_region_without_a_store_keeps_its_records_until_an_admin_lets_them_leave() {
    let mut world = cluster();
    let (vn, eu) = (name("vn"), name("eu"));
    let may_store = |world: &TestCluster| regional::check_may_store(&world.state, &name("eu-1"), &vn);
    assert!(may_store(&world).unwrap_err().contains("region eu has no backup store"));
    assert_eq!(regional::check_may_store(&world.state, &name("vn-1"), &vn), Ok(()));

    assert_eq!(regional::consequence_of_clearing(&world.state, &vn, ""), None);
    let leaves = regional::consequence_of_clearing(&world.state, &eu, "").unwrap().description;
    assert!(leaves.ends_with("store vn in region vn, which is not allowed for 1 tenant"), "{leaves}");
    world.propose(configure(Settings { clear_region: Some(eu), ..Settings::default() })).outcome.unwrap();
    assert_eq!(may_store(&world), Ok(()));
    world.backup(add_store("eu", "eu")).unwrap();
    assert_eq!(chosen(&world, "eu"), Ok(None));
}

#[test]
fn damage_to_an_audit_store_raises_an_alert_until_it_is_repaired_or_accepted() {
    let mut world = cluster();
    let is_due =
        |world: &TestCluster, later: u64| verification::is_due(&world.state, Stamp(world.now + later));
    let check = |world: &TestCluster, line, outcome, evidence| {
        assert_line(&compliance::fleet(&world.state, None, Stamp(world.now)), line, outcome, evidence);
    };
    let alerts = |world: &TestCluster| {
        [Kind::AuditStoreDamaged, Kind::AuditStoreNotVerified].map(|kind| !world.alerting(kind).is_empty())
    };
    assert!(!is_due(&world, DAY), "no verification is due before the first checkpoint");
    world.state.checkpoints.last = Some(checkpoint::Written {
        number: 1,
        at: Stamp(world.now),
        revision: world.state.revision,
        hash: [0; 32],
        store: name("eu"),
        lock: Lock::Locked,
    });
    assign(&mut world, "vn").unwrap();
    assert!(is_due(&world, DAY) && !is_due(&world, HOUR));
    check(&world, "audit_verification", Outcome::NotChecked, "not been verified");
    check(&world, "audit_object_lock", Outcome::NotChecked, "store vn");
    world.now += 2 * DAY;
    assert_eq!(alerts(&world), [false, true]);

    let accept = || configure(Settings { accept_problems: true, ..Settings::default() });
    for (command, expected, outcome) in [
        (verified(&[], None), [false, false], Outcome::Passed),
        (verified(&["a"], None), [true, false], Outcome::Failed),
        (verified(&[], Some("down")), [true, true], Outcome::Failed),
        (verified(&["a"], None), [true, false], Outcome::Failed),
        (accept(), [false, false], Outcome::Passed),
        (verified(&[], Some("down")), [false, true], Outcome::NotChecked),
        (verified(&["a"], None), [false, false], Outcome::Passed),
        (verified(&["a", "b"], None), [true, false], Outcome::Failed),
        (verified(&[], None), [false, false], Outcome::Passed),
        (verified(&["a"], Some("down")), [true, true], Outcome::Failed),
    ] {
        world.propose(command.clone()).outcome.unwrap();
        assert_eq!(alerts(&world), expected, "{command:?}");
        assert_eq!(is_due(&world, HOUR), expected != [false, false], "{command:?}");
        check(&world, "audit_verification", outcome, "");
    }
    check(&world, "audit_object_lock", Outcome::Failed, "store vn of region vn has no Object Lock");
}
