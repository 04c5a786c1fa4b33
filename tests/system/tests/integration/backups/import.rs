//! Imports unmodified dumps of every format, then moves, restores and undeletes one of the imported tenants.

use std::fs;

use anyhow::{Context, Result, ensure};
use reeve_local::until;
use sqlx::{AssertSqlSafe, Connection, PgConnection, Row};

use crate::backups::fixture::{Failpoints, Hospitals, TIMEOUT, run, small_fleet};
use crate::backups::relocate::start_move;

/// The test makes its dumps on this server, and later moves an imported tenant there.
const OTHER: &str = "eu-1";
const DUMPS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../crates/import/tests/dumps");
const READ_ONLY: &str = "25006";
const FORBIDDEN: &str = "42501";

/// Reads the data that every dump of `source.sql` contains. The result must be `EXPECTED`.
const CONTENTS: &str = r#"SELECT concat_ws('|', (SELECT string_agg(name, ',' ORDER BY id) FROM desk.names),
    (SELECT string_agg(body, '') FROM desk."Note; 1"), lo_get(4242), length(lo_get(4000000000)),
    (SELECT last_value FROM desk.author_id_seq), (SELECT count FROM desk.census))"#;
const EXPECTED: &str = "Jürgen,O'Brien|grün\n\\.\nDROP TABLE author;\t-- x|\\x00ff0d0a|0|2|2";
/// Reads a row count, the sort order and the session's time zone.
const PROPERTIES: &str =
    "SELECT concat_ws('|', (SELECT count(*) FROM author), least('Yên', 'Đá'), current_setting('TimeZone'))";
const RUN_AS_OWNER: &str = "CREATE FUNCTION public.run(statement text) RETURNS void LANGUAGE plpgsql SECURITY DEFINER \
    AS $$ BEGIN EXECUTE statement; END $$";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_imported_database_is_unchanged_by_moves_and_restores() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let builder = failpoints.enable(small_fleet().regions(["vn", "eu"]));
    let fleet = builder.start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    crate::backups::transfer::databases_are_exported_and_imported(&app).await?;
    large_objects_are_allowed(&app).await.context("large objects")?;
    every_format_loads(&app).await.context("formats")?;
    invalid_bytes_are_refused(&app).await.context("encodings")?;
    fleet.add_backup_stores(0).await?;
    a_move_refuses_every_write(&app, &failpoints).await.context("move")?;
    a_table_created_during_a_move_stops_it(&app, &failpoints).await.context("late table")?;
    a_sequence_used_during_a_move_stops_it(&app, &failpoints).await.context("late id")?;

    for command in [
        "tenant move live --to eu",
        "restore live --backup latest --confirm live",
        "tenant delete live --confirm live --accept-backup-loss",
        "tenant undelete live",
    ] {
        app.expect(command, 0, &[])?;
        if !command.starts_with("tenant delete") {
            expect(&app, "live", CONTENTS, EXPECTED).await.context(command)?;
            expect(&app, "live", PROPERTIES, "2|Đá|Asia/Ho_Chi_Minh").await.context(command)?;
            expect(&app, "live", "SELECT current_setting('app.secret')", "hunter2").await.context(command)?;
            expect(&app, "live", "SELECT lo_unlink(lo_creat(-1))::text", "1").await?;
        }
    }
    app.expect("isolation scan --all", 0, &[])?;
    drop(app);
    fleet.shutdown().await
}

fn import(slug: &str, from: &str) -> String {
    format!(
        "tenant import {slug} --region vn --allow-region eu --channel app --domain {slug}.example --schema-version 2 \
         --from {from}"
    )
}

async fn session(app: &Hospitals<'_>, slug: &str) -> Result<PgConnection> {
    until("a session", TIMEOUT, async || {
        let mut session: PgConnection = app.pool(slug).await?.acquire().await?.detach();
        session.ping().await?;
        Ok(Some(session))
    })
    .await
}

/// Runs a query with the tenant's own login, and checks its result.
async fn expect(app: &Hospitals<'_>, slug: &str, sql: &'static str, expected: &str) -> Result<()> {
    let mut session = session(app, slug).await?;
    let found: String = sqlx::raw_sql(sql).fetch_one(&mut session).await?.try_get(0)?;
    ensure!(found == expected, "{slug}: {sql} returned {found:?}");
    Ok(session.close().await?)
}

async fn large_objects_are_allowed(app: &Hospitals<'_>) -> Result<()> {
    app.push(&[("2_run.sql", RUN_AS_OWNER)])?;
    let command = import("old", &format!("{DUMPS}/9.6.sql"));
    app.expect(&command, 2, &["has large objects", "--large-objects"])?;
    app.expect(&format!("schema push app {} --large-objects", app.folder()), 0, &[])?;
    app.expect("schema show app", 0, &["large objects allowed"])?;
    app.expect("tenant migrate hue", 0, &[])?;
    expect(app, "hue", "SELECT lo_from_bytea(7, 'a')::text", "7").await
}

async fn every_format_loads(app: &Hospitals<'_>) -> Result<()> {
    let source = app.fleet.postgres(OTHER)?;
    let create = "CREATE DATABASE app TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'vi-VN'";
    source.ask("postgres", create).await?;
    let schema = fs::read_to_string(format!("{DUMPS}/source.sql"))?;
    source.ask("app", &format!("{schema}; {RUN_AS_OWNER}")).await?;
    let (folder, inserts) = (app.file("app"), app.file("app.sql.gz"));
    run(source, "pg_dump", "app", &["--format=directory", "--file", &folder])?;
    run(source, "pg_dump", "app", &["--inserts", "--clean", "--compress=1", "--file", &inserts])?;
    let (host, port) = (source.socket_dir().display(), source.port());
    let url = format!("postgresql:///app?host={host}&port={port}&user=ctl_agent");

    let kept = ["locale: vi-VN", "timezone = Asia/Ho_Chi_Minh", "database setting: app.secret"];
    app.expect(&format!("{} --dry-run", import("live", &url)), 0, &kept)?;
    let unknown_zone = format!("{} --database-setting timezone=Mars/Olympus", import("live", &url));
    app.expect(&unknown_zone, 8, &["DATABASE_SETTING"])?;
    for (slug, from, said) in [
        ("live", url, &kept[..]),
        ("folder", folder, &kept),
        ("new", format!("{DUMPS}/18.sql"), &kept),
        ("inserts", inserts, &["does not record its locale"]),
        ("old", format!("{DUMPS}/9.6.sql"), &["time zone is not in the dump"]),
    ] {
        app.expect(&import(slug, &from), 0, said)?;
        expect(app, slug, CONTENTS, EXPECTED).await?;
    }
    expect(app, "new", PROPERTIES, "2|Đá|Asia/Ho_Chi_Minh").await?;
    let privileged = app.file("privileged.sql");
    fs::write(&privileged, "ALTER DATABASE a SET temp_file_limit TO '-1';\nCREATE TABLE public.t ();\n")?;
    let command = import("privileged", &privileged);
    app.expect(
        &format!("{command} --dry-run"),
        0,
        &["temp_file_limit would be lost", "--allow-other-settings"],
    )?;
    app.expect(&command, 8, &["OTHER_SETTINGS", "temp_file_limit"])?;
    app.expect(&format!("{command} --allow-other-settings"), 0, &["temp_file_limit would be lost"])?;
    source.ask("postgres", "DROP DATABASE app WITH (FORCE)").await.map(drop)
}

async fn invalid_bytes_are_refused(app: &Hospitals<'_>) -> Result<()> {
    let (source, file) = (app.fleet.postgres(OTHER)?, app.file("ascii.dump"));
    let create = "CREATE DATABASE ascii TEMPLATE template0 ENCODING 'SQL_ASCII' LOCALE 'C'";
    source.ask("postgres", create).await?;
    let tables = "CREATE TABLE a AS SELECT E'gr\\374n' AS body; CREATE TABLE b AS TABLE a";
    source.ask("ascii", tables).await?;
    run(source, "pg_dump", "ascii", &["--format=custom", "--file", &file])?;
    source.ask("postgres", "DROP DATABASE ascii WITH (FORCE)").await?;

    let command = import("ascii", &file);
    app.expect(&command, 2, &["row 1 of table public.a; row 1 of table public.b", "--encoding"])?;
    app.expect(&format!("{command} --encoding latin1"), 0, &[])?;
    expect(app, "ascii", "SELECT body FROM b", "grün").await
}

/// Checks that every kind of write is refused during a move. Then cancels the move and checks that the writes work
/// again.
async fn a_move_refuses_every_write(app: &Hospitals<'_>, failpoints: &Failpoints) -> Result<()> {
    let writes = [
        ("INSERT INTO author (name) VALUES ('late')", READ_ONLY),
        ("SELECT run('CREATE TABLE late AS SELECT 1')", READ_ONLY),
        ("SELECT run('ALTER SEQUENCE author_id_seq RESTART')", READ_ONLY),
        ("SELECT run('TRUNCATE author CASCADE')", READ_ONLY),
        ("SELECT run('DROP VIEW names')", READ_ONLY),
        ("SELECT _reeve.refresh_materialized_view('census')", READ_ONLY),
        ("SELECT run('EXPLAIN ANALYZE CREATE TABLE late AS SELECT 1')", ""),
        ("SELECT lo_creat(-1)", FORBIDDEN),
        ("SELECT lo_put(4242, 0, 'x')", FORBIDDEN),
        ("SELECT lowrite(lo_open(4242, 131072), 'x')", FORBIDDEN),
        ("SELECT lo_truncate(lo_open(4242, 131072), 0)", FORBIDDEN),
        ("SELECT lo_unlink(4242)", FORBIDDEN),
    ];
    // During the move, the test runs these statements without BEGIN READ WRITE. In a READ WRITE transaction they
    // would succeed and make the move fail. `a_sequence_used_during_a_move_stops_it` covers that case.
    let sequence_writes = [
        "SELECT nextval('author_id_seq')",
        "SELECT setval('author_id_seq', 9)",
        "SELECT setval('author_id_seq', (SELECT max(id) FROM author), true)",
    ];
    let mut earlier = session(app, "live").await?;
    let begin = "BEGIN; SELECT run('CREATE TABLE early AS SELECT 1')";
    sqlx::raw_sql(begin).execute(&mut earlier).await?;
    failpoints.set("load_database forward midway")?;
    let operation = start_move(app, "live", OTHER).await?;
    failpoints.reached().await?;
    let commit = sqlx::raw_sql("COMMIT").execute(&mut earlier).await;
    ensure!(commit.is_err(), "a transaction that began before the move was able to commit after the dump");

    expect(app, "live", CONTENTS, EXPECTED).await?;
    let mut frozen = session(app, "live").await?;
    for (write, code) in writes {
        let error = attempt(&mut frozen, write).await?.context(write)?;
        ensure!(error.starts_with(code), "{write}: {error}");
    }
    for write in sequence_writes {
        let error = sqlx::raw_sql(write).execute(&mut frozen).await.err().context(write)?;
        let code = error.as_database_error().and_then(|error| error.code());
        ensure!(code.as_deref() == Some(READ_ONLY), "{write}: {error}");
    }
    app.expect(&format!("op cancel {} --no-wait", operation.id), 0, &[])?;
    app.undone(operation, "CANCELLED", "").await?;
    failpoints.release()?;

    let mut thawed = session(app, "live").await?;
    for write in writes.map(|(write, _)| write).into_iter().chain(sequence_writes) {
        let error = attempt(&mut thawed, write).await?;
        ensure!(error.is_none(), "{write}: {error:?}");
    }
    Ok(thawed.close().await?)
}

async fn a_table_created_during_a_move_stops_it(app: &Hospitals<'_>, failpoints: &Failpoints) -> Result<()> {
    failpoints.set("load_database forward midway")?;
    let operation = start_move(app, "live", OTHER).await?;
    failpoints.reached().await?;
    let create = "BEGIN READ WRITE; \
        SELECT run('EXPLAIN ANALYZE CREATE TABLE public.late TABLESPACE pg_default AS SELECT 7 AS n'); COMMIT";
    sqlx::raw_sql(create).execute(&mut session(app, "live").await?).await?;
    failpoints.release()?;
    app.undone(operation, "WRITTEN_DURING_MOVE", "public.late").await?;
    expect(app, "live", "SELECT n::text FROM public.late", "7").await?;
    expect(app, "live", "SELECT run('DROP TABLE public.late')::text", "").await
}

async fn a_sequence_used_during_a_move_stops_it(app: &Hospitals<'_>, failpoints: &Failpoints) -> Result<()> {
    failpoints.set("load_database forward midway")?;
    let operation = start_move(app, "live", OTHER).await?;
    failpoints.reached().await?;
    let nextval = "SELECT nextval('author_id_seq')";
    let error = attempt(&mut session(app, "live").await?, nextval).await?;
    ensure!(error.is_none(), "{error:?}");
    failpoints.release()?;
    app.undone(operation, "WRITTEN_DURING_MOVE", "desk.author_id_seq").await?;
    // The `nextval` call during the move returned 3. The sequence must not return 3 again.
    expect(app, "live", "SELECT nextval('author_id_seq')::text", "4").await?;
    expect(app, "live", "SELECT setval('author_id_seq', 2)::text", "2").await
}

/// Runs a statement in a READ WRITE transaction, then rolls back. Returns the SQLSTATE if the statement failed.
async fn attempt(session: &mut PgConnection, write: &str) -> Result<Option<String>> {
    let sql = AssertSqlSafe(format!("BEGIN READ WRITE; {write}"));
    let result = sqlx::raw_sql(sql).execute(&mut *session).await;
    sqlx::raw_sql("ROLLBACK").execute(session).await?;
    let code = |error: sqlx::Error| Some(error.as_database_error()?.code()?.into_owned());
    result.err().map(|error| code(error).context("no SQLSTATE")).transpose()
}
