//! `reeve tenant import` without `--follow`, from a source that takes writes.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, ensure};
use sqlx::{Connection, PgConnection};

use super::old_server::{DATABASE, OldServer, Running};
use crate::migrations::fixture::Channel;

/// Wraps `psql`. It runs `$WRITE` in the database `$TARGET` just before scan number `$SCAN` of the source.
const PSQL: &str = r#"#!/bin/sh
PATH=${PATH#*:}
[ "$1" != --version ] || exec psql "$@"
script=$(cat)
case $script in *gexec*)
    echo >>"$0.scans"
    [ "$(wc -l <"$0.scans")" -ne "$SCAN" ] || psql -Xq "$TARGET" -c "$WRITE" >/dev/null;;
esac
printf '%s\n' "$script" | psql "$@"
"#;
const INSERT: &str = "INSERT INTO event VALUES (2, 'late')";

fn words(slug: &str, old: &OldServer) -> String {
    format!("tenant import {slug} --region vn --channel app --schema-version 1 --from {}", old.url())
}

pub(super) fn a_repeated_import_notices_later_writes(app: &Channel<'_>, old: &OldServer) -> Result<()> {
    let server = old.url().replace(&format!("/{DATABASE}"), "");
    let import = format!(
        "tenant import --from {server} --databases {DATABASE} --region vn --channel app --schema-version 1"
    );
    let first = app.expect(&format!("{import} --migrate"), 0, &["Acme-1 acme-1 imported"])?;
    ensure!(!first.contains("--go-back") && !first.contains("PAUSED"), "{first}");
    old.sql(DATABASE, "VACUUM FREEZE")?;
    let unchanged = app.expect(&import, 0, &["imported earlier"])?;
    ensure!(!unchanged.contains("not checked"), "{unchanged}");

    old.sql(DATABASE, "UPDATE event SET note = 'b'")?;
    app.expect(&import, 1, &["lacks the writes in public.event fix:", "reeve tenant delete acme-1"])?;
    // A tenant that release 0.4 imported has no such label.
    app.expect("tenant set acme-1 --unlabel source-rows", 0, &[])?;
    app.expect(&import, 0, &["imported earlier; not checked: later writes"]).map(drop)
}

/// The importing role is no superuser.
pub(super) async fn an_import_notices_writes_to_its_source(app: &Channel<'_>, old: &OldServer) -> Result<()> {
    let import = async |slug: &str, scan: &str, database: &str, write: &str, code: i32, text: &str| {
        let folder = tempfile::tempdir()?;
        fs::write(folder.path().join("psql"), PSQL)?;
        fs::set_permissions(folder.path().join("psql"), fs::Permissions::from_mode(0o755))?;
        let mut command = app.admin.command(&words(slug, old));
        command.env("PATH", format!("{}:{}", folder.path().display(), std::env::var("PATH")?));
        command.env("SCAN", scan).env("WRITE", write).env("TARGET", old.url().replace(DATABASE, database));
        Running::start(&mut command)?.expect(code, &[text]).await
    };
    for (write, table) in [
        ("UPDATE invoice SET amount = amount WHERE id = 1", "in public.invoice"),
        ("INSERT INTO cache VALUES ('k')", "in public.cache"),
        ("DELETE FROM cache", "in public.cache"),
    ] {
        import("early", "2", DATABASE, write, 4, table).await?;
    }
    app.expect("tenant get early", 3, &[])?;

    // After the upload, the import is undone or its tenant is suspended, depending on how far the operation is.
    import("midway", "3", DATABASE, INSERT, 4, "in public.event").await?;
    let (code, shown) = app.admin.code_and_output("tenant get midway")?;
    ensure!(code == Some(3) || shown.contains("suspended"), "{shown}");
    import("late", "4", DATABASE, INSERT, 4, "reeve tenant resume late").await?;
    ensure!(app.admin.json("tenant get late", 0)?["state"] == "suspended");
    app.expect("tenant resume late", 0, &[])?;

    import("idle", "2", "postgres", "CREATE TEMPORARY TABLE other AS SELECT 1", 0, "took no write").await?;
    app.expect_sql("idle", "SELECT count(*) FROM event", "3").await?;

    let mut writer = PgConnection::connect(&old.url()).await?;
    sqlx::raw_sql("BEGIN; INSERT INTO event VALUES (3, 'open')").execute(&mut writer).await?;
    let command = words("open", old);
    app.expect(&format!("{command} --dry-run"), 0, &["in public.event (needs --accept-data-loss)"])?;
    app.expect(&command, 4, &["in public.event", "--follow"])?;
    app.expect(&format!("{command} --accept-data-loss"), 0, &[])?;
    sqlx::raw_sql("ROLLBACK").execute(&mut writer).await?;
    Ok(writer.close().await?)
}
