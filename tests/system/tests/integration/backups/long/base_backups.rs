//! Damaged WAL fails a drill, raises an alert and causes a base backup.

use std::fs;

use anyhow::{Context, Result};

use crate::backups::fixture::{GROUP, Hospitals, files_below, small_fleet, switch_wal};
use crate::backups::point_in_time::restore;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_wal_fails_a_drill_raises_an_alert_and_causes_a_base_backup() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    fleet.add_backup_stores(7).await?;
    // The primary has not reported the new archive yet, so the command must wait.
    app.expect(&format!("backup base create {GROUP}"), 0, &["full"])?;
    app.admit("hue", 200).await?;
    let segment = switch_wal(&app).await?;
    app.wait_archived(&segment).await?;
    let files = files_below(&fleet.backup_dir("vn").join("instances"))?;
    let stored = files.iter().find(|file| file.to_string_lossy().contains(&format!("{segment}-")));
    let stored = stored.context("the segment is not in the store")?;
    let (intact, digest) = (fs::read(stored)?, app.digest("hue").await?);
    fs::write(stored, vec![0; intact.len()])?;

    app.expect("backup verify hue --drill --time latest", 8, &[&format!("{segment} is damaged")])?;
    let detail = format!("segment {segment} is damaged in store");
    app.eventually("alert ls", |alerts| alerts.to_string().contains(&detail)).await?;
    app.open_window("hue").await?;
    app.expect(&restore("hue", "latest"), 0, &[])?;
    app.expect_digest("hue", &digest).await?;

    let verify = format!("backup base verify {GROUP}");
    app.expect(&verify, 10, &["has a gap", &segment])?;
    fs::write(stored, intact)?;
    app.expect(&verify, 0, &[])?;
    drop(app);
    fleet.shutdown().await
}
