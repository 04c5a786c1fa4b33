//! Other operations run while a transaction blocks the cleanup of `reeve maintain`.

use anyhow::{Result, ensure};

use crate::backups::fixture::{Hospitals, small_fleet};
use crate::fleet::maintain::{INVALID, blocked_run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintain_lets_other_operations_run_while_a_transaction_blocks_its_cleanup() -> Result<()> {
    let fleet = small_fleet().start().await?;
    fleet.add_backup_stores(0).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let (read, reindex) = ("SELECT count(*) FROM patient", "reindex hue --table patient");

    // The backup interrupts the reindex, and finishes while the transaction is still open.
    // When the reindex resumes, it drops the leftover copy of the index.
    let mut blocker = app.pool("hue").await?.begin().await?;
    sqlx::query(read).execute(&mut *blocker).await?;
    let status = blocked_run(&app, reindex, &mut blocker).await?;
    app.back_up("hue").await?;
    ensure!(app.sql("hue", INVALID).await?.contains("_ccold"));
    blocker.commit().await?;
    app.expect(&format!("{status} --wait"), 0, &["done rebuilt 2 of 2"])?;
    app.expect_sql("hue", INVALID, "").await?;

    // A cancelled run reports the leftover copy of the index. The drift check ignores that copy.
    let mut blocker = app.pool("hue").await?.begin().await?;
    sqlx::query(read).execute(&mut *blocker).await?;
    let status = blocked_run(&app, reindex, &mut blocker).await?;
    app.expect(&status.replace("status", "cancel"), 0, &["1 cancelled", "DROP INDEX CONCURRENTLY"])?;
    app.expect("schema drift app", 0, &[])?;

    let status = blocked_run(&app, reindex, &mut blocker).await?;
    app.expect("restore hue --backup latest --confirm hue --priority urgent", 0, &[])?;
    drop(blocker);
    app.expect(&format!("{status} --wait"), 0, &["done rebuilt 2 of 2"])?;
    app.expect_sql("hue", INVALID, "").await?;
    app.expect("tenant delete hue --confirm hue --accept-backup-loss", 0, &[])?;
    app.expect(&status, 0, &["0 of 1 done, 1 deleted"])?;
    drop(app);
    fleet.shutdown().await
}
