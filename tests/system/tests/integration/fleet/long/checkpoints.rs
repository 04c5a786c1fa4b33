//! Tests signed checkpoints in a locked bucket, with a change of leader and the expiry of old records.

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, fake_agent, tenants, until};
use reeve_support::key_services::Kms;
use serde_json::Value;

use crate::fixtures::faketime::libfaketime;
use crate::migrations::fixture::{Channel, TIMEOUT};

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
