//! Tests recording versions that Reeve has not run.

use reeve_domain::cluster::version::RELEASE_0_4;
use reeve_domain::machine::operation::StepResult;
use reeve_domain::schema::migration::migrate::{self, Changed, Migrate, Repair};
use reeve_domain::schema::migration::{MigrationCommand, mark};
use reeve_domain::{Command, Refusal};

use super::fixture::*;
use crate::backup::fixture::assert_refused;
use crate::fixture::TestCluster;
use crate::fixture::schema::push_of;

/// A cluster whose tenants are at version 6 of 8.
fn two_behind() -> TestCluster {
    let mut world = cluster();
    let versions = format!("{VERSIONS} h");
    world.push(&versions, push_of(&versions)).unwrap();
    announce(&mut world, "vn-1", &["change_schema", "check_drift", mark::CAPABILITY]);
    world
}

fn request(
    world: &mut TestCluster,
    number: u64,
    repair: Option<Repair>,
    version: &str,
) -> Result<Migrate, Refusal> {
    let command = migrate::Request { repair, version: version.into(), ..migrate_request(world, number, 0) };
    world.propose(Command::Migration(MigrationCommand::Migrate(command))).outcome?;
    Ok(task(world, number))
}

fn task(world: &TestCluster, number: u64) -> Migrate {
    Migrate::of(world.state.holder(&tenant(number)).unwrap()).unwrap().clone()
}

#[test]
fn only_a_named_next_version_is_marked_as_applied_and_only_by_a_new_agent() {
    let (mut world, applied) = (two_behind(), Some(Repair::MarkApplied));
    assert_refused(request(&mut world, 1, applied, ""), "add --to");
    assert_refused(request(&mut world, 1, applied, "8"), "comes first");
    assert_refused(request(&mut world, 1, applied, "5"), "applied already");
    assert_refused(request(&mut world, 1, Some(Repair::Retry), "7"), "no file is half-applied");
    assert_refused(request(&mut world, 4, applied, "7"), "upgrade the agents");
    let marked = request(&mut world, 1, applied, "7").unwrap();
    assert_eq!((marked.mark, marked.repair, marked.target), (applied, None, 7));
    world.state.cluster.version = RELEASE_0_4;
    assert_refused(request(&mut world, 2, applied, "7"), "no file is half-applied");
}

#[test]
fn versions_are_marked_as_undone_without_their_down_scripts() {
    let (mut world, undone) = (two_behind(), Some(Repair::MarkUndone));
    assert_refused(request(&mut world, 1, None, "4"), "has no down script");
    assert_refused(request(&mut world, 1, undone, "7"), "is later");
    assert_eq!(request(&mut world, 1, undone, "4").unwrap().mark, undone);
}

#[test]
fn a_migration_goes_on_from_where_the_teams_tool_has_taken_the_database() {
    let mut world = two_behind();
    request(&mut world, 1, None, "7").unwrap();
    let operation = world.state.holder(&tenant(1)).unwrap().id.clone();
    let found = Changed {
        version: 8,
        checksum: String::new(),
        started: None,
        is_complete: false,
        half_applied: None,
    };
    report(&mut world, &operation, StepResult::SchemaChanged(found));
    assert_eq!(task(&world, 1).target, 8);
}
