//! Tests which values a file's statements are found to remove.

use reeve_schema::{Layout, Removal};

use super::parse;

const COMPUTED: &str = "an object whose name is computed";

#[test]
fn statements_that_remove_values_name_their_tables_and_columns() {
    for (sql, expected) in [
        (
            r#"ALTER TABLE "Patient" DROP COLUMN "Allergy", ADD "Allergies" text"#,
            r#"column "Patient".Allergy"#,
        ),
        (
            "alter table if exists only a.t drop A, drop column if exists b cascade",
            "column a.t.a; column a.t.b",
        ),
        ("ALTER TABLE t DROP CONSTRAINT c, ALTER a DROP NOT NULL, ADD b numeric(5, 2)", ""),
        (
            "ALTER TABLE t ALTER COLUMN a SET DATA TYPE numeric(5,2), ALTER b TYPE int USING b::int * 2",
            "the values of column t.a that do not fit numeric(5, 2)",
        ),
        (
            r#"ALTER TABLE t ALTER a TYPE s."E" USING (CAST("a" AS character varying(3))::s."E")"#,
            r#"the values of column t.a that do not fit character varying(3), then s."E""#,
        ),
        (
            "ALTER TABLE t ALTER a TYPE date USING a::timestamp AT TIME ZONE 'UTC', ALTER b TYPE int USING c",
            "",
        ),
        ("DROP TABLE IF EXISTS a, s.b CASCADE", "table a; table s.b"),
        ("TRUNCATE TABLE ONLY a CASCADE", "table a and those that refer to it"),
        ("DELETE FROM a USING b, c", "table a"),
        ("DELETE FROM a WHERE id = 1", ""),
        ("WITH g AS (DELETE FROM t RETURNING *) SELECT count(*) FROM g", "table t"),
        ("WITH g AS (DELETE FROM t RETURNING *) INSERT INTO u SELECT * FROM g", ""),
        ("WITH g AS (DELETE FROM t), h AS (SELECT 1) INSERT INTO u TABLE h", "table t"),
        ("WITH g AS (DELETE FROM t WHERE a) DELETE FROM u", "table u"),
        ("UPDATE t SET a = NULL, b = f(1, NULL), c = NULL::int", "column t.a; column t.c"),
        ("UPDATE t SET a = NULL WHERE a = ''", ""),
        ("ALTER TYPE s.addr DROP ATTRIBUTE IF EXISTS city, ADD ATTRIBUTE b int", "attribute s.addr.city"),
        (
            "DROP SCHEMA lab CASCADE; DROP DOMAIN s.code CASCADE",
            "what depends on lab; what depends on s.code",
        ),
        ("DROP SCHEMA lab; DROP TYPE mood; DROP VIEW v CASCADE; DROP INDEX i", ""),
        ("DO $$ BEGIN IF EXISTS (SELECT 1) THEN ALTER TABLE t DROP a; END IF; END $$", "column t.a"),
        ("DO $$ BEGIN EXECUTE 'TRUNCATE t'; END $$", "table t"),
        ("DO $$ BEGIN EXECUTE format('ALTER TABLE %I DROP COLUMN a', 't'); END $$", COMPUTED),
        ("DO $$ BEGIN EXECUTE 'DROP TABLE ' || quote_ident(t); END $$", COMPUTED),
        ("DO $$ BEGIN EXECUTE 'ALTER TABLE ' || t || ' DROP CONSTRAINT ' || c; END $$", ""),
        ("CREATE FUNCTION f() RETURNS void LANGUAGE sql AS 'TRUNCATE t'", ""),
        ("CREATE TABLE work AS TABLE t; DROP TABLE work", ""),
        ("CREATE TABLE IF NOT EXISTS t (); DROP TABLE t", "table t"),
        ("CREATE TABLE t (); DROP TABLE \"T\"", "table \"T\""),
        (
            "CREATE TABLE t (); ALTER TABLE t RENAME TO u; ALTER TABLE old RENAME TO t; DROP TABLE t",
            "table t",
        ),
        ("UPDATE t SET b = a;\n-- reeve:accept-data-loss: copied to b\nALTER TABLE t DROP a", ""),
        (
            "-- migrate:up\nDROP TABLE t;\n-- migrate:down\n-- reeve:accept-data-loss\nDROP TABLE u;",
            "table t",
        ),
    ] {
        let script = parse(Layout::Numbered, sql).unwrap().up;
        let found: Vec<String> =
            script.statements.iter().flat_map(|one| &one.removes).map(Removal::to_string).collect();
        assert_eq!(found.join("; "), expected, "{sql}");
    }
}

#[test]
fn a_note_in_a_dump_is_a_comment_whatever_the_name() {
    let dropped = "DROP TABLE public.\"a\n; b\"";
    let dump = format!("SELECT 1;{}", Removal::note(dropped));
    assert_eq!(parse(Layout::Numbered, &dump).unwrap().up.statements.len(), 1);
    assert_eq!(Removal::noted(dump.as_bytes()), [dropped]);
}
