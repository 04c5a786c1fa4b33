//! Tests the signed checkpoints that let an auditor verify a fleet's audit logs. The tests cover an outage of the
//! backup store, a restore of the registry, a change of leader and the expiry of old records.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use reeve_local::{Fleet, until};
use serde_json::Value;

use crate::fixtures::recovery::{RecoveryFixture, reeve};
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoints_reveal_what_was_removed_or_forked() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    let recovery = RecoveryFixture::of(&fleet)?;
    let file = |name: &str| recovery.dir().join(name).display().to_string();
    let [key, own, export, snapshot] = ["audit.pub", "own", "audit.jsonl", "snapshot"].map(file);
    let store = fleet.backup_dir("vn");

    app.expect("audit status", 0, &["nothing protects", "not checked", "2192 days"])?;
    app.expect("audit checkpoint", 3, &["need a backup store"])?;
    app.expect("audit key", 1, &["no signing key yet"])?;
    app.expect(&format!("audit save-checkpoint {own}"), 4, &["no checkpoint yet"])?;
    app.expect("audit set --checkpoint-every 2d", 2, &["one second to one day"])?;
    fleet.add_backup_stores(0).await?;
    app.onboard("vn", &["hue"]).await?;
    app.sql("hue", "CREATE TABLE visit ()").await?;
    app.expect("audit checkpoint", 0, &["last checkpoint 1 at", "not locked"])?;
    fs::write(&key, app.admin.run("audit key")?.stdout)?;
    app.expect(&format!("cluster snapshot save {snapshot}"), 0, &[])?;

    let verify = format!("audit verify {} --public-key {key}", store.display());
    app.expect("audit set --retention-days 3653", 0, &["3653 days"])?;
    until("PostgreSQL's records to be signed", TIMEOUT, async || {
        app.admin.json("audit checkpoint", 0)?;
        Ok((app.admin.json(&verify, 0)?["database_records"].as_u64() > Some(0)).then_some(()))
    })
    .await?;

    // Make the store look unmounted by moving its marker file away. Then put the file back and restart the registry.
    let (marker, away) = (store.join("audit/marker"), store.join("marker"));
    fs::rename(&marker, &away)?;
    app.expect("audit checkpoint", 1, &["was not written", "mount the same folder"])?;
    app.expect("audit status", 0, &["overdue yes"])?;
    fleet.nodes()[0].kill9()?;
    fs::rename(&away, &marker)?;
    fleet.nodes()[0].start()?;
    app.eventually("audit status", |status| status["overdue"] == false).await?;

    app.expect(&format!("audit export {export}"), 0, &[])?;
    app.expect("audit checkpoint", 0, &[])?;
    app.expect(&format!("audit save-checkpoint {own}"), 0, &[])?;
    app.expect(&format!("audit save-checkpoint {own}"), 1, &["exists"])?;
    let verify_export = format!("audit verify {export} --public-key {key} --checkpoint {own}");
    app.expect(&verify_export, 1, &["cut off"])?;
    app.expect(&format!("audit export {export}"), 0, &[])?;
    app.expect(&verify_export, 0, &["is intact"])?;
    app.expect(&format!("audit verify {export} --public-key {key}"), 2, &["needs --checkpoint"])?;
    app.expect(&format!("audit verify {export} --accept 1"), 2, &["not a store"])?;
    let other_key = format!("audit verify {} --public-key {}", store.display(), "ab".repeat(32));
    app.expect(&other_key, 1, &["another key signs"])?;
    app.expect(&format!("{other_key} --checkpoint {own}"), 1, &["signed by another key"])?;
    app.expect(&format!("{verify} --public-key {own}"), 2, &["not a public key"])?;
    app.expect(&format!("audit verify file://{}", file("none")), 1, &["not a folder"])?;
    let mount_point = file("unmounted");
    fs::create_dir(&mount_point)?;
    app.expect(&format!("audit verify {mount_point}"), 1, &["no checkpoint", "the store is mounted"])?;

    let verify = format!("{verify} --checkpoint {own}");
    app.expect(&verify, 0, &["is intact"])?;
    for folder in ["audit/checkpoints", "audit/registry", "audit/members", "audit/postgres"] {
        let object = first_file(&store.join(folder))?;
        fs::rename(&object, &away)?;
        app.expect(&verify, 1, &["failed verification", "lacks"])?;
        fs::rename(&away, &object)?;
    }

    fleet.nodes()[0].kill9()?;
    recovery.lose_everything(&fleet)?;
    let arguments = [vec![PathBuf::from(&snapshot)], recovery.target(&fleet, "new").owned()].concat();
    let _restored = recovery.start_restored(&reeve(&recovery, "cluster snapshot restore", &arguments)?)?;
    app.eventually("audit status", |status| status["last"]["number"] == 1).await?;
    let fork: Value = app.admin.json("audit checkpoint", 0)?["last"]["number"].clone();
    app.expect(&verify, 1, &["shard fleet forks", "registry was restored", "--accept"])?;
    app.expect(&format!("audit export {export}"), 0, &[])?;
    app.expect(&verify_export, 1, &["shard fleet"])?;
    let accepted = format!("{verify} --accept {fork} --save-checkpoint {}", file("next"));
    app.expect(&accepted, 0, &["accepted: shard fleet forks", "is intact", "wrote"])?;
    let next = format!("audit verify {export} --public-key {key} --checkpoint {}", file("next"));
    app.expect(&next, 0, &["is intact"]).map(drop)
}

/// The oldest object below a folder.
fn first_file(folder: &Path) -> Result<PathBuf> {
    let entries = fs::read_dir(folder)?.flatten().map(|entry| entry.path());
    match entries.min().context("the folder is empty")? {
        path if path.is_dir() => first_file(&path),
        path => Ok(path),
    }
}
