//! Tests the signed checkpoints that let an auditor verify a fleet's audit logs. The tests cover an outage of the
//! backup store, a restore of the registry, a change of leader and the expiry of old records.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, fake_agent, tenants, until};
use reeve_support::key_services::Kms;
use serde_json::Value;

use crate::fixtures::faketime::libfaketime;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_locked_bucket_gets_checkpoints_from_each_leader_and_only_unheld_records_expire() -> Result<()> {
    let Some(moto) = Kms::start()? else {
        return Ok(());
    };
    moto.s3("PUT", "/locked", "x-amz-bucket-object-lock-enabled: true\r\n")?;
    let fleet = Fleet::builder().regions([""; 0]).direct().start().await?;
    let agents = fake_agent::region(&fleet, "vn", 1).await?;
    let app = Channel::unpushed(&fleet, "ehr").await?;
    let mut ids = Vec::new();
    for slug in ["hue", "vinh"] {
        let order = tenants::order(slug, &format!("{slug}.example"), "vn", "ehr");
        tenants::ended(fleet.api(), &tenants::create(fleet.api(), order).await?.id, TIMEOUT).await?;
        let tenant = app.admin.json(&format!("tenant get {slug}"), 0)?;
        ids.push(tenant["id"].as_str().context("no id")?.to_owned());
    }
    drop(agents);
    let bucket = format!(
        "s3://locked/reeve --endpoint {} --access-key-file {} --secret-key-file {}",
        moto.address(),
        moto.access_key_file.display(),
        moto.secret_key_file.display()
    );
    app.expect(&format!("backup store add {bucket} --region vn --no-check"), 0, &[])?;
    app.expect("audit set --checkpoint-every 1s --retention-days 1", 0, &[])?;
    app.eventually("audit status", |status| status["object_lock"] == "locked").await?;
    let own = format!("{}/own", app.folder());
    app.expect(&format!("audit save-checkpoint {own}"), 0, &[])?;

    let leader = fleet.leader().await?;
    leader.kill9()?;
    app.expect("tenant hold hue --reason case", 0, &[])?;
    app.expect("audit checkpoint", 0, &[])?;
    leader.start()?;
    let verify = format!("audit verify {bucket} --checkpoint {own}");
    app.expect(&verify, 0, &["is intact"])?;

    // Writing a checkpoint adds an audit record. That record must not trigger another checkpoint, or an idle fleet
    // would write checkpoints forever. The log may still have two checkpoint records in a row: a change that is made
    // during one checkpoint needs a second checkpoint. Three in a row would indicate the endless loop.
    tokio::time::sleep(std::time::Duration::from_secs(4)).await;
    let tail = app.admin.json("audit tail --limit 1000", 0)?;
    let records = tail["records"].as_array().context("no records")?;
    let is_checkpoint = |record: &Value| record["action"] == "audit.checkpoint";
    ensure!(records.iter().any(is_checkpoint), "{tail}");
    ensure!(!records.windows(3).any(|three| three.iter().all(is_checkpoint)), "{tail}");

    // Move the clock a day ahead. The next checkpoint then also removes the expired records.
    let later = [
        ("LD_PRELOAD", libfaketime()?.display().to_string()),
        ("FAKETIME", "+25h".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ];
    for node in fleet.nodes() {
        node.kill9()?;
        later.iter().for_each(|(key, value)| node.set_env(key, value));
    }
    fleet.nodes().iter().try_for_each(|node| node.start())?;
    until("a checkpoint", TIMEOUT, async || {
        let output = app.admin.command("audit checkpoint").envs(later.clone()).output()?;
        Ok(output.status.success().then_some(()))
    })
    .await?;
    let listing = until("the expiry", TIMEOUT, async || {
        let listing = moto.s3("GET", "/locked?list-type=2&prefix=reeve/audit/registry/", "")?;
        Ok((!listing.contains(&ids[1])).then_some(listing))
    })
    .await?;
    ensure!(listing.contains(&format!("000000000001/{}", ids[0])), "{listing}");
    app.expect(&verify, 1, &["before they were 2192 days old"])?;
    app.expect(&format!("{verify} --retention-days 0"), 0, &["have expired", "is intact"]).map(drop)
}

/// The oldest object below a folder.
fn first_file(folder: &Path) -> Result<PathBuf> {
    let entries = fs::read_dir(folder)?.flatten().map(|entry| entry.path());
    match entries.min().context("the folder is empty")? {
        path if path.is_dir() => first_file(&path),
        path => Ok(path),
    }
}
