//! Statements and files that are refused, and similar ones that are accepted.

use reeve_schema::{Kind, Layout, Migration};

use crate::{assert_refused, file, parse};

#[test]
fn forbidden_statements_are_refused_with_their_line() {
    for (text, expected) in [
        ("SELECT 'a", "the string that starts here"),
        ("SELECT E'a\\'", "the string that starts here"),
        ("SELECT \"a", "the quoted name"),
        ("SELECT $a$ $b$", "the dollar-quoted string"),
        ("/* /* */", "the comment"),
        ("SELECT (1;\nSELECT 2;", "a parenthesis"),
        ("CREATE FUNCTION f() BEGIN ATOMIC SELECT 1;", "BEGIN ATOMIC"),
        ("SELECT '\0'", "the file has a NUL byte"),
        ("\\connect other", "the psql command \\connect"),
        ("SELECT 1 \\gset", "the psql command \\gset"),
        ("\\restrict k \\i other.sql", "the psql command \\restrict"),
        ("SELECT :'name'", "the psql variable :'name'"),
        ("INSERT INTO t VALUES (1, :id)", "the psql variable :id"),
        ("COPY t FROM stdin;\n1\n", "the rows of this COPY have no end"),
        ("COPY t FROM stdin; 1\n\\.\n", "there is text after COPY"),
        ("COPY t FROM '/data.csv'", "COPY FROM A FILE OR PROGRAM"),
        ("COPY t FROM PROGRAM 'true'", "COPY FROM A FILE OR PROGRAM"),
        ("COPY (SELECT a FROM t) TO stdout", "COPY TO"),
        ("BEGIN; SELECT 1;", "the transaction that begins here is never ended"),
        ("BEGIN; VACUUM; COMMIT;", "this statement cannot run inside the transaction"),
        ("PREPARE TRANSACTION 'a'", "\"PREPARE TRANSACTION 'a'\" uses two-phase commit"),
        ("ALTER TABLE public.rename OWNER TO Clinic", "OWNER TO names the role clinic"),
        ("ALTER FUNCTION f(a int) OWNER TO \"current_user\"", "OWNER TO names the role current_user"),
        ("CREATE SCHEMA s AUTHORIZATION clinic", "AUTHORIZATION names the role clinic"),
        ("SET LOCAL ROLE clinic", "SET ROLE names the role clinic"),
        ("SET SESSION AUTHORIZATION 'clinic'", "SET SESSION AUTHORIZATION names the role clinic"),
        ("GRANT SELECT ON t TO PUBLIC, GROUP clinic", "GRANT names the role clinic"),
        ("REVOKE ALL ON t FROM clinic CASCADE", "REVOKE names the role clinic"),
        ("ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO clinic", "GRANT names the role clinic"),
        (
            "ALTER DEFAULT PRIVILEGES FOR USER a GRANT ALL ON TABLES TO PUBLIC",
            "ALTER DEFAULT PRIVILEGES FOR ROLE names the role a",
        ),
        ("CREATE POLICY p ON t FOR SELECT TO clinic USING (true)", "the policy names the role clinic"),
        ("GRANT ALL ON SCHEMA public\n  TO PUBLIC", "\"GRANT ALL ON SCHEMA public TO PUBLIC\""),
        ("grant usage, create on schema a, b to public", "\"grant usage, create"),
        ("ALTER DEFAULT PRIVILEGES GRANT CREATE ON SCHEMAS TO PUBLIC", "\"ALTER DEFAULT"),
        ("GRANT pg_monitor TO CURRENT_USER", "\"GRANT pg_monitor TO CURRENT_USER\" changes the members"),
        ("create user a password 'secret'", "CREATE USER cannot run"),
        ("DROP ROLE IF EXISTS a", "DROP ROLE cannot run"),
        ("ALTER DATABASE a SET timezone = 'UTC'", "ALTER DATABASE cannot run"),
        ("CREATE TABLESPACE a LOCATION '/a'", "CREATE TABLESPACE cannot run"),
        ("ALTER SYSTEM RESET ALL", "ALTER SYSTEM cannot run"),
        ("CREATE EVENT TRIGGER a ON sql_drop EXECUTE FUNCTION f()", "CREATE EVENT TRIGGER cannot run"),
        ("CREATE SCHEMA _reeve", "\"CREATE SCHEMA _reeve\" names the schema"),
        ("CREATE PUBLICATION a FOR ALL TABLES", "\"CREATE PUBLICATION a FOR ALL TABLES\" needs a superuser"),
        (
            "ALTER PUBLICATION a ADD TABLES IN SCHEMA b",
            "\"ALTER PUBLICATION a ADD TABLES IN SCHEMA b\" needs",
        ),
        ("CREATE PUBLICATION Reeve_cdc_a", "\"CREATE PUBLICATION Reeve_cdc_a\" names a publication"),
        (
            "ALTER PUBLICATION a RENAME TO reeve_move_a",
            "\"ALTER PUBLICATION a RENAME TO reeve_move_a\" names",
        ),
        ("CREATE SUBSCRIPTION a CONNECTION '' PUBLICATION a", "CREATE SUBSCRIPTION cannot run"),
        ("CREATE SERVER a FOREIGN DATA WRAPPER b", "CREATE SERVER cannot run"),
        ("CREATE USER MAPPING FOR a SERVER b", "CREATE USER MAPPING cannot run"),
    ] {
        assert_refused(
            parse(Layout::Numbered, format!("SELECT 1;\n{text}")),
            &format!("a.sql:2: {expected}"),
        );
    }
}

#[test]
fn statements_that_only_look_forbidden_are_accepted() {
    for text in [
        "CREATE TABLE role (owner text, \"authorization\" text, server text)",
        "ALTER TABLE t RENAME COLUMN owner TO author",
        "ALTER TABLE t RENAME owner TO author",
        "ALTER TABLE t OWNER TO CURRENT_USER",
        "ALTER FUNCTION f() SET app.owner TO a",
        "ALTER POLICY p ON t RENAME TO q",
        "ALTER POLICY p ON owner TO PUBLIC",
        "CREATE POLICY p ON t USING (a SIMILAR TO b)",
        "CREATE RULE r AS ON INSERT TO owner DO NOTHING",
        "CREATE SCHEMA AUTHORIZATION CURRENT_ROLE",
        "UPDATE t SET role = 'admin'",
        "SET role.name = 'a'; SET ROLE NONE; RESET ROLE; SET SESSION AUTHORIZATION DEFAULT",
        "GRANT USAGE ON SCHEMA a TO PUBLIC, pg_monitor",
        "GRANT ALL ON schema TO PUBLIC; GRANT ALL ON schemas TO PUBLIC",
        "GRANT ALL ON ALL TABLES IN SCHEMA public TO PUBLIC WITH GRANT OPTION",
        "GRANT ALL ON SCHEMA public TO pg_database_owner",
        "REVOKE CREATE ON SCHEMA public FROM PUBLIC",
        "ALTER DEFAULT PRIVILEGES REVOKE GRANT OPTION FOR CREATE ON SCHEMAS FROM PUBLIC",
        "DROP PUBLICATION IF EXISTS a",
        "CREATE PUBLICATION a FOR TABLE t WHERE (id > 0); ALTER PUBLICATION a ADD TABLE tables; DROP PUBLICATION a",
        "PREPARE transaction AS SELECT 1",
        "COPY t FROM stdin WHERE a SIMILAR TO 'b';\n\\.",
        "COMMENT ON TABLE t IS '\n\\i a.sql; ALTER TABLE t OWNER TO a; ${b}'",
        "DO $$ BEGIN IF false THEN CREATE ROLE a; END IF; END $$",
    ] {
        assert_eq!(parse(Layout::Numbered, text).err(), None, "{text}");
    }
}

#[test]
fn non_text_files_are_refused_with_advice_on_converting_them() {
    for (bytes, expected) in [
        (&b"\xFF\xFES\0E\0"[..], "a.sql:1: the file is UTF-16"),
        (b"SELECT 1;\n-- caf\xE9", "a.sql:2: the file is not UTF-8"),
        (b"-- migrate:up\rSELECT 1;\r", "a.sql:1: the lines end in CR alone"),
        (b"PGDMP\x01\x0E\0", "pg_restore"),
        (b"\x1F\x8B\x08\0", "gunzip"),
    ] {
        assert_refused(parse(Layout::Dump, bytes), expected);
    }
}

#[test]
fn marker_and_placeholder_rules_of_each_tool_are_enforced() {
    for (layout, text, expected) in [
        (Layout::Flyway, "SELECT 1;\nSELECT '${app.name}'", ":2: the Flyway placeholder ${app.name}"),
        (Layout::Dbmate, "-- a\nSELECT 1;\n-- migrate:up\n", ":2: this SQL is outside"),
        (Layout::Dbmate, "-- a", ":1: the file has no up section"),
        (Layout::Dbmate, "-- migrate:down\n-- migrate:up\n", ":1: this down marker has no up"),
        (Layout::Goose, "-- +goose Up\n-- +goose Up\n", ":2: this is a second up marker"),
        (Layout::Goose, "-- +goose Up\n-- +goose Dwon\n", ":2: goose has no such annotation"),
        (Layout::Goose, "-- +goose Up\n-- +goose StatementBegin\n", ":2: StatementBegin is never ended"),
        (Layout::Goose, "-- +goose Up\n-- +goose StatementEnd\n", ":2: StatementEnd has no"),
        (Layout::Goose, "-- +goose Up\n-- +goose ENVSUB ON\nSELECT '$A';", ":3: goose's ENVSUB"),
    ] {
        assert_refused(parse(layout, text), expected);
    }
    for (layout, text) in [
        (Layout::Flyway, "-- ${flyway:timestamp}\nSELECT $${\"a\":1}$$"),
        (Layout::Goose, "-- +goose Up\n-- +goose ENVSUB ON\nSELECT 1;\n-- +goose ENVSUB OFF\nSELECT $$a$$;"),
    ] {
        assert_eq!(parse(layout, text).err(), None, "{text}");
    }
}

#[test]
fn an_error_lists_at_most_ten_further_problems() {
    let error = parse(Layout::Dump, "ALTER SYSTEM RESET ALL;\n".repeat(50)).unwrap_err();
    assert_eq!(error.others().len(), 10);
    assert!(error.others()[9].starts_with("a.sql:11: "));
}

#[test]
fn an_error_with_long_names_still_includes_its_advice() {
    let long =
        file(&format!("{}\n.sql", "é".repeat(300)), format!("ALTER TABLE t OWNER TO {}", "ü".repeat(300)));
    assert_refused(
        Migration::parse(Layout::Dump, Kind::Version, "a".into(), long, None),
        "--no-owner --no-privileges",
    );
}
