//! Tests the output of real pg_dump with the flags that add statements of their own.

use reeve_schema::roles::{Role, RoleMap};
use reeve_schema::{Action, Error, Kind, Layout, Migration, RoleNote};

use crate::{assert_refused, file, parse};

const CREATE: &str = include_str!("../dumps/15-create-clean-quoted.sql");
const SESSIONS: &str = include_str!("../dumps/18-clean-session-authorization.sql");
const SCHEMAS: &str = include_str!("../dumps/18-clean-if-exists-schemas.sql");
/// Each has a view in a cycle, and the extension `moddatetime` in the schema `tools`.
const EXTENSIONS: [&str; 2] = [
    include_str!("../dumps/15-clean-if-exists-extensions.sql"),
    include_str!("../dumps/18-clean-extensions.sql"),
];

fn parse_mapped(text: &str, clinic: Role) -> Result<Migration, Error> {
    let mut roles = RoleMap::default();
    for (name, role) in [("clinic", clinic), ("postgres", Role::Owner), ("app", Role::Application)] {
        roles.add(name, role);
    }
    Migration::parse_with(&roles, Layout::Dump, Kind::Version, "a".into(), file("a.sql", text), None)
}

#[test]
fn a_dump_keeps_only_the_statements_that_a_tenant_can_run() {
    for text in [CREATE, SESSIONS, SCHEMAS] {
        let statements = parse_mapped(text, Role::Owner).unwrap().up.statements;
        assert!(statements.iter().any(|one| one.sql.starts_with("GRANT USAGE ON SCHEMA")));
        for one in statements {
            let forbidden = ["DATABASE", "AUTHORIZATION", "pg_database_owner", "GRANT ALL ON SCHEMA"];
            assert!(!forbidden.iter().any(|word| one.sql.contains(word)), "{one:?}");
            if one.sql.contains("DROP ") || one.sql.starts_with("GRANT SELECT") {
                assert_eq!(one.action, Action::Optional, "{one:?}");
            } else if one.sql.contains("GROUP BY") || one.sql.starts_with("CREATE TABLE") {
                assert_eq!(one.action, Action::Execute, "{one:?}");
            }
        }
    }
    let notes = parse_mapped(CREATE, Role::Owner).unwrap().up.role_notes;
    for wanted in [RoleNote::CreatesDatabase, RoleNote::SetsDatabase, RoleNote::GrantsCreate] {
        assert!(notes.iter().any(|(_, note)| *note == wanted), "{notes:?}");
    }
}

#[test]
fn only_the_clean_section_of_a_dump_may_fail() {
    for text in [format!("{SCHEMAS}DROP TABLE mine;"), format!("DROP TABLE mine;\n{SCHEMAS}")] {
        let statements = parse_mapped(&text, Role::Owner).unwrap().up.statements;
        let own = statements.iter().find(|one| one.sql == "DROP TABLE mine").unwrap();
        assert_eq!(own.action, Action::Execute);
    }
}

#[test]
fn a_first_version_drops_no_schema_or_extension_that_it_creates_again() {
    for dump in EXTENSIONS {
        let without_comments: Vec<&str> = dump.lines().filter(|line| !line.starts_with("--")).collect();
        for text in [dump.to_owned(), without_comments.join("\n")] {
            let mut script = parse(Layout::Dump, format!("{text}\nDROP VIEW mine;")).unwrap().up;
            assert!(script.data_loss().is_some());
            assert_eq!(script.data_loss_of_first_version(), None);
            script.expect_new_database();
            let own = script.statements.pop().unwrap();
            assert_eq!((own.sql.as_str(), own.action), ("DROP VIEW mine", Action::Execute));
            for one in script.statements {
                assert!(
                    !one.sql.starts_with("DROP SCHEMA") && !one.sql.starts_with("DROP EXTENSION"),
                    "{one:?}"
                );
                if one.sql.contains("DROP ") || one.sql.starts_with("CREATE SCHEMA") {
                    assert_eq!(one.action, Action::Optional, "{one:?}");
                } else if one.sql.starts_with("CREATE TABLE") {
                    assert_eq!(one.action, Action::Execute, "{one:?}");
                }
            }
        }
    }
}

#[test]
fn a_first_versions_other_drops_are_run_and_count_as_data_loss() {
    for text in [
        "DROP TABLE a;",
        "CREATE TABLE b (); DROP TABLE a;",
        "DROP SCHEMA lab CASCADE; CREATE SCHEMA lab;",
        "DROP TABLE a CASCADE; CREATE TABLE a ();",
    ] {
        let mut script = parse(Layout::Numbered, text).unwrap().up;
        assert!(script.data_loss_of_first_version().is_some(), "{text}");
        let before = script.clone();
        script.expect_new_database();
        assert_eq!(script, before);
    }
    let accepted = parse(Layout::Numbered, "-- reeve:accept-data-loss\nDROP TABLE a; CREATE TABLE a ();");
    assert!(accepted.unwrap().up.data_loss_of_first_version().is_some());
}

#[test]
fn the_clean_dump_of_a_template_database_with_large_objects_can_run() {
    let update = "UPDATE pg_catalog.pg_database SET datistemplate = false WHERE datname = 'my-clinic';";
    let template = CREATE.replace("DROP DATABASE", &format!("{update}\nDROP DATABASE"));
    let statements = parse_mapped(&template, Role::Owner).unwrap().up.statements;
    assert!(statements.iter().all(|one| !one.sql.starts_with("UPDATE")));

    let with_object = SESSIONS.replace("DROP TABLE", "SELECT pg_catalog.lo_unlink('16545');\nDROP TABLE");
    let statements = parse_mapped(&with_object, Role::Owner).unwrap().up.statements;
    assert_eq!(statements.iter().find(|one| one.sql.contains("lo_unlink")).unwrap().action, Action::Optional);
}

#[test]
fn two_databases_and_sessions_of_other_roles_are_refused() {
    assert_refused(parse_mapped(&CREATE.repeat(2), Role::Owner), "DROP DATABASE cannot run");
    assert_refused(parse_mapped(SESSIONS, Role::Reader), "--role clinic=owner");
}

#[test]
fn each_unmapped_role_is_named_once_with_its_flag() {
    let error = parse(Layout::Dump, CREATE).unwrap_err();
    assert!(error.to_string().contains("--role clinic=owner"), "{error}");
    assert!(matches!(error.others(), [only] if only.contains("--role app=application")), "{error:?}");
}
