//! Tests changes to a channel's migration history: repairing a migration, squashing migrations into a baseline, and
//! adding migrations to a channel that began as a dump. Also tests tenants that switch to another channel, and the
//! gaps that a switch can leave in their applied versions.

use reeve_domain::machine::operation::{SchedulingOptions, StepResult};
use reeve_domain::schema::migration::migrate::{self, Changed, LockLimits, Migrate};
use reeve_domain::schema::migration::rollout::Action;
use reeve_domain::schema::migration::{MigrationCommand, change_channel};
use reeve_domain::schema::{Baseline, CAPABILITY, Channel, Migration, Push};
use reeve_domain::{Command, Refusal};

use super::fixture::*;
use crate::backup::fixture::assert_refused;
use crate::fixture::schema::{migrations, push_of};
use crate::fixture::{TestCluster, name};

fn upgraded() -> TestCluster {
    let mut world = cluster();
    for agent in AGENTS {
        announce(&mut world, agent, &["change_schema", "check_drift", CAPABILITY]);
    }
    world
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn repair(versions: &str, names: &str) -> Push {
    Push { repair: words(names), ..push_of(versions) }
}

fn squash(baseline: &str, stands_for: &str, versions: &str) -> Push {
    Push {
        baseline: Some(Baseline { migration: migrations(baseline).remove(0), stands_for: words(stands_for) }),
        ..push_of(versions)
    }
}

/// Sample commands, each with the name of its golden file.
pub fn commands() -> Vec<(&'static str, Command)> {
    let mut with_down = squash("z", "a", "b");
    let baseline = &mut with_down.baseline.as_mut().unwrap().migration;
    baseline.down_file = Some(baseline.file.clone());
    vec![
        ("PushSchema.repair", Command::PushSchema(repair("a2", "a"))),
        ("PushSchema.baseline", Command::PushSchema(with_down)),
    ]
}

fn push(world: &mut TestCluster, command: Push) -> Result<bool, Refusal> {
    let baseline = command.baseline.iter().map(|baseline| &baseline.migration);
    let files = command.versions.iter().chain(baseline);
    let contents: Vec<&str> = files.map(|one| one.file.checksum.as_str()).collect();
    world.push(&contents.join(" "), command.clone()).map(|pushed| pushed.changed)
}

fn push_to(world: &mut TestCluster, channel: &str, command: Push) {
    let channel = name(channel);
    push(world, Push { channel, ..command }).unwrap();
}

fn channel<'a>(world: &'a TestCluster, channel: &str) -> &'a Channel {
    &world.state.schemas[&name(channel)]
}

fn contents(world: &TestCluster) -> String {
    let versions = channel(world, "ehr").versions.iter();
    versions.map(|one| one.file.checksum.as_str()).collect::<Vec<_>>().join(" ")
}

fn change(world: &mut TestCluster, number: u64, to: &str) -> Result<(), Refusal> {
    let command = MigrationCommand::ChangeChannel(change_channel::Request {
        tenant: tenant(number),
        operation: new_operation(world),
        channel: name(to),
    });
    world.propose(Command::Migration(command)).outcome.map(drop)
}

fn migrate(world: &mut TestCluster, version: &str) -> Result<(), Refusal> {
    let command = MigrationCommand::Migrate(migrate::Request {
        tenant: tenant(1),
        operation: new_operation(world),
        version: version.into(),
        locks: LockLimits::default(),
        repair: None,
        turn: SchedulingOptions::default(),
        accept_data_loss: false,
    });
    world.propose(Command::Migration(command)).outcome.map(drop)
}

/// Reports that tenant 1 has reached this version.
fn reach(world: &mut TestCluster, version: u32, is_complete: bool) {
    let operation = world.state.holder(&tenant(1)).unwrap().id.clone();
    let changed =
        Changed { version, checksum: String::new(), started: None, is_complete, half_applied: None };
    report(world, &operation, StepResult::SchemaChanged(changed));
}

fn place(world: &TestCluster) -> (&str, u32, Vec<u32>) {
    let schema = &world.state.tenants[&tenant(1)].schema;
    (schema.channel.as_str(), schema.applied, world.state.migrations.later(&tenant(1)))
}

#[test]
fn a_repair_changes_a_migrations_text_and_keeps_its_version_number() {
    let changed = "a b2 c d e f g";
    assert_refused(push(&mut cluster(), repair(changed, "b")), "upgrade agent");
    let mut world = upgraded();
    assert_refused(push(&mut world, push_of(changed)), "push with --repair");
    assert_refused(push(&mut world, repair("a b2 c2 d e f g", "b")), "c, has changed");
    let mut unapplied = world.clone();
    push(&mut unapplied, repair("a b c d e f g2", "g")).unwrap();
    assert!(unapplied.state.migrations.drift_requests.is_empty());
    assert!(push(&mut world, repair(changed, "b")).unwrap());
    assert_eq!(world.state.migrations.drift_requests.len(), 6, "tenants that ran the old text are checked");
    assert!(!push(&mut world, repair(changed, "b")).unwrap());
    assert!(push(&mut world, repair("a b3 c d e f g2", "b g")).unwrap());
    assert_eq!(contents(&world), "a b3 c d e f g2");

    // No tenant has applied migration g, so it can be replaced. Unlike a repair, a replacement drops the migration's
    // earlier checksums.
    let replace = Push { replace: true, ..push_of("a b3 c d e f g3") };
    push(&mut world, replace).unwrap();
    let former = &channel(&world, "ehr").former_checksums;
    assert_eq!(format!("{former:?}"), r#"{"b": {"b", "b2"}}"#);
}

#[test]
fn a_baseline_replaces_old_migration_files_and_never_becomes_a_version() {
    let mut world = upgraded();
    assert_refused(push(&mut world, push_of("z d e f g")), "push with --squash");
    assert_refused(push(&mut world, squash("z", "a b", "d e f g")), "c, is missing");
    assert_refused(push(&mut world, squash("z", "a b c x", "d e f g")), "stands for x");
    assert_refused(push(&mut world, squash("z", "", VERSIONS)), "no version");
    assert!(push(&mut world, squash("z", "a b c", "d e f g h")).unwrap());
    assert!(!push(&mut world, squash("z", "a b c", "d e f g h")).unwrap());

    let any_order = Push { allow_out_of_order: true, ..push_of("z d e f g h i") };
    push(&mut world, any_order).unwrap();
    assert_eq!(contents(&world), "a b c d e f g h i");
    assert_refused(push(&mut world, push_of("d e f g h i")), "a, is missing");
    assert_refused(push(&mut world, push_of("z2 d e f g h i")), "baseline z of ehr has changed");
    push(&mut world, repair("z2 d e f g h i", "z")).unwrap();
    let baseline =
        |world: &TestCluster| Some(channel(world, "ehr").baseline.clone()?.migration.file.checksum);
    assert_eq!(baseline(&world).unwrap(), "z2");

    // The baseline of a second squash may have the same name as the first version, `a`.
    push(&mut world, squash("a2", "a b c d e f g h i", "")).unwrap();
    assert!(!push(&mut world, push_of("a2")).unwrap());
    assert!(!push(&mut world, push_of("a b c d e f g h i")).unwrap());
    let unsquash = Push { replace: true, ..push_of("a b c d e f g h i") };
    push(&mut world, unsquash).unwrap();
    assert_eq!(baseline(&world), None);
}

#[test]
fn a_channel_that_began_as_a_dump_may_switch_to_flyway_file_names() {
    let mut world = upgraded();
    let dump = Push { layout: "pg_dump".into(), ..push_of("s") };
    push_to(&mut world, "old", dump);
    let mut grown = Push { channel: name("old"), ..push_of("s2 t") };
    assert_refused(push(&mut world, grown.clone()), "has layout pg_dump");
    grown.versions[0] = Migration { name: "V1__s".into(), ..migrations("s").remove(0) };
    push(&mut world, grown).unwrap();
    let old = channel(&world, "old");
    assert_eq!((&*old.layout, &*old.versions[0].name, old.versions.len()), ("flyway", "V1__s", 2));
}

#[test]
fn a_tenant_changes_only_to_a_channel_that_has_its_migrations() {
    let mut world = upgraded();
    let of_goose = Push { layout: "goose".into(), ..push_of(VERSIONS) };
    for (order, to, why) in [
        (push_of("a b c d e"), "short", "it lacks f"),
        (push_of("a b2 c d e f"), "other", "its b differs"),
        (of_goose, "goose", "its layout is goose"),
    ] {
        push_to(&mut world, to, order);
        assert_refused(change(&mut world, 1, to), why);
    }
    assert_refused(change(&mut world, 1, "none"), "no schema channel none");

    // Channel `other` was refused because its migration `b` differs. Once `b` in `ehr` has been repaired to match,
    // the tenant can switch. `other` then accepts both texts of `b`, because the tenant may have run either text.
    push(&mut world, repair("a b2 c d e f g", "b")).unwrap();
    change(&mut world, 1, "other").unwrap();
    assert!(channel(&world, "other").former_checksums["b"].contains("b"));
    assert!(matches!(change(&mut world, 1, "ehr"), Err(Refusal::OperationInProgress { .. })));
    assert_eq!(place(&world), ("other", 6, vec![]));
    reach(&mut world, 6, true);

    let pin = migrate::Pin { tenant: tenant(2), version: String::new(), unpin: false };
    world.propose(Command::Migration(MigrationCommand::Pin(pin))).outcome.unwrap();
    assert_refused(change(&mut world, 2, "other"), "reeve tenant unpin");
    start(&mut world, one_wave()).outcome.unwrap();
    assert_refused(change(&mut world, 1, "ehr"), "has an open rollout");
}

#[test]
fn versions_applied_after_a_missing_version_are_kept_and_never_rolled_back() {
    let mut world = upgraded();
    push_to(&mut world, "late", push_of("a b c d x e f y"));
    change(&mut world, 1, "late").unwrap();
    reach(&mut world, 4, true);
    assert_eq!(place(&world), ("late", 4, vec![6, 7]));
    assert_refused(migrate(&mut world, "3"), "close the gap first");
    let replace = Push { channel: name("late"), replace: true, ..push_of("a b c d x e2 f y") };
    assert_refused(push(&mut world, replace), "clinic-1 has applied");

    let mut rollout = one_wave();
    rollout.channel = name("late");
    let id = rollout.id.clone();
    start(&mut world, rollout).outcome.unwrap();
    assert_eq!(world.state.migrations.rollouts[&id].members[&tenant(1)].from, 7);
    let abort = reeve_domain::schema::migration::rollout::Manage {
        rollout: "late".into(),
        action: Action::Abort,
        accept_data_loss: false,
        reason: String::new(),
    };
    world.propose(Command::Migration(MigrationCommand::ManageRollout(abort))).outcome.unwrap();

    migrate(&mut world, "5").unwrap();
    reach(&mut world, 7, false);
    assert_eq!(Migrate::of(world.state.holder(&tenant(1)).unwrap()).unwrap().target, 7);
    assert_eq!(place(&world), ("late", 7, vec![]));
}
