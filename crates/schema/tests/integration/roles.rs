//! Tests the role map, which replaces the role names in a migration with the names of the tenant's roles.

use reeve_schema::roles::{Role, RoleMap, TENANT};
use reeve_schema::{Kind, Layout, Migration, RoleNote, RoutineGrants, map_roles};

fn roles() -> RoleMap {
    let mut roles = RoleMap::default();
    for (name, role) in
        [("app", Role::Application), ("Ro", Role::Reader), ("boss", Role::Owner), ("anon", Role::None)]
    {
        roles.add(name, role);
    }
    roles
}

#[test]
fn only_the_names_of_roles_are_replaced() {
    for (sql, expected) in [
        (
            "GRANT SELECT (app) ON app.app TO APP, \"Ro\", anon",
            "GRANT SELECT (app) ON app.app TO T, T_read, T_mig",
        ),
        ("REVOKE ALL ON app FROM PUBLIC, app CASCADE", "REVOKE ALL ON app FROM PUBLIC, T CASCADE"),
        (
            "CREATE POLICY app ON t TO app USING (kind = 'app')",
            "CREATE POLICY app ON t TO T USING (kind = 'app')",
        ),
        ("ALTER POLICY p ON t RENAME TO app", "ALTER POLICY p ON t RENAME TO app"),
        ("ALTER TYPE app OWNER TO app", "ALTER TYPE app OWNER TO T_ddl"),
        ("CREATE SCHEMA AUTHORIZATION app", "CREATE SCHEMA app AUTHORIZATION T_ddl"),
        ("UPDATE t SET role = 'app'", "UPDATE t SET role = 'app'"),
        ("CREATE ROLE app LOGIN", ""),
        ("SELECT f('app')", "SELECT f('app')"),
        (
            "SELECT f(rolname) FROM pg_roles WHERE pg_has_role('boss', oid, 'member')",
            "SELECT f(rolname) FROM pg_roles WHERE pg_has_role('T_ddl', oid, 'member')",
        ),
        ("GRANT CONNECT ON DATABASE ehr TO app", ""),
        (
            "DO $a$ BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = 'app') THEN CREATE ROLE app; END IF; END $a$",
            "DO $a$ BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = 'T') THEN NULL; END IF; END $a$",
        ),
        (
            "DO $$ BEGIN EXECUTE format('REVOKE ALL ON %I FROM app', t); INSERT INTO t VALUES ('app'); END $$",
            "DO $$ BEGIN EXECUTE format('REVOKE ALL ON %I FROM T', t); INSERT INTO t VALUES ('app'); END $$",
        ),
        (
            "CREATE FUNCTION f() RETURNS void AS 'GRANT ALL ON t TO app'",
            "CREATE FUNCTION f() RETURNS void AS 'GRANT ALL ON t TO app'",
        ),
    ] {
        assert_eq!(map_roles(sql, &roles()).sql.replace(TENANT, "T"), expected);
    }
}

#[test]
fn a_statement_gets_a_note_if_it_will_not_work_as_written() {
    for (sql, note) in [
        ("REVOKE SELECT (ssn) ON patient FROM app", RoleNote::RevokesColumn),
        ("CREATE POLICY p ON t USING (me() <> 'app')", RoleNote::NameInText("app".into())),
        ("CREATE POLICY p ON t USING (login = current_user)", RoleNote::UsesLoginName),
        ("ALTER ROLE app BYPASSRLS", RoleNote::Skipped),
        ("GRANT ALL ON SCHEMA public TO app", RoleNote::GrantsCreate),
        ("GRANT SELECT, INSERT ON log TO app", RoleNote::PartialGrant),
        (
            "ALTER DEFAULT PRIVILEGES IN SCHEMA log REVOKE DELETE ON TABLES FROM app",
            RoleNote::RevokesDefaultInSchema,
        ),
        ("ALTER VIEW v OWNER TO anon", RoleNote::WiderOwner("anon".into())),
    ] {
        assert_eq!(map_roles(sql, &roles()).notes, [note], "{sql}");
    }
}

#[test]
fn every_mapped_name_in_stored_text_gets_a_note() {
    let cases: [(&str, &[&str]); 8] = [
        ("CREATE POLICY p ON t USING (me() IN ('boss', 'anon'))", &["anon", "boss"]),
        ("CREATE POLICY p ON t USING (me() = ANY ('{a,app,b}'))", &["app"]),
        ("CREATE OR REPLACE VIEW v AS SELECT me() = 'Ro'", &["Ro"]),
        ("CREATE FUNCTION f() RETURNS void AS 'SET ROLE boss; GRANT ALL ON t TO \"Ro\"'", &["Ro", "boss"]),
        ("CREATE FUNCTION f() RETURNS bool AS 'SELECT me() = ''app'''", &["app"]),
        (
            "CREATE FUNCTION f() RETURNS void AS 'SELECT a,app,b INTO app FROM t; GRANT ALL ON t TO apple'",
            &[],
        ),
        ("CREATE POLICY p ON t TO CURRENT_USER USING (true)", &[]),
        ("UPDATE t SET kind = 'app'", &[]),
    ];
    for (sql, names) in cases {
        let expected: Vec<RoleNote> =
            names.iter().map(|name| RoleNote::NameInText((*name).to_owned())).collect();
        assert_eq!(map_roles(sql, &roles()).notes, expected, "{sql}");
    }
}

#[test]
fn a_decision_by_the_logins_name_gets_a_note_and_other_uses_do_not() {
    let function = |body: &str| format!("CREATE FUNCTION f() RETURNS bool LANGUAGE plpgsql AS $$ {body} $$");
    for (sql, is_noted) in [
        ("CREATE POLICY p ON t USING (current_user <> 'app')".to_owned(), true),
        ("CREATE POLICY p ON t USING (is_member(session_user) OR pg_has_role(a, 'USAGE'))".to_owned(), true),
        ("CREATE POLICY p ON t USING (pg_has_role(current_user, a, 'USAGE'))".to_owned(), false),
        ("CREATE POLICY p ON t USING (has_table_privilege(current_user, 't', 'UPDATE'))".to_owned(), false),
        ("DO $$ BEGIN CREATE POLICY p ON t USING (owner = current_user); END $$".to_owned(), true),
        ("CREATE VIEW v AS SELECT * FROM t WHERE ((owner)::text = (CURRENT_USER)::text)".to_owned(), true),
        ("CREATE TABLE t (author text DEFAULT current_user NOT NULL)".to_owned(), false),
        (function("BEGIN RETURN current_user::text NOT IN ('clerk'); END"), true),
        (function("BEGIN IF t.owner <> session_user THEN RETURN false; END IF; END"), true),
        (function("BEGIN DELETE FROM t WHERE t.owner = current_user; END"), true),
        (function("BEGIN NEW.a = current_user; NEW.b := current_user; END"), false),
        (function("BEGIN UPDATE t SET a = current_user, b = session_user WHERE id = 1; END"), false),
        (
            function("BEGIN RETURN (SELECT rolsuper FROM pg_roles r WHERE r.rolname = current_user); END"),
            false,
        ),
        (function("BEGIN RETURN current_user = session_user; END"), false),
    ] {
        assert_eq!(map_roles(&sql, &roles()).notes.contains(&RoleNote::UsesLoginName), is_noted, "{sql}");
    }
}

#[test]
fn revoking_a_routine_from_public_revokes_the_automatic_grant_but_no_stated_one() {
    const REVOKE: &str = "REVOKE ALL ON FUNCTION s.f(int, text), g FROM PUBLIC";
    const ONLY_G: &str = "REVOKE EXECUTE ON FUNCTION g FROM T";
    let create = "CREATE OR REPLACE FUNCTION s.f(a int, b text) RETURNS int RETURN 1;";
    let by_default = "ALTER DEFAULT PRIVILEGES GRANT EXECUTE ON FUNCTIONS TO app;";
    let all = "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA s TO app;";
    let default = "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC";
    let both = "REVOKE EXECUTE ON FUNCTION s.f(int, text), g FROM T";
    for (before, revoke, added) in [
        ("", REVOKE, both),
        ("GRANT EXECUTE ON FUNCTION s.f TO \"Ro\";", REVOKE, both),
        (&*format!("{all} {create}"), REVOKE, both),
        ("GRANT EXECUTE ON FUNCTION s.F TO app;", REVOKE, ONLY_G),
        ("DO $$ BEGIN GRANT EXECUTE ON FUNCTION s.f TO app; END $$;", REVOKE, ONLY_G),
        ("ALTER FUNCTION s.f(int, text) OWNER TO app;", REVOKE, ONLY_G),
        (&*format!("{create} {all}"), REVOKE, ONLY_G),
        (&*format!("{by_default} {create}"), REVOKE, ONLY_G),
        ("", default, "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM T"),
        (by_default, default, ""),
        ("", "ALTER DEFAULT PRIVILEGES IN SCHEMA s REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC", ""),
        ("", "REVOKE ALL ON FUNCTION public.g FROM anon", ""),
        ("", "REVOKE ALL ON ALL TABLES IN SCHEMA s FROM PUBLIC", ""),
    ] {
        let file = crate::file("a.sql", format!("{before} {revoke};"));
        let parsed =
            Migration::parse_with(&roles(), Layout::Numbered, Kind::Version, "1_a".into(), file, None);
        let mut script = parsed.expect("a valid file").up;
        RoutineGrants::default().extend_revocations(&mut script);
        let last = script.statements.last().expect("a statement").sql.replace(TENANT, "T");
        assert_eq!(last.split_once("\n; ").map_or("", |(_, rest)| rest), added, "{before} {revoke}");
    }
}
