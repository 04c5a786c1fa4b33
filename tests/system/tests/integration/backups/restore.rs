//! Tests restoring a tenant in place, restoring it as a new tenant, and undoing a deletion.

use anyhow::{Context, Result, ensure};
use reeve_client::v1::backup::Kind;

use super::fixture::Hospitals;

const PUBLIC_CAN_CONNECT: &str = "SELECT has_database_privilege('public', current_database(), 'CONNECT')";
const LAST_ID: &str = "SELECT max(id) FROM patient";

pub async fn needs_a_store(app: &Hospitals<'_>) -> Result<()> {
    app.expect("backup create hue", 3, &["reeve backup store add"])?;
    app.eventually("alert ls", |alerts| alerts.to_string().contains("BackupStoreMissing")).await
}

pub async fn replaces_and_undoes(app: &Hospitals<'_>) -> Result<()> {
    let (before, neighbour) = (app.digest("hue").await?, app.digest("vinh").await?);
    app.expect("backup create hue", 0, &[])?;
    let backup = app.list("hue").await?.backups.pop().context("no backup")?;
    // The 203 rows are 100 patients, 100 visits, two notes and one row of migration history. One of the notes is
    // hidden by row-level security, but must still be backed up.
    ensure!((backup.rows, backup.schema_version) == (203, 1), "{backup:?}");
    app.expect("backup ls hue", 0, &[&backup.id])?;
    app.expect("backup verify hue", 0, &[])?;
    app.expect("backup verify hue --drill", 0, &[])?;
    app.expect("tenant status hue", 0, &["drill", "passed in"])?;
    app.expect_side_databases(0, 0).await?;

    app.admit("hue", 50).await?;
    app.sql("hue", "DELETE FROM patient WHERE id > 10").await?;
    let after = app.digest("hue").await?;
    app.expect("restore hue --backup latest", 2, &["--confirm"])?;
    app.expect(&format!("restore vinh --backup {} --confirm vinh", backup.id), 3, &["BACKUP_NOT_FOUND"])?;

    let (own, other) = (app.long_transaction("hue").await?, app.long_transaction("vinh").await?);
    app.expect("restore hue --backup latest --confirm hue", 0, &[])?;
    ensure!(own.commit().await.is_err(), "a transaction in the replaced database committed");
    other.rollback().await.context("the neighbour's session")?;
    app.expect_digest("hue", &before).await?;
    app.expect_digest("vinh", &neighbour).await?;
    app.expect_side_databases(0, 1).await?;
    is_usable_and_isolated(app, "hue").await?;
    // The replaced database had issued 150 ids, and one more in the transaction that the swap ended.
    app.expect_sql("hue", LAST_ID, "152").await?;

    // The replaced database lacks this sequence, so it could issue the number 1 again.
    let database = app.sql("hue", "SELECT current_database()").await?;
    let invoice =
        format!("SET ROLE {database}_ddl; CREATE SEQUENCE public.invoice; SELECT nextval('public.invoice')");
    app.sql("hue", &invoice).await?;
    app.expect("restore undo hue --confirm hue", 8, &["REUSED_IDS", "public.invoice", "--allow-reused-ids"])?;
    app.expect_sql("hue", "SELECT last_value FROM public.invoice", "1").await?;
    app.expect("restore undo hue --confirm hue --allow-reused-ids", 0, &["public.invoice"])?;
    app.expect_digest("hue", &after).await?;
    app.admit("hue", 1).await?;
    app.expect_sql("hue", LAST_ID, "153").await?;
    app.expect("restore discard hue --confirm hue", 0, &[])?;
    app.expect("restore undo hue --confirm hue", 4, &["no replaced database"])?;
    app.expect_side_databases(0, 0).await
}

pub async fn makes_a_copy(app: &Hospitals<'_>) -> Result<()> {
    let policy = "CREATE POLICY own ON ward.visit TO \"$tenant\" USING (true)";
    let original = app.sql("hue", "SELECT current_database()").await?;
    app.sql("hue", &policy.replace("$tenant", &original)).await?;
    let before = app.digest("hue").await?;
    app.back_up("hue").await?;
    app.admit("hue", 1).await?;
    let after = app.digest("hue").await?;

    app.expect("restore hue --backup latest --as hue-copy", 0, &[])?;
    app.expect_digest("hue-copy", &before).await?;
    app.expect_digest("hue", &after).await?;
    let names_itself = "SELECT roles = ARRAY[current_database()] FROM pg_policies WHERE policyname = 'own'";
    app.expect_sql("hue-copy", names_itself, "t").await?;
    app.expect("isolation scan hue hue-copy", 0, &[])?;
    app.expect("tenant ls", 0, &["active (copy)"])?;
    for (selection, has_copy) in [("--channel app", false), ("--all", false), ("--tenant hue-copy", true)] {
        let ran = app.admin.command(&format!("query {selection} --csv")).arg("SELECT 1").output()?;
        let rows = String::from_utf8_lossy(&ran.stdout);
        ensure!(ran.status.success() && rows.contains("hue-copy") == has_copy, "{selection}: {ran:?}");
    }
    app.expect_side_databases(0, 0).await
}

pub async fn undeletes(app: &Hospitals<'_>) -> Result<()> {
    app.expect("tenant hold vinh --reason lawsuit", 0, &[])?;
    app.expect("tenant delete vinh --confirm vinh", 4, &["hold"])?;
    app.expect("tenant unhold vinh", 0, &[])?;

    // If the final backup fails, the tenant is not deleted.
    let store = app.fleet.backup_dir("vn");
    std::fs::rename(&store, store.with_extension("away"))?;
    app.expect("tenant delete vinh --confirm vinh", 8, &["BACKUP_STORE"])?;
    std::fs::rename(store.with_extension("away"), &store)?;
    app.admit("vinh", 1).await?;

    let before = app.digest("vinh").await?;
    app.expect("tenant delete vinh --confirm vinh", 0, &["undelete"])?;
    app.expect("tenant get vinh", 3, &[])?;
    let backups = app.list("vinh").await?.backups;
    ensure!(backups[0].kind() == Kind::Final, "{backups:?}");
    app.expect("tenant undelete vinh", 0, &[])?;
    app.expect_digest("vinh", &before).await?;
    is_usable_and_isolated(app, "vinh").await?;

    // The undeleted tenant has a new id, and can still restore the backup that is stored under its old id.
    app.expect("restore vinh --backup latest --confirm vinh", 0, &[])?;
    app.expect_digest("vinh", &before).await?;
    let delete = "tenant delete vinh --confirm vinh";
    for (flag, code) in [(" --dry-run", 0), ("", 4)] {
        app.expect(&format!("{delete}{flag}"), code, &["1 replaced database of vinh would be dropped"])?;
    }
    app.expect(&format!("{delete} --accept-backup-loss"), 0, &[])?;
    app.expect_side_databases(0, 0).await
}

pub async fn is_usable_and_isolated(app: &Hospitals<'_>, slug: &str) -> Result<()> {
    app.expect_sql(slug, PUBLIC_CAN_CONNECT, "f").await?;
    app.expect(&format!("isolation scan {slug}"), 0, &[])?;
    // If the restore had reset a sequence, this insert would reuse the id of a restored row and fail.
    app.admit(slug, 1).await?;
    let sealed = sqlx::query_scalar(r#"SELECT count(*) FROM "Ghi chú; ""x""" WHERE is_sealed"#);
    let sealed: i64 = sealed.fetch_one(&app.pool(slug).await?).await?;
    ensure!(sealed == 0, "row-level security is off");
    Ok(())
}
