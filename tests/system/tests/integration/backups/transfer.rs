//! Exports a database as an ordinary dump, and imports dumps and live databases. An import runs with no more
//! privileges than a migration has.

use std::fs;

use anyhow::{Context, Result, ensure};

use super::fixture::{Hospitals, NAME, run};
use super::restore::is_usable_and_isolated;

/// The server on which the test makes its dumps. It has no tenants.
const SOURCE: &str = "eu-1";

/// Tests export and import. The test in `import.rs` calls this function while `hue` is the fleet's only tenant.
pub(super) async fn databases_are_exported_and_imported(app: &Hospitals<'_>) -> Result<()> {
    round_trip(app).await.context("export and import")?;
    from_another_server(app).await.context("a live database")?;
    bad_dumps_leave_nothing(app).await.context("bad dumps")?;
    let source = app.fleet.postgres(SOURCE)?;
    source.ask("postgres", "DROP DATABASE legacy WITH (FORCE)").await?;
    Ok(())
}

fn import(slug: &str, from: &str) -> String {
    format!("tenant import {slug} --region vn --channel app --domain {slug}.example --from {from}")
}

async fn round_trip(app: &Hospitals<'_>) -> Result<()> {
    app.add_scans("hue", 3).await?;
    let (digest, file) = (app.digest("hue").await?, app.file("hue.dump"));
    app.expect(&format!("tenant export hue {file}"), 0, &[])?;
    ensure!(app.digest_of_dump(&file).await? == digest);

    app.expect(&import("vinh", &file), 0, &[])?;
    app.expect_digest("vinh", &digest).await?;
    app.expect_versions("hue=1 vinh=1")?;
    app.expect("schema drift app", 0, &["0 drifted"])?;
    is_usable_and_isolated(app, "vinh").await
}

/// Imports a live database that has no migration history. Its objects belong to a superuser.
async fn from_another_server(app: &Hospitals<'_>) -> Result<()> {
    let source = app.fleet.postgres(SOURCE)?;
    source.ask("postgres", "CREATE DATABASE legacy").await?;
    let restore = ["--no-owner", "--no-privileges", &app.file("hue.dump")];
    run(source, "pg_restore", "legacy", &restore)?;
    source
        .ask(
            "legacy",
            "DROP SCHEMA _reeve CASCADE; CREATE EXTENSION pg_stat_statements; GRANT ALL ON patient TO PUBLIC",
        )
        .await?;
    let (host, port) = (source.socket_dir().display(), source.port());
    let url = format!("postgresql:///legacy?host={host}&port={port}&user=ctl_agent");

    app.expect(&import("dalat", &url), 8, &["SCHEMA_UNKNOWN", "--schema-version"])?;
    app.expect(&format!("{} --schema-version 1", import("dalat", &url)), 0, &[])?;
    app.expect_digest("dalat", &app.digest("hue").await?).await?;
    app.expect_versions("dalat=1 hue=1 vinh=1")?;
    is_usable_and_isolated(app, "dalat").await
}

async fn bad_dumps_leave_nothing(app: &Hospitals<'_>) -> Result<()> {
    let (file, neighbour) = (app.file("bad.dump"), app.sql("hue", "SELECT current_database()").await?);
    let command = format!("{} --schema-version 1", import("bad", &file));
    let whole = fs::read(app.file("hue.dump"))?;
    fs::write(&file, &whole[..whole.len() / 2])?;
    app.expect(&command, 2, &["incomplete"])?;
    fs::write(&file, "CREATE TABLE patient ();\n\\! true")?;
    app.expect(&command, 2, &["line 2", "psql commands"])?;
    fs::write(&file, "CREATE TABLE public.visit (at timestamp DEFAULT now());")?;
    app.expect(&command, 4, &["public.visit", "--allow-unknown-time-zone", "timezone=ZONE"])?;

    let source = app.fleet.postgres(SOURCE)?;
    // Builds a table whose CHECK constraint runs `statement` when the import loads the row. In the source database,
    // the constraint does nothing.
    let while_loading = |statement: &str| {
        format!(
            "CREATE FUNCTION f() RETURNS boolean LANGUAGE plpgsql AS $f$ BEGIN \
                IF current_database() <> 'source' THEN RESET ROLE; {statement}; END IF; RETURN true; END $f$; \
             CREATE TABLE t (name text CHECK (f())); INSERT INTO t VALUES ('{NAME}')"
        )
    };
    for (sql, reason) in [
        (while_loading("CREATE ROLE intruder SUPERUSER"), "RESTORE_DIFFERS"),
        (while_loading("SET ROLE ctl_agent"), "RESTORE_DIFFERS"),
        (while_loading(&format!("GRANT {neighbour} TO SESSION_USER")), "RESTORE_DIFFERS"),
        (while_loading("PERFORM pg_read_file('PG_VERSION')"), "RESTORE_DIFFERS"),
        (while_loading(&format!("RAISE '{NAME}'")), "RESTORE_DIFFERS"),
        ("CREATE EXTENSION file_fdw".to_owned(), "EXTENSION"),
        ("CREATE FUNCTION f(int) RETURNS int LANGUAGE internal AS 'int4abs'".to_owned(), "RESTORE_DIFFERS"),
    ] {
        source.ask("postgres", "CREATE DATABASE source").await?;
        source.ask("source", &sql).await?;
        run(source, "pg_dump", "source", &["--format=custom", "--file", &file])?;
        source.ask("postgres", "DROP DATABASE source WITH (FORCE)").await?;
        let output = app.expect(&command, 8, &[reason]).context(sql)?;
        ensure!(!output.contains(NAME), "the error quotes a row");
    }
    app.expect("tenant get bad", 3, &[])?;
    app.expect_side_databases(0, 0).await?;
    app.expect("isolation scan hue vinh dalat", 0, &[]).map(drop)
}
