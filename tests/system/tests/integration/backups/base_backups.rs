//! Tests how damaged base backups and WAL are handled. Also tests the commands that take and verify base backups, and
//! point-in-time restore drills.

use std::fs;

use anyhow::{Context, Result, ensure};
use reeve_local::Fleet;
use serde_json::Value;

use crate::backups::fixture::{GROUP, Hospitals, files_below, moment, small_fleet};
use crate::backups::point_in_time::restore;
use crate::backups::whole_server::open_folder;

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
