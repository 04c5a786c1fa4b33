//! Checks that backups, restore drills and the expiry of old backups run automatically.

use anyhow::{Context, Result, ensure};
use reeve_local::until;

use crate::backups::fixture::{Hospitals, TIMEOUT, small_fleet};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_drills_and_expiry_follow_the_policy() -> Result<()> {
    let fleet = small_fleet().start().await?;
    fleet.add_backup_stores(0).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let first = app.back_up("hue").await?;
    app.expect("backup policy hue --every 1d", 0, &[])?;
    app.done(app.start_restore("hue", "latest").await?).await?;
    until("a backup of the restored database", TIMEOUT, async || {
        Ok((app.list("hue").await?.backups.len() == 2).then_some(()))
    })
    .await?;

    app.expect("tenant hold hue --reason lawsuit", 0, &[])?;
    app.expect("backup policy hue --every 2s --drill-every 2s --daily 0 --weekly 0 --monthly 0", 0, &[])?;
    until("scheduled backups and a drill", TIMEOUT, async || {
        let list = app.list("hue").await?;
        let drill = list.summary.and_then(|summary| summary.last_drill).context("no drill")?;
        ensure!(drill.error.is_empty() && drill.took.is_some(), "{drill:?}");
        Ok((list.backups.len() >= 4).then_some(()))
    })
    .await?;
    ensure!(app.objects(&first)?.len() == 2, "a backup expired although the tenant is on legal hold");

    app.expect("backup policy hue --every off --drill-every off", 0, &[])?;
    app.expect("tenant unhold hue", 4, &["backups of 1 tenant would be deleted: hue"])?;
    app.expect("tenant unhold hue --accept-backup-loss", 0, &[])?;
    let last = until("expiry of all but the latest backup", TIMEOUT, async || {
        let backups = app.list("hue").await?.backups;
        Ok(<[_; 1]>::try_from(backups).ok())
    })
    .await?;
    ensure!(app.objects(&first).is_err(), "an expired backup is still in the store");
    ensure!(last[0].kept_as == "latest", "{last:?}");

    // A bug or a bad disk can leave a row that violates a constraint. The backup still succeeds, and only a restore
    // drill detects the violation.
    let corrupt = "SET session_replication_role = replica; INSERT INTO ward.visit VALUES (-1, current_date)";
    app.sql("hue", corrupt).await?;
    app.back_up("hue").await?;
    app.expect("backup verify hue --drill", 8, &["RESTORE_DIFFERS", "ward.visit"])?;
    app.eventually("alert ls", |alerts| alerts.to_string().contains("RestoreDrillFailed")).await?;
    app.expect_side_databases(0, 1).await?;
    drop(app);
    fleet.shutdown().await
}
