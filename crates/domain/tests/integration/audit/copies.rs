//! The audit records in the copy of a backup store.

use reeve_domain::audit::checkpoint;
use reeve_domain::audit::store::copy::{Coverage, Report};
use reeve_domain::audit::store::{AuditStoreCommand, Settings, UsedStore, choose, regional};
use reeve_domain::backup::store::copy::{LAG_MAX_MS, lag};
use reeve_domain::backup::{self, store};
use reeve_domain::cluster::version;
use reeve_domain::compliance::Outcome;
use reeve_domain::monitoring::alert::Kind;
use reeve_domain::{Command, Stamp};

use crate::backup::fixture::{add_store, cluster};
use crate::backup::store_copies::copy;
use crate::compliance::expect;
use crate::fixture::{TestCluster, name};

/// Sample commands, each with the name of its golden file.
pub fn commands() -> Vec<(&'static str, Command)> {
    vec![("AuditStore.copied", copied(Coverage::Partial, Some("the store is full")))]
}

fn copied(coverage: Coverage, error: Option<&str>) -> Command {
    let error = error.map(str::to_owned);
    Command::AuditStore(AuditStoreCommand::Copied(Report { store: name("far"), coverage, error }))
}

/// A cluster whose fleet's audit store is `original`, which has the copy `far`.
fn with_copy(original: &str) -> TestCluster {
    let mut world = cluster();
    world.backup(add_store(original, original)).unwrap();
    world.backup(backup::Command::AddStore(copy("far", original, original))).unwrap();
    world.propose(Command::AuditStore(AuditStoreCommand::Use(UsedStore::of(
        &world.state.backup_stores[&name(original)],
    ))));
    world
}

#[test]
fn a_copy_is_behind_until_it_has_the_audit_records() {
    let mut world = with_copy("eu");
    let status = |world: &TestCluster| {
        let lag = lag(&world.state, &world.state.backup_stores[&name("far")], Stamp(world.now)).unwrap();
        (lag.pending_audit_records, !world.alerting(Kind::BackupCopyBehind).is_empty())
    };
    assert_eq!(version::since(&copied(Coverage::Partial, None)), version::RELEASE_0_5);
    assert_eq!(status(&world), (true, false));
    world.propose(copied(Coverage::Partial, None));
    world.now += LAG_MAX_MS + 1_000;
    assert_eq!(status(&world), (true, true));
    world.propose(copied(Coverage::Complete, None));
    assert_eq!(status(&world), (false, false));
    world.propose(copied(Coverage::Complete, Some("the original is down")));
    assert_eq!(status(&world), (false, true));
    let stores = Settings { clear_region: Some(name("vn")), ..Settings::default() };
    world.propose(Command::Checkpoint(checkpoint::CheckpointCommand::Configure {
        retention_days: None,
        every_ms: None,
        stores,
    }));
    expect(&world, "residency", Outcome::Failed, "audit store far is in region eu");
}

#[test]
fn a_copy_replaces_an_audit_store_which_is_forgotten_only_if_the_copy_has_everything() {
    for (coverage, expected) in
        [(Coverage::Complete, "far"), (Coverage::Partial, "far vn"), (Coverage::Nothing, "vn")]
    {
        let mut world = with_copy("vn");
        let stores = Settings { regional_store: Some(name("vn")), ..Settings::default() };
        world.propose(Command::Checkpoint(checkpoint::CheckpointCommand::Configure {
            retention_days: None,
            every_ms: None,
            stores,
        }));
        world.propose(Command::AuditStore(AuditStoreCommand::UseRegional(
            world.state.audit_store.used[0].clone(),
        )));
        world.propose(copied(coverage, None));
        let remove = store::Remove { name: name("vn"), force: true, holds_registry_backups: false };
        world.backup(backup::Command::RemoveStore(remove)).unwrap();

        let state = &world.state;
        for stores in [regional::all(state), regional::holding(state, Some(&name("vn")))] {
            let names: Vec<&str> = stores.iter().map(|used| used.name.as_str()).collect();
            assert_eq!(names.join(" "), expected, "{coverage:?}");
        }
        let of_region = regional::choose(state, &name("vn"), "").unwrap().unwrap();
        for store in [of_region, choose(state, "").unwrap(), choose(state, "vn").unwrap()] {
            assert_eq!(store.name, name("far"), "{coverage:?}");
        }
    }
}
