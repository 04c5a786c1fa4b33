//! The settings of an imported database, and channels that allow large objects.

use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{CloneTenant, Import, Point};
use reeve_domain::backup::{self, deleted};
use reeve_domain::cluster::version;
use reeve_domain::group::ReportMember;
use reeve_domain::machine::operation::Status;
use reeve_domain::relocation::{Command as Relocation, move_tenant};
use reeve_domain::schema::settings::{Settings, check_schema, check_table};
use reeve_domain::schema::{Push, allows_large_objects};
use reeve_domain::tenant::Create;
use reeve_domain::tenant::database_settings::{CAPABILITY, SettingError, check};
use reeve_domain::values::Slug;
use reeve_domain::{Command, OperationId};

use super::fixture::*;
use crate::fixture::schema::push_of;
use crate::fixture::{TestCluster, name};

fn with_settings(world: &TestCluster) -> Create {
    Create {
        database_settings: [("timezone".into(), "Asia/Ho_Chi_Minh".into())].into(),
        ..world.order(7, "hue", "vn", None)
    }
}

fn import(world: &TestCluster) -> backup::Command {
    backup::Command::Import(Box::new(Import {
        follow: None,
        rehearsal: false,
        accept_differences: Accept::Nothing,
        create: with_settings(world),
        schema_version: None,
    }))
}

fn with_large_objects() -> Push {
    Push { large_objects: true, ..push_of("a") }
}

fn with_channel_settings(search_path: &[&str], history_table: &str) -> Push {
    Push {
        settings: Settings {
            options: None,
            search_path: search_path.iter().map(ToString::to_string).collect(),
            history_table: history_table.to_owned(),
        },
        ..push_of("a")
    }
}

/// Sample commands, each with the name of its golden file.
pub fn commands() -> Vec<(&'static str, Command)> {
    let world = cluster();
    vec![
        ("Backup.Import.database_settings", Command::Backup(import(&world))),
        ("CreateTenant.database_settings", Command::CreateTenant(with_settings(&world))),
        ("PushSchema.large_objects", Command::PushSchema(with_large_objects())),
        ("PushSchema.settings", Command::PushSchema(with_channel_settings(&["app"], "app.history"))),
    ]
}

fn upgrade(world: &mut TestCluster, agent: &str) {
    let agent = name(agent);
    let mut facts = world.state.groups[&agent].members[0].facts.clone();
    facts.steps.insert(CAPABILITY.to_owned());
    world.propose(Command::ReportMember(ReportMember { agent, facts })).outcome.unwrap();
}

#[test]
fn only_harmless_settings_are_accepted() {
    assert_eq!(check("TimeZone", "UTC").as_deref(), Ok("timezone"));
    for name in ["role", "lo_compat_privileges", "temp_file_limit", "app.secret", ""] {
        assert_eq!(check(name, "x"), Err(SettingError::Name), "{name}");
    }
    for value in ["a\nrole=postgres", &"a".repeat(256)] {
        assert_eq!(check("search_path", value), Err(SettingError::Value));
    }
}

#[test]
fn an_agent_that_has_never_reported_is_not_called_too_old() {
    let mut world = cluster();
    upgrade(&mut world, "vn-1");
    let members = &mut world.state.groups.get_mut(&name("vn-1")).unwrap().members;
    members.push(reeve_domain::group::Member {
        name: name("late"),
        status: reeve_domain::group::MemberStatus::Joining,
        facts: Default::default(),
        zone: None,
        priority: None,
    });
    for (cluster_version, why) in [
        (version::RELEASE_0_3, "agent late is too old"),
        (version::RELEASE_0_4, "agent late has not reported"),
    ] {
        world.state.cluster.version = cluster_version;
        assert_refused(world.backup(import(&world)), why);
    }
}

#[test]
fn clones_and_undeleted_tenants_keep_the_settings_and_old_agents_are_refused() {
    let mut world = cluster();
    assert_refused(world.backup(import(&world)), "upgrade agent vn-1");
    upgrade(&mut world, "vn-1");
    world.backup(import(&world)).unwrap();
    assert_eq!(world.finish(&OperationId::from_random(7)), Status::Done);
    let settings = with_settings(&world).database_settings;

    world.enrol("vn-2", "vn");
    world.up("vn-2", true);
    announce(&mut world, "vn-2");
    let moved = world.start(|operation| {
        Relocation::Move(move_tenant::Start {
            options: None,
            measured_bytes: None,
            accept_differences: Accept::Nothing,
            tenant: tenant(7),
            operation,
            to: None,
            turn: Default::default(),
        })
    });
    assert_refused(moved, "upgrade agent vn-2");

    world.back_up(7);
    let clone = CloneTenant {
        accept_differences: Accept::Nothing,
        original: tenant(7),
        point: Point::Latest,
        slug: Slug::parse("copy").unwrap(),
        identity: identity(8),
    };
    world.backup(backup::Command::Clone(Box::new(clone))).unwrap();
    assert_eq!(world.finish(&OperationId::from_random(8)), Status::Done);
    let delete = world.start_delete(7, false).unwrap();
    assert_eq!(world.finish(&delete), Status::Done);
    let undelete =
        deleted::Undelete { accept_differences: Accept::Nothing, tenant: tenant(7), identity: identity(9) };
    world.backup(backup::Command::Undelete(Box::new(undelete))).unwrap();
    let found: Vec<_> = world.state.database_settings.iter().collect();
    assert_eq!(found, [(&tenant(8), &settings), (&tenant(9), &settings)]);
}

#[test]
fn large_objects_stay_allowed_on_a_channel_and_need_an_upgraded_agent() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.report_folders("vn-1", &[]);
    world.push("a", push_of("a")).unwrap();
    assert!(!allows_large_objects(&world.state, &name("ehr")));
    assert!(world.push("a", with_large_objects()).unwrap().changed);
    assert!(!world.push("a", push_of("a")).unwrap().changed);
    assert!(allows_large_objects(&world.state, &name("ehr")));

    let create = Command::CreateTenant(world.order(1, "hue", "vn", None));
    assert_refused(
        world.propose(create.clone()).outcome,
        "too old for a database with settings or large objects",
    );
    upgrade(&mut world, "vn-1");
    world.propose(create).outcome.unwrap();
}

#[test]
fn channel_settings_survive_later_pushes_and_need_an_upgraded_agent() {
    let mut world = TestCluster::with_regions(&["vn"]);
    world.report_folders("vn-1", &[]);
    world.push("a", with_channel_settings(&["app"], "app.first")).unwrap();
    assert!(world.push("a", with_channel_settings(&[], "app.history")).unwrap().changed);
    assert!(!world.push("a", push_of("a")).unwrap().changed);

    let create = Command::CreateTenant(world.order(1, "hue", "vn", None));
    assert_refused(world.propose(create.clone()).outcome, "too old for a database with settings");
    upgrade(&mut world, "vn-1");
    world.propose(create).outcome.unwrap();

    let moved = world.push("a", with_channel_settings(&[], "app.other")).unwrap_err();
    assert!(moved.to_string().contains("because tenant hue uses the channel"), "{moved}");
    world.push("a", with_channel_settings(&["My-App", "2a", "public"], "app.history")).unwrap();
    let settings = &world.state.schemas[&name("ehr")].settings;
    assert_eq!(settings.search_path_value().unwrap(), r#""My-App", "2a", public"#);
    assert_eq!(settings.history_table, "app.history");
}

#[test]
fn a_channel_cannot_use_system_schemas_or_invalid_names() {
    for bad in ["", "$user", "a,b", "a\"b", "pg_temp", "_reeve", &"a".repeat(64)] {
        assert!(check_schema(bad).is_err() && check_table(&format!("{bad}.t")).is_err(), "{bad}");
    }
    assert!(check_table("t").is_err() && check_table("a.b.c").is_err());
    assert_eq!(check_table("Kho_hàng.schema_version"), Ok(()));
}
