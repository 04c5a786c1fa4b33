//! Tests the rules that are specific to Drizzle, Diesel, Supabase and Flyway. Also tests the refusal of a guessed
//! layout, and the listing of dropped objects.

use std::time::Duration;

use reeve_schema::{
    Action, Error, Folder, Harm, Kind, Layout, Migration, Options, Setup, callbacks, history, lint,
};

use crate::{Files, assert_refused, file, folder_with, names, parse, read};

const SQL: &str = "SELECT 1;\n";
const JOURNAL: &str = "meta/_journal.json";

fn statements(migration: &Migration) -> Vec<&str> {
    migration.up.statements.iter().map(|one| one.sql.as_str()).collect()
}

fn record(layout: Layout, migration: &Migration) -> String {
    history::record(&layout.into(), migration, Duration::ZERO).unwrap()
}

/// Parses a migration again from what the registry stores, as an agent does.
fn parsed_again(layout: Layout, migration: &Migration) -> Migration {
    let Migration { kind, name, file, down_file, .. } = migration.clone();
    Migration::parse(layout, kind, name, file, down_file).unwrap()
}

fn read_with(files: Files<'_>, options: &Options) -> Result<Folder, Error> {
    Folder::read(folder_with(files).path(), options)
}

#[test]
fn drizzle_runs_only_the_files_in_its_journal_in_journal_order() {
    let journal =
        r#"{"dialect": "pg", "entries": [{"tag": "0001_b", "when": 20}, {"tag": "0000_a", "when": 10}]}"#;
    let split =
        "SELECT 1\n--> statement-breakpoint\nSELECT '--> statement-breakpoint';--> statement-breakpoint";
    let files = [(JOURNAL, journal), ("0000_a.sql", split), ("0001_b.sql", "abc"), ("0001_left.sql", SQL)];
    let folder = read(&files).unwrap();
    assert_eq!((folder.layout, names(&folder.versions)), (Layout::Drizzle, vec!["0001_b", "0000_a"]));
    assert!(folder.warnings[0].starts_with("0000_a.sql is not dated after"));
    assert!(folder.warnings[1].starts_with("0001_left.sql is ignored"));
    assert_eq!(statements(&folder.versions[1]), ["SELECT 1", "SELECT '--> statement-breakpoint'"]);
    assert_eq!(folder.versions[1].up.statements[1].line, 3);

    let stored = parsed_again(Layout::Drizzle, &folder.versions[0]);
    let hash = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let expected =
        format!("INSERT INTO drizzle.__drizzle_migrations (hash, created_at) VALUES ('{hash}', 20)");
    assert_eq!(record(Layout::Drizzle, &stored), expected);
    assert!(stored.file.matches(hash) && stored.file.matches(&stored.file.checksum()));

    let options = Options { layout: Some(Layout::Numbered), ..Options::default() };
    let numbered = read_with(&files[..3], &options).unwrap();
    assert!(numbered.warnings[0].contains("files that the journal does not list"));
}

#[test]
fn a_journal_that_does_not_fit_its_folder_is_refused() {
    let entry = r#"{"tag": "0000_a", "when": 1}"#;
    for (journal, expected) in [
        (format!("{{\"entries\": [{entry}, {entry}]}}"), "0000_a.sql is listed twice"),
        (r#"{"entries": [{"tag": "../a", "when": 1}]}"#.to_owned(), "is listed, but is not in the folder"),
        (format!("{{\"dialect\": \"sqlite\", \"entries\": [{entry}]}}"), "made for sqlite"),
        (r#"{"entries": []}"#.to_owned(), "it lists no migration"),
        ("{\n<<<<<<< HEAD".to_owned(), "_journal.json:2: "),
        (format!("{{\"x\": {}", "[".repeat(100_000)), "_journal.json:1: "),
    ] {
        assert_refused(read(&[(JOURNAL, journal.as_str()), ("0000_a.sql", SQL)]), expected);
    }
    let options = Options { layout: Some(Layout::Drizzle), ..Options::default() };
    assert_refused(read_with(&[("0000_a.sql", SQL)], &options), "_journal.json: it is missing");
}

#[test]
fn diesel_orders_by_version_without_dashes() {
    let folder = read(&[
        ("2017-10-08-193512_c/up.sql", SQL),
        ("2017-10-08-193512_c/down.sql", SQL),
        ("2017-10-08-193512_c/metadata.toml", "run_in_transaction = false"),
        ("20170308140537_b/up.sql", SQL),
        ("20170308140537_b/metadata.toml", ""),
        ("backfill.sql", SQL),
    ])
    .unwrap();
    assert_eq!(names(&folder.versions), ["20170308140537_b", "2017-10-08-193512_c"]);
    assert!(folder.warnings[0].starts_with("backfill.sql is ignored"));
    let last = parsed_again(folder.layout, &folder.versions[1]);
    assert!(folder.versions[0].up.in_transaction && !last.up.in_transaction);
    assert!(!last.down(Layout::Diesel).unwrap().unwrap().in_transaction);
    assert!(
        record(Layout::Diesel, &last)
            .contains("public.__diesel_schema_migrations (version, run_on) VALUES ('20171008193512', pg_catalog.now() AT TIME ZONE 'UTC')")
    );
    let removal = history::remove(&Layout::Diesel.into(), &last, None).unwrap();
    assert!(removal.ends_with("WHERE version = '20171008193512'"));

    let long = format!("{}/up.sql", "1".repeat(51));
    for (path, text, expected) in [
        ("2_b/down.sql", SQL, "its folder has no up.sql"),
        ("1_b/up.sql", SQL, "it has the same version as"),
        ("1_a/metadata.toml", "run_in_transaction = 0", "1_a/metadata.toml: "),
        (long.as_str(), SQL, "at most 50 characters"),
    ] {
        assert_refused(read(&[("1_a/up.sql", SQL), (path, text)]), expected);
    }
}

#[test]
fn supabase_skips_an_old_first_file_named_init() {
    let options = Options { layout: Some(Layout::Supabase), ..Options::default() };
    for (init, other, runs) in [
        ("20211208000000_init.sql", "20220101000000_a.sql", false),
        ("20211209000000_init.sql", "20220101000000_a.sql", true),
        ("20211208000000_init.sql", "20210101000000_a.sql", true),
        ("20211208000000_initial.sql", "20220101000000_a.sql", true),
    ] {
        let folder = read_with(&[(init, SQL), (other, SQL)], &options).unwrap();
        assert_eq!(folder.versions.len(), 1 + usize::from(runs), "{init}, {other}");
    }
}

#[test]
fn grants_to_supabase_platform_roles_are_skipped() {
    let sql = "create table t (); alter table t owner to \"postgres\"; grant all on table t to anon, service_role; \
               alter default privileges for role supabase_admin grant all on tables to anon; grant select on t to public";
    let root = folder_with(&[
        ("supabase/migrations/20240101000000_it's.sql", sql),
        ("supabase/migrations/notes.sql", SQL),
    ]);
    let folder = Folder::read(&root.path().join("supabase/migrations"), &Options::default()).unwrap();
    assert_eq!(folder.layout, Layout::Supabase);
    assert!(
        folder.warnings[0].contains("are skipped") && folder.warnings[1].starts_with("notes.sql is ignored")
    );
    assert_eq!(statements(&folder.versions[0]), ["create table t ()", "grant select on t to public"]);
    assert!(
        record(Layout::Supabase, &folder.versions[0])
            .contains("('20240101000000', 'it''s', ARRAY['create table t ()', ")
    );
    for (sql, expected) in [
        ("grant all on t to ann", "names the role ann"),
        ("grant anon to ann", "changes the members of a role"),
        ("alter table t add a int, owner to postgres", "names the role postgres"),
        ("create policy p on t to authenticated using (true)", "names the role authenticated"),
    ] {
        assert_refused(parse(Layout::Supabase, sql), expected);
    }
}

#[test]
fn flyway_merges_locations_and_accepts_file_names_without_a_prefix() {
    let root = folder_with(&[
        ("a/V1__a.sql", SQL),
        ("a/pg/V3__c.sql", SQL),
        ("b/V2__b.sql", SQL),
        ("b/V2__b.sql.conf", "executeInTransaction=false"),
        ("c/10__b.sql", SQL),
        ("c/9__a.sql", SQL),
    ]);
    let read = |first: &str, others: &[&str], layout: Option<Layout>| {
        let locations = others.iter().map(|name| root.path().join(name)).collect();
        Folder::read(&root.path().join(first), &Options { layout, locations, ..Options::default() })
    };
    let merged = read("a", &["b", "a/pg"], None).unwrap();
    assert_eq!(names(&merged.versions), ["V1__a", "V2__b", "V3__c"]);
    assert!(!merged.versions[1].up.in_transaction);
    assert_refused(read("a", &["c"], Some(Layout::Flyway)), "10__b.sql: the name does not fit");
    assert_refused(read("c", &["c"], None), "only Flyway has several locations");

    assert!(read("c", &[], None).unwrap().warnings[0].contains("--layout flyway"));
    let plain = read("c", &[], Some(Layout::Flyway)).unwrap();
    assert_eq!(names(&plain.versions), ["9__a", "10__b"]);
    assert!(record(Layout::Flyway, &plain.versions[0]).contains("'9', 'a', 'SQL'"));
}

#[test]
fn flyway_placeholders_are_stored_with_the_file_and_do_not_change_its_checksum() {
    let sql = "-- ${unset}\nSELECT '${Unit}', '${flyway:filename}'; -- end";
    let files = [("V1__a.sql", sql), ("U1__a.sql", "DROP TABLE ${unit}"), ("V2__b.sql", SQL)];
    let options = Options { placeholders: vec![("unit".into(), "${a}=b".into())], ..Options::default() };
    let folder = read_with(&files, &options).unwrap();
    let stored = parsed_again(Layout::Flyway, &folder.versions[0]);
    assert_eq!(statements(&stored), ["SELECT '${a}=b', 'V1__a.sql'"]);
    assert_eq!(stored.down(Layout::Flyway).unwrap().unwrap().statements[0].sql, "DROP TABLE ${a}=b");
    assert_refused(
        read(&files),
        "V1__a.sql:2: the Flyway placeholder ${Unit} has no value here; pass --placeholder",
    );

    let plain = read_with(&files, &Options { no_placeholders: true, ..Options::default() }).unwrap();
    assert_eq!(statements(&plain.versions[0]), ["SELECT '${Unit}', '${flyway:filename}'"]);
    assert_eq!(record(Layout::Flyway, &plain.versions[0]), record(Layout::Flyway, &stored));
    assert_eq!(plain.versions[1].file, file("V2__b.sql", SQL));
}

#[test]
fn flyway_callbacks_run_around_the_files() {
    let mut folder = read(&[
        ("V1__a.sql", "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT 'v'; COMMIT"),
        ("R__a.sql", "SELECT 'r'"),
        ("afterMigrate__b.sql", SQL),
        ("afterMigrate__a.sql", SQL),
        ("afterVersioned.sql", SQL),
        ("beforeMigrate.sql", "SET work_mem = '8MB'; SELECT 'start'"),
        ("beforeEachMigrate.sql", "SELECT 'before'"),
        ("afterEachMigrate.sql", "SELECT 'after'"),
    ])
    .unwrap();
    assert!(callbacks::arrange(Layout::Sqlx, &mut folder.versions, &mut folder.repeatables).is_empty());
    let start = callbacks::arrange(folder.layout, &mut folder.versions, &mut folder.repeatables);
    assert_eq!(names(&start), ["beforeMigrate"]);
    assert_eq!(history::record(&Layout::Flyway.into(), &start[0], Duration::ZERO), None);
    assert_eq!(names(&folder.repeatables), ["afterVersioned", "R__a", "afterMigrate__a", "afterMigrate__b"]);
    let around = |own| vec!["SET work_mem = '8MB'", "SELECT 'before'", own, "SELECT 'after'"];
    assert_eq!(statements(&folder.versions[0])[1..], around("SELECT 'v'"));
    assert_eq!(statements(&folder.repeatables[1]), around("SELECT 'r'"));
    assert_eq!(statements(&folder.repeatables[2]), ["SELECT 1"]);
    assert_eq!(folder.repeatables[1].up.statements[3].callback.as_deref(), Some("afterEachMigrate.sql"));
    assert_refused(
        read(&[("V1__a.sql", SQL), ("afterEachMigrate.sql", "VACUUM")]),
        "cannot run in a transaction",
    );
}

#[test]
fn a_channel_can_configure_its_history_table_and_its_schemas() {
    let setup = Setup::new(Layout::Flyway, vec!["App".into(), "public".into()], "App.versions");
    assert_eq!(setup.set_search_path().unwrap(), r#"SET search_path = "App", "public""#);
    assert_eq!(setup.create_schemas().unwrap(), r#"CREATE SCHEMA IF NOT EXISTS "App""#);
    let create = history::create_table(&setup).unwrap();
    assert!(create.contains(r#"INDEX IF NOT EXISTS "versions_s_idx" ON "App"."versions""#), "{create}");
    let mut migration = parse(Layout::Flyway, r#"CREATE SCHEMA "App"; CREATE SCHEMA app; SELECT 1"#).unwrap();
    setup.allow_existing_schemas(&mut migration);
    let actions: Vec<Action> = migration.up.statements.into_iter().map(|one| one.action).collect();
    assert_eq!(actions, [Action::Optional, Action::Execute, Action::Execute]);
}

#[test]
fn a_guessed_layout_that_leaves_most_files_out_is_refused() {
    for (paths, layout) in [
        (["schema.sql", "changes/a.sql", "changes/b.sql"], Layout::Dump),
        (["schema.sql", "versions/a.py", "versions/b.py"], Layout::Dump),
        (["1.sql", "2024/2.sql", "2024/3.sql"], Layout::Numbered),
        (["1_a/up.sql", "a.sql", "b.sql"], Layout::Diesel),
    ] {
        let files = paths.map(|path| (path, SQL));
        assert_refused(read(&files), &format!("read as {layout}, 2 of its 3 scripts would not run"));
        let options = Options { layout: Some(layout), ..Options::default() };
        assert_eq!(read_with(&files, &options).unwrap().versions.len(), 1);
    }
}

#[test]
fn objects_dropped_by_a_down_script_are_listed() {
    for (sql, expected) in [
        ("DROP TABLE IF EXISTS a, s.\"B\"", "table a; table s.\"B\""),
        ("drop materialized view v cascade", "materialized view v and what depends on it"),
        ("DROP INDEX CONCURRENTLY i; DROP FUNCTION f(int, int), g", "index i; function f; function g"),
        ("DROP TRIGGER t ON a", "trigger t on a"),
        (
            "ALTER TABLE ONLY s.a DROP b, ALTER c DROP NOT NULL, DROP COLUMN IF EXISTS d, DROP CONSTRAINT k",
            "column s.a.b; column s.a.d; constraint k on s.a",
        ),
        ("TRUNCATE a; DELETE FROM b; DELETE FROM c WHERE d", "all rows of a; all rows of b; rows of c"),
        ("SELECT set_config('a.b', '', true);\ndo $$ $$", "not checked: the DO on line 2"),
        ("CREATE TABLE a (); ALTER TABLE; DROP; -- DROP TABLE a", ""),
    ] {
        assert_eq!(parse(Layout::Numbered, sql).unwrap().up.drops().join("; "), expected);
    }
}

#[test]
fn no_depth_of_nesting_overflows_the_stack() {
    for (open, close) in [
        ("(", ")"),
        ("ARRAY[", "]"),
        ("NOT ", ""),
        ("- ", ""),
        ("1+", ""),
        ("", "::int"),
        ("CASE WHEN ", " THEN 1 END"),
        ("(SELECT ", ")"),
    ] {
        for depth in [90, 1_900, 7_900, 30_000] {
            let value = format!("{}1{}", open.repeat(depth), close.repeat(depth));
            let sql = format!("ALTER TABLE a ALTER b SET DEFAULT {value};\nSELECT {value};\nDROP TABLE c;");
            let migration =
                Migration::parse(Layout::Numbered, Kind::Version, "1".into(), file("1.sql", sql), None)
                    .unwrap();
            let harms: Vec<Harm> = lint(&migration.file, &migration.up).iter().map(|one| one.harm).collect();
            assert_eq!(harms.last(), Some(&Harm::DropsData), "{open}{close} {depth}");
            if depth == 90 || depth == 30_000 {
                assert_eq!(harms.contains(&Harm::NotChecked), depth > 90, "{open}{close} {depth}");
            }
        }
    }
}

#[test]
fn a_folder_that_needs_its_own_tool_is_refused_with_instructions() {
    let folders: [super::Files<'_>; 5] = [
        &[("sqitch.plan", ""), ("deploy/a.sql", "SELECT 1")],
        &[("1_a.sql", "--liquibase formatted sql\nSELECT 1")],
        &[("1_a.sql", "SELECT 1"), ("2_b.go", "")],
        &[("versions/ab12_init.py", "")],
        &[("1718107200000_a/up.yaml", "")],
    ];
    for files in folders {
        let error = super::read(files).unwrap_err().to_string();
        assert!(error.contains("reeve rollout exec"), "{error}");
    }
}

#[test]
fn a_down_script_with_only_a_generated_comment_is_ignored() {
    for (down, has_down) in [
        ("-- Could not auto-generate a down migration.\n-- UPDATE t SET a = 1;\n", false),
        ("-- Could not auto-generate a down migration.\nDROP TABLE t;\n", true),
        ("-- Nothing to undo.\n", true),
    ] {
        let folder =
            super::read(&[("1718107200000_a/up.sql", "SELECT 1"), ("1718107200000_a/down.sql", down)])
                .unwrap();
        assert_eq!(folder.versions[0].has_down, has_down, "{down}");
    }
}
