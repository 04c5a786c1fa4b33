//! Onboards tenants on a real PostgreSQL, with the kinds of migration files that application teams write.

use std::time::Duration;

use reeve_database::Error;
use reeve_host::outcome::Outcome;
use sqlx::{AssertSqlSafe, Row};

use crate::fixture::{FORWARD, TestInstance, TestTenant};

type Files<'a> = &'a [(&'a str, &'a str)];

const WARD: (&str, &str) = ("001_ward.sql", "CREATE TABLE ward (id serial PRIMARY KEY, name text NOT NULL);");

/// Runs all onboarding steps and returns the lines that they reported.
async fn onboard(case: &TestTenant) -> Result<Vec<String>, Error> {
    let mut lines = Vec::new();
    for step in FORWARD {
        let (Outcome::Done(proof) | Outcome::AlreadyTrue(proof)) = case.forward(step).await?;
        lines.extend(proof.lines);
    }
    Ok(lines)
}

/// Runs SQL as the tenant's login and returns the first column of the last row, or the error.
async fn as_login(bench: &TestInstance, case: &TestTenant, sql: &str) -> Result<String, String> {
    let mut session = bench.enter(case, &case.login, case.tenant.id.as_str()).await?;
    let rows = sqlx::raw_sql(AssertSqlSafe(sql.to_owned())).fetch_all(&mut session).await;
    let rows = rows.map_err(|error| error.to_string())?;
    Ok(rows.last().map_or_else(String::new, |row| row.get_unchecked(0)))
}

/// Onboards one tenant per case. A case consists of the migration files, SQL to run as the tenant's login, and the
/// expected result of that SQL.
async fn check_all(cases: &[(Files<'_>, &str, &str)]) {
    let bench = TestInstance::new().await;
    let mut failures = Vec::new();
    for (files, sql, expected) in cases {
        let case = TestTenant::new(&bench, "own").with_folder(&bench, files);
        let result = match onboard(&case).await {
            Ok(_) => as_login(&bench, &case, sql).await,
            Err(error) => Err(format!("not onboarded: {error}")),
        };
        if result.as_deref() != Ok(expected) {
            failures.push(format!("{files:?}\n  {sql}\n  expected {expected:?}, got {result:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn files_run_as_psql_runs_them() {
    let files = [
        WARD,
        (
            "002_own_transactions.sql",
            "BEGIN;\nINSERT INTO ward (name) VALUES ('east');\nCOMMIT;\n\
             BEGIN;\nINSERT INTO ward (id, name) VALUES (90, 'never');\nROLLBACK;",
        ),
        ("003_index.sql", "CREATE INDEX CONCURRENTLY ward_name ON ward (name);"),
        (
            "004_serializable.sql",
            "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE;\n\
             INSERT INTO ward (name) VALUES (current_setting('transaction_isolation'));",
        ),
        (
            "005_dump.sql",
            "\u{feff}\\restrict abc\r\nSET transaction_timeout = 0;\r\n\
             SELECT pg_catalog.set_config('search_path', '', false);\r\n\
             COMMENT ON EXTENSION plpgsql IS 'not ours';\r\n\
             COPY public.ward (name) FROM stdin;\r\nphòng; khám\r\n\\.\r\n\\unrestrict abc\r\n",
        ),
        ("006_enum.sql", "CREATE TYPE shift AS ENUM ('day');"),
        (
            "007_new_enum_value.sql",
            "INSERT INTO ward (name) VALUES ('once');\nALTER TYPE shift ADD VALUE 'night';\n\
             INSERT INTO ward (name) SELECT 'night'::shift::text;",
        ),
        (
            "008_pending_triggers.sql",
            "CREATE TABLE bed (ward int REFERENCES ward DEFERRABLE INITIALLY DEFERRED);\n\
             INSERT INTO bed VALUES (1);\nALTER TABLE bed ADD COLUMN label text;",
        ),
        ("009_commit_in_block.sql", "DO $$ BEGIN UPDATE bed SET label = 'a'; COMMIT; END $$;"),
        ("010_savepoint.sql", "BEGIN;\nSAVEPOINT s;\nDELETE FROM bed;\nROLLBACK TO s;\nCOMMIT;"),
        ("011_empty.sql", "-- nothing\n"),
    ];
    let leaves_state =
        "CREATE TEMP TABLE scratch (); PREPARE p AS SELECT 1; SET search_path = nowhere; SET ROLE NONE;";
    let session = [
        ("1_first.sql", leaves_state),
        (
            "2_second.sql",
            "CREATE TEMP TABLE scratch (); PREPARE p AS SELECT 1; CREATE TABLE made AS SELECT current_user::text AS who;",
        ),
    ];
    check_all(&[
        (
            &files,
            "SELECT string_agg(name, '|' ORDER BY id) || '|' || (SELECT label FROM bed) || '|' || \
             (SELECT indisvalid FROM pg_index WHERE indexrelid = 'ward_name'::regclass) FROM ward",
            "east|serializable|phòng; khám|once|night|a|true",
        ),
        (&session, "SELECT right(who, 4) FROM public.made", "_ddl"),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_created_objects_are_usable_by_the_login_and_pass_the_isolation_check() {
    let objects = "
        DROP SCHEMA public CASCADE;
        CREATE SCHEMA public;
        CREATE EXTENSION tablefunc;
        CREATE SCHEMA \"Bill ing\";
        CREATE FUNCTION \"Bill ing\".code() RETURNS text LANGUAGE sql AS $$ SELECT 'c' $$;
        CREATE TABLE \"Bill ing\".invoice (id serial, code text DEFAULT \"Bill ing\".code());
        CREATE PROCEDURE \"Bill ing\".bill() LANGUAGE plpgsql AS $$ BEGIN INSERT INTO \"Bill ing\".invoice DEFAULT VALUES; END $$;
        CREATE FUNCTION joined(text, text) RETURNS text LANGUAGE sql STRICT AS $$ SELECT $1 || $2 $$;
        CREATE AGGREGATE join_all(text) (SFUNC = joined, STYPE = text);
        CREATE TYPE dose AS RANGE (SUBTYPE = float8);
        REVOKE USAGE ON TYPE dose FROM PUBLIC;
        CREATE TABLE visit (day int, amount dose) PARTITION BY RANGE (day);
        CREATE TABLE visit_1 PARTITION OF visit DEFAULT;";
    let views = "
        CREATE MATERIALIZED VIEW plain AS SELECT count(*) AS n FROM ward;
        CREATE MATERIALIZED VIEW keyed AS SELECT id FROM ward;
        CREATE UNIQUE INDEX ON keyed (id);
        CREATE FUNCTION refresh_both() RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS $$
        BEGIN REFRESH MATERIALIZED VIEW plain; REFRESH MATERIALIZED VIEW CONCURRENTLY keyed; END $$;";
    check_all(&[
        (
            &[("1_objects.sql", objects)],
            "SELECT setval('\"Bill ing\".invoice_id_seq', 6); CALL \"Bill ing\".bill(); \
             INSERT INTO visit VALUES (1, dose(1, 2)); SELECT normal_rand(1, 0, 1); \
             SELECT join_all(code || id) FROM \"Bill ing\".invoice",
            "c7",
        ),
        (
            &[WARD, ("002_views.sql", views)],
            "SELECT refresh_both(); INSERT INTO ward (name) VALUES ('east'); REFRESH MATERIALIZED VIEW plain; \
             SELECT _reeve.refresh_materialized_view('keyed', concurrent => true); \
             SELECT n || ',' || id FROM plain, keyed",
            "1,1",
        ),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_table_of_each_migration_tool_is_filled_and_read_only() {
    let table = "CREATE TABLE ward (id int);\n";
    let read_only = |table: &str, value: &str| {
        format!(
            "SELECT ({value}) || ',' || has_table_privilege('{table}', 'INSERT, UPDATE, DELETE') FROM ward RIGHT JOIN {table} ON false"
        )
    };
    check_all(&[
        (
            &[
                ("migration_lock.toml", "provider = \"postgresql\"\n"),
                ("20250101000000_it's/migration.sql", "DROP SCHEMA public CASCADE; CREATE SCHEMA public; CREATE TABLE ward ();"),
            ],
            &read_only("_prisma_migrations", "migration_name || (finished_at IS NOT NULL)"),
            "20250101000000_it'strue,false",
        ),
        (
            &[("V1.2__ward.sql", table), ("R__view.sql", "CREATE OR REPLACE VIEW v AS SELECT * FROM ward;")],
            "SELECT string_agg(script, ',' ORDER BY installed_rank) FROM flyway_schema_history LEFT JOIN v ON false WHERE success",
            "V1.2__ward.sql,R__view.sql",
        ),
        (
            &[("20250101000000_ward.sql", &format!("-- no-transaction\n{table}"))],
            &read_only("_sqlx_migrations", "version::text || success"),
            "20250101000000true,false",
        ),
        (
            &[("000001_ward.up.sql", table), ("000001_ward.down.sql", "DROP TABLE ward;")],
            &read_only("schema_migrations", "version::text || dirty"),
            "1false,false",
        ),
        (
            &[("20250101_ward.sql", &format!("-- migrate:up\n{table}-- migrate:down\nDROP TABLE ward;\n"))],
            &read_only("schema_migrations", "version"),
            "20250101,false",
        ),
        (
            &[("00007_ward.sql", &format!("-- +goose Up\n{table}-- +goose Down\nDROP TABLE ward;\n"))],
            "SELECT max(version_id) FROM ward RIGHT JOIN goose_db_version ON false WHERE is_applied",
            "7",
        ),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_includes_the_file_line_and_reason_but_no_row_data() {
    let bench = TestInstance::new().await;
    let insert = "INSERT INTO ward (id, name) VALUES (1, 'Secret');\n";
    let cases = [
        (
            "-- é\nCREATE TABLE bed (\n  label text DEFAULT 'é',\n  ward nowhere\n);".to_owned(),
            "42704",
            "002_x.sql:4: type \"nowhere\" does not exist",
        ),
        (
            format!("{insert}SELECT name::int FROM ward;"),
            "22P02",
            "002_x.sql:2: invalid input syntax for type integer",
        ),
        (
            format!(
                "{insert}CREATE UNIQUE INDEX one ON ward (name);\nINSERT INTO ward VALUES (2, 'Secret');"
            ),
            "23505",
            "002_x.sql:3: duplicate key value violates unique constraint \"one\"",
        ),
        (
            "COPY ward FROM stdin;\n1\teast\nSecret\twest\n\\.\n".to_owned(),
            "22P02",
            "002_x.sql:3: invalid input",
        ),
        ("INSERT INTO ward VALUES (1 'Secret');".to_owned(), "42601", "002_x.sql:1: syntax error at or near"),
        (
            format!("{insert}DO $$ BEGIN RAISE 'ward is taken by %', (SELECT name FROM ward); END $$;"),
            "P0001",
            "002_x.sql:2: ward is taken by [value withheld]",
        ),
        (
            "CREATE VIEW v AS TABLE ward;\nDROP TABLE ward;".to_owned(),
            "2BP01",
            "DETAIL: view v depends on table ward",
        ),
        (
            "CREATE TABLE bed (ward int REFERENCES ward DEFERRABLE INITIALLY DEFERRED);\n\
             SET LOCAL search_path = public; INSERT INTO bed VALUES (1);\nCREATE INDEX ON bed (ward);"
                .to_owned(),
            "55006",
            "002_x.sql:3: cannot CREATE INDEX",
        ),
        (
            "BEGIN;\nDO $$ BEGIN COMMIT; END $$;\nCOMMIT;".to_owned(),
            "2D000",
            "002_x.sql:2: invalid transaction termination",
        ),
        (
            "\nCREATE EXTENSION floor_plans;".to_owned(),
            "EXTENSION",
            "002_x.sql:2: extension floor_plans is not installed",
        ),
        (
            "CREATE EXTENSION dblink;".to_owned(),
            "EXTENSION",
            "002_x.sql:1: extension dblink cannot be allowed",
        ),
        ("CREATE EXTENSION postgres_fdw;".to_owned(), "EXTENSION", "postgres_fdw cannot be allowed"),
        ("ALTER TABLE ward ENABLE ROW LEVEL SECURITY;".to_owned(), "UNUSABLE", "on public.ward"),
        ("SET ROLE NONE; CREATE SCHEMA own; CREATE TABLE own.t ();".to_owned(), "UNUSABLE", "login lacks"),
    ];
    for (sql, code, expected) in cases {
        let case = TestTenant::new(&bench, "own").with_folder(&bench, &[WARD, ("002_x.sql", &sql)]);
        let error = onboard(&case).await.expect_err(&sql);
        let message = error.to_string();
        assert!(error.is_permanent() && error.code() == code, "{sql}: {error:?}");
        assert!(message.contains(expected) && !message.contains("Secret"), "{sql}: {message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_agent_creates_an_allowed_extension_that_needs_a_superuser() {
    let bench = TestInstance::new().await;
    let sql =
        "CREATE SCHEMA geo; CREATE EXTENSION earthdistance SCHEMA geo CASCADE; CREATE TABLE geo.place ();";
    let mut case = TestTenant::new(&bench, "own").with_folder(&bench, &[WARD, ("002_geo.sql", sql)]);
    case.allowed.extensions.push("earthdistance".to_owned());
    let error = onboard(&case).await.unwrap_err().to_string();
    assert!(error.contains("extension cube is not allowed"), "{error}");

    case.allowed.extensions.push("cube".to_owned());
    onboard(&case).await.unwrap();
    let radius = as_login(&bench, &case, "TABLE geo.place; SELECT geo.earth()").await;
    assert_eq!(radius.unwrap(), "6378168");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_file_that_needs_a_later_schema_version_is_skipped() {
    let bench = TestInstance::new().await;
    let files = [WARD, ("002_diet.sql", "CREATE TABLE diet (code text);")];
    let seed = "INSERT INTO ward (name) VALUES ('east');\nINSERT INTO diet VALUES ('soft');";
    for (version, wards, is_skipped) in [(1, "0", true), (2, "1", false)] {
        let mut case = TestTenant::new(&bench, "own").with_files(&bench, "own", &files).with_seed(seed);
        case.tenant.target_version = version;
        let lines = onboard(&case).await.unwrap();
        let skipped = lines.iter().any(|line| line.contains("needs a later version: S001__x.sql:2"));
        assert_eq!(skipped, is_skipped, "{lines:?}");
        assert_eq!(as_login(&bench, &case, "SELECT count(*) FROM ward").await.unwrap(), wards);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_interrupted_partway_is_not_applied_twice_even_without_a_transaction() {
    let bench = TestInstance::new().await;
    let sql = "INSERT INTO ward (name) VALUES ('east');\nCREATE INDEX CONCURRENTLY ON ward (name);\n\
               SELECT pg_sleep(600) FROM pg_roles WHERE rolname = 'slow';";
    let case = TestTenant::new(&bench, "own").with_folder(&bench, &[WARD, ("002_x.sql", sql)]);
    case.forward("create_roles").await.unwrap();
    bench.host.server().execute_outside_transaction("CREATE ROLE slow".to_owned()).await.unwrap();
    case.forward("create_database").await.unwrap();
    case.forward("open_doors").await.unwrap();
    let is_sleeping = async {
        let sleeping = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')";
        while !sqlx::query_scalar::<_, bool>(sleeping).fetch_one(bench.host.server()).await.unwrap() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        result = case.forward("migrate") => panic!("the file did not wait: {result:?}"),
        () = is_sleeping => {}
    }
    bench.host.server().execute_outside_transaction("DROP ROLE slow".to_owned()).await.unwrap();

    onboard(&case).await.unwrap();
    assert_eq!(as_login(&bench, &case, "SELECT count(*) FROM ward").await.unwrap(), "1");
}
