//! Tests backup status, the restore drill before a deletion, restores of a deleted tenant, and `backup rm`.

use std::fs;

use anyhow::{Context, Result, ensure};

use crate::backups::fixture::{Hospitals, small_fleet};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unrestorable_backups_are_reported_and_a_deleted_tenant_can_be_restored() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    fleet.add_backup_stores(7).await?;
    a_backup_that_does_not_load(&app).await.context("a failed load")?;
    removes_a_backup(&app).await.context("backup rm")?;
    a_time_before_a_deletion(&app).await.context("a deletion")?;
    drop(app);
    fleet.shutdown().await
}

async fn a_backup_that_does_not_load(app: &Hospitals<'_>) -> Result<()> {
    // Add a function that only a superuser can create. A restore runs as the tenant's role, so it will fail to
    // recreate the function.
    let database = app.sql("hue", "SELECT current_database()").await?;
    let create = "CREATE FUNCTION public.raw(float8) RETURNS float8 LANGUAGE internal AS 'dsqrt'";
    app.as_superuser(&database, create).await?;
    app.back_up("hue").await?;
    app.expect("backup ls hue", 0, &["last drill never", "manual verified"])?;

    app.expect("restore hue --backup latest --confirm hue", 8, &[])?;
    app.expect("backup ls hue", 0, &["restore failed", "manual failed to load"])?;
    app.expect("tenant delete hue --confirm hue", 8, &["--no-drill"])?;
    app.eventually("alert ls", |alerts| {
        let alerts = alerts.to_string();
        alerts.contains("RestoreFailed") && alerts.contains("RestoreDrillFailed")
    })
    .await?;
    app.admit("hue", 1).await?;
    app.expect_side_databases(0, 0).await?;
    app.as_superuser(&database, "DROP FUNCTION public.raw").await.map(drop)
}

async fn removes_a_backup(app: &Hospitals<'_>) -> Result<()> {
    let backups = app.list("hue").await?.backups;
    let [kept, removed] = backups.as_slice() else {
        anyhow::bail!("{backups:?}");
    };
    let folder = app.objects(removed)?.pop().context("no manifest")?;
    app.expect("backup rm hue latest --confirm hue", 2, &["give the backup's id"])?;
    app.expect(&format!("backup rm hue {}", removed.id), 2, &["--confirm hue"])?;
    let remove = |id: &str| format!("backup rm hue {id} --confirm hue");
    app.expect(&remove(&removed.id), 0, &[])?;
    ensure!(!fs::exists(folder)? && app.objects(kept)?.len() == 2);
    app.expect(&remove(&removed.id), 3, &["BACKUP_NOT_FOUND"])?;
    app.expect(&format!("{} --dry-run", remove(&kept.id)), 0, &["only usable backup (needs --force)"])?;
    app.expect(&remove(&kept.id), 4, &["only usable backup", "--force"]).map(drop)
}

async fn a_time_before_a_deletion(app: &Hospitals<'_>) -> Result<()> {
    app.open_window("hue").await?;
    let (before, full) = (app.now().await?, app.digest("hue").await?);
    app.sql("hue", "DELETE FROM patient WHERE id > 10").await?;
    let wiped = app.digest("hue").await?;
    app.expect("tenant delete hue --confirm hue", 0, &[])?;
    app.expect_side_databases(0, 0).await?;
    app.expect("backup ls hue", 0, &["final restored in a drill", "(it was deleted)"])?;

    let ago = ["--time '3 days ago' means", "outside the window"];
    let output = app.admin.command("restore hue --as copy").args(["--time", "3 days ago"]).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(ago.iter().all(|text| errors.contains(text)), "{errors}");
    app.expect("restore hue --time latest --as copy", 0, &["the last time that can be restored"])?;
    app.expect_digest("copy", &wiped).await?;

    app.expect("tenant undelete hue", 0, &[])?;
    app.expect(&format!("restore hue --time {before} --dry-run"), 0, &["unlogged tables come back empty"])?;
    app.expect(&format!("restore hue --time {before} --confirm hue"), 0, &[])?;
    app.expect_digest("hue", &full).await?;
    app.admit("hue", 1).await
}
