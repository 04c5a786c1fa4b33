//! Tests how damaged base backups and WAL are handled. Also tests the commands that take and verify base backups, and
//! point-in-time restore drills.

use std::fs;

use anyhow::{Context, Result, ensure};
use reeve_local::Fleet;
use serde_json::Value;

use super::fixture::{GROUP, Hospitals, files_below, small_fleet};
use super::point_in_time::restore;
use super::wal_faults::{moment, switch_wal};
use super::whole_server::open_folder;

const LIST: &str = "backup base ls";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_base_backup_is_skipped_recorded_and_replaced() -> Result<()> {
    let fleet = small_fleet().start().await?;
    fleet.add_backup_stores(7).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    app.open_window("hue").await?;
    app.eventually(LIST, |listed| states(listed) == ["not_checked"]).await?;
    let (early, _) = moment(&app).await?;
    app.expect(&format!("backup base create {GROUP}"), 0, &["full"])?;
    app.expect(&format!("backup base verify {GROUP}"), 0, &["verified"])?;
    // A restore can use a base backup only if the target time is in a later second than the backup's end.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    let (time, digest) = moment(&app).await?;
    app.admit("hue", 1).await?;

    damage(&fleet, &app, 0)?;
    let out = open_folder()?;
    let restore_server = format!(
        "backup restore-server {} {GROUP} --root-key {} --out {}",
        fleet.backup_dir("vn").display(),
        fleet.dir().join("root.key").display(),
        out.path().join("server").display()
    );
    app.expect(&restore_server, 0, &["is damaged, so the older"])?;
    app.expect(&restore("hue", &time), 0, &["is damaged, so the older base backup"])?;
    app.expect_digest("hue", &digest).await?;
    app.eventually(LIST, |listed| states(listed) == ["not_checked", "damaged", "verified"]).await?;

    damage(&fleet, &app, 2)?;
    app.expect(&format!("backup verify hue --drill --time {early}"), 8, &["no base backup for that time"])?;
    app.eventually("alert ls", |alerts| alerts.to_string().contains("RestoreDrillFailed")).await?;
    app.eventually(LIST, |listed| states(listed).len() == 4).await?;
    let listed = app.expect("backup ls hue", 0, &["to now"])?;
    ensure!(!listed.contains("unconfirmed"), "{listed}");
    app.expect(&format!("restore hue --time {early} --dry-run"), 2, &["its base backups are damaged"])?;
    app.expect(&format!("backup base verify {GROUP}"), 10, &["has damaged base backups"])?;
    app.expect("backup verify hue --drill --time latest", 0, &[])?;
    app.expect(LIST, 0, &["restored hue in"])?;
    app.no_scratch_server(GROUP).await?;
    drop(app);
    fleet.shutdown().await
}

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

/// The states of the group's base backups, newest first.
fn states(listed: &Value) -> Vec<&str> {
    let all = archive(listed)["base_backups"].as_array().into_iter().flatten();
    all.filter_map(|base| base["state"].as_str()).collect()
}

fn archive(listed: &Value) -> &Value {
    let mut all = listed["archives"].as_array().into_iter().flatten();
    all.find(|archive| archive["group"] == GROUP).unwrap_or(&Value::Null)
}

/// Overwrites the bundles of one base backup with zeros. `index` counts from the newest base backup.
fn damage(fleet: &Fleet, app: &Hospitals<'_>, index: usize) -> Result<()> {
    let listed = app.admin.json(LIST, 0)?;
    let label = archive(&listed)["base_backups"][index]["label"].as_str().context("no such base backup")?;
    let folder = archive(&listed)["folder"].as_str().context("no archive")?;
    let bundles = fleet.backup_dir("vn").join(format!("instances/{folder}/backup/reeve/{label}/bundle"));
    let files = files_below(&bundles)?;
    ensure!(!files.is_empty(), "{} is empty", bundles.display());
    for file in files {
        fs::write(&file, vec![0; usize::try_from(fs::metadata(&file)?.len())?])?;
    }
    Ok(())
}
