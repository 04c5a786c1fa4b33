//! Tests what depends on pgBackRest's own behaviour: the labels of base backups, its environment, and `verify`.

use std::fs;

use anyhow::{Context, Result, ensure};

use crate::backups::fixture::{GROUP, Hospitals, files_below, small_fleet, switch_wal};
use crate::backups::long::wal_faults::repository;
use crate::backups::point_in_time::restore;
use crate::backups::stores::pgbackrest;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_hosts_time_zone_and_environment_do_not_affect_base_backups() -> Result<()> {
    let builder = small_fleet().agent_env("TZ", "UTC+11").agent_env("PGBACKREST_COMPRESS_TYPE", "gz");
    let fleet = builder.start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let hour = || jiff::Timestamp::now().strftime("%Y%m%d-%H").to_string();
    let began = hour();
    fleet.add_backup_stores(7).await?;
    app.open_window("hue").await?;
    let listed = pgbackrest(&app, "archive", "info").await?;
    ensure!(listed.contains(&began) || listed.contains(&hour()), "the label is not in UTC: {listed}");

    pgbackrest(&app, "archive", "backup --type=full --exclude=reeve_server.key").await?;
    app.expect(&format!("backup base create {GROUP}"), 0, &["full"])?;
    let listed = pgbackrest(&app, "archive", "info").await?;
    ensure!(listed.matches("full backup:").count() == 3, "{listed}");
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verification_reports_damaged_oldest_segments_and_checks_the_rest() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    fleet.add_backup_stores(7).await?;
    app.open_window("hue").await?;
    app.admit("hue", 1).await?;
    let later = switch_wal(&app).await?;
    app.wait_archived(&later).await?;
    app.wait_archived(&switch_wal(&app).await?).await?;
    let archive = repository(&fleet)?.join("archive");
    let mut files = files_below(&archive)?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "zst"));
    files.sort();
    let last = files.iter().position(|file| file.to_string_lossy().contains(&later)).context("no segment")?;
    for (index, file) in files[..=last].iter().enumerate() {
        let mut bytes = fs::read(file)?;
        match index % 2 {
            0 => bytes[20..84].fill(0),
            _ => bytes.clear(),
        }
        fs::write(file, bytes)?;
    }

    let verify = format!("backup base verify {GROUP}");
    app.expect(&verify, 10, &[&format!("{} damaged", last + 1), &later])?;
    let kept = files_below(&archive)?.into_iter().filter(|file| file.to_string_lossy().ends_with(".damaged"));
    ensure!(kept.count() == last + 1);
    app.eventually("alert ls", |alerts| alerts.to_string().contains("WalSegmentMissing")).await?;
    // The first base backup has lost its WAL, so a new full backup replaces it.
    app.eventually("backup base ls", |listed| listed.to_string().matches("\"full\"").count() >= 2).await?;
    let listed = app.admin.json("backup base ls", 0)?.to_string();
    ensure!(listed.contains(r#""state":"damaged""#) && !listed.contains(r#""state":"verified""#), "{listed}");
    let digest = app.digest("hue").await?;
    app.open_window("hue").await?;
    app.expect(&restore("hue", "latest"), 0, &[])?;
    app.expect_digest("hue", &digest).await?;
    drop(app);
    fleet.shutdown().await
}
