//! The regions' own audit stores, and the scheduled verification of all stores.

use reeve_domain::audit::checkpoint::{self, Lock};
use reeve_domain::audit::store::verification::{self, Attempt, Problems};
use reeve_domain::audit::store::{Order, Settings, UsedStore, regional};
use reeve_domain::backup::{self, store};
use reeve_domain::cluster::version;
use reeve_domain::compliance::{self, Outcome};
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::{Command, Refusal, Stamp};

use crate::backup::fixture::{DAY, HOUR, add_store, assert_refused, cluster, folder_store};
use crate::compliance::{assert_line, expect};
use crate::fixture::{TestCluster, name};

fn configure(stores: Settings) -> Command {
    Command::Checkpoint(checkpoint::Order::Configure { retention_days: None, every_ms: None, stores })
}

fn assign(world: &mut TestCluster, store: &str) -> Result<(), Refusal> {
    let settings = Settings { regional_store: Some(name(store)), ..Settings::default() };
    world.say(configure(settings)).outcome.map(drop)
}

fn used(store: &str) -> UsedStore {
    let (name, url) = (name(store), format!("file:///mnt/{store}"));
    UsedStore { name, url }
}

fn verified(problems: &[&str], error: Option<&str>) -> Command {
    let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
    Command::AuditStore(Order::Verified(Attempt {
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
        ("AuditStore.regional", Command::AuditStore(Order::UseRegional(used("vn")))),
        ("AuditStore.verified", verified(&["a segment is missing"], Some("a store is down"))),
        ("Checkpoint.Configure.stores", configure(settings)),
    ]
}

#[test]
fn a_regional_store_is_used_without_fallback_and_former_stores_still_count_for_residency() {
    for (_, command) in commands() {
        assert_eq!(version::since(&command), version::RELEASE_0_3);
    }
    let mut world = cluster();
    world.backup(add_store("eu", "eu")).unwrap();
    world.say(Command::AuditStore(Order::Use(used("eu"))));
    expect(&world, "residency", Outcome::Failed, "audit store eu is in region eu");

    world.now += HOUR;
    assert_refused(assign(&mut world, "us"), "there is no store us");
    assign(&mut world, "vn").unwrap();
    world.say(Command::AuditStore(Order::UseRegional(used("vn"))));
    let chosen = |world: &TestCluster, region| {
        regional::choose(&world.state, &name(region)).map(|own| own.map(|store| store.name.clone()))
    };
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
    world.say(configure(Settings { clear_region: Some(name("vn")), ..Settings::default() }));
    assert_eq!(chosen(&world, "vn"), Ok(None));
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
        world.say(command.clone()).outcome.unwrap();
        assert_eq!(alerts(&world), expected, "{command:?}");
        assert_eq!(is_due(&world, HOUR), expected != [false, false], "{command:?}");
        check(&world, "audit_verification", outcome, "");
    }
    check(&world, "audit_object_lock", Outcome::Failed, "store vn of region vn has no Object Lock");
}
