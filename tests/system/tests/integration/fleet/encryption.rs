//! A tenant that requires encryption at rest may be stored only on servers with encrypted disks. Where the agent
//! cannot detect encryption, an operator declares it with `reeve encryption attest`. Checks that a new tenant and a
//! new standby both have to wait for that command.

use anyhow::{Result, ensure};
use reeve_local::{Fleet, until};
use serde_json::Value;

use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenants_and_standbys_wait_for_an_attestation() -> Result<()> {
    let mut fleet = Fleet::builder().nodes(1).regions(["vn"]).start().await?;
    let create = "tenant create hue --region vn --channel app --require-encryption";
    {
        let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
        let is_reported =
            |fleet: &Value| fleet["members"][0]["wal"]["detail"] != "its agent has not reported it";
        app.eventually("encryption status", is_reported).await?;
        if app.admin.json("encryption status", 0)?["members"][0]["status"] == "encrypted" {
            // The test machine's disk really is encrypted with dm-crypt, so the refusals below cannot be tested.
            return app.expect(create, 0, &[]).map(drop);
        }
        app.expect(create, 2, &["encryption at rest is required", "vn-1 is not"])?;
        app.expect("encryption attest vn-9 --evidence vol-1", 2, &["no group has a member"])?;
        app.expect("encryption attest vn-1 --evidence vol-1", 0, &["vn-1 vn-1 attested no"])?;
        app.expect(create, 0, &[])?;
        app.expect("encryption require --region vn", 0, &["regions vn", "tenants hue"])?;
        app.expect("encryption status -o wide", 0, &["attested yes", "vol-1"])?;
        app.expect("audit tail --shard fleet --limit 100 -o json", 0, &["encryption.attest", "vol-1"])?;
    }

    let standby = fleet.add_member("vn-1", "vn").await?;
    let app = Channel::unpushed(&fleet, "later").await?;
    let has_alert = |alerts: &Value| alerts.to_string().contains("EncryptionMissing");
    app.eventually("alert ls", has_alert).await?;
    until("the standby to be refused", TIMEOUT, async || {
        let log = std::fs::read_to_string(standby.log())?;
        Ok(log.lines().any(|line| line.contains("WARN")).then_some(()))
    })
    .await?;
    app.expect("encryption status", 0, &["gets no data yet"])?;
    let log = std::fs::read_to_string(standby.log())?;
    ensure!(!log.contains("cloning the primary"), "{log}");
    app.expect("tenant create vinh --region vn --channel app", 2, &["vn-2 is not"])?;

    app.expect("encryption attest vn-2 --evidence vol-2", 0, &[])?;
    fleet.wait_replicated("vn-1").await?;
    app.expect("encryption attest vn-1 --withdraw", 0, &[])?;
    app.expect("encryption waive --region vn", 0, &["regions none"])?;
    app.expect("encryption require --region vn", 4, &["vn-1 is not", "(--force)"])?;
    app.expect("encryption require --region vn --dry-run", 0, &["vn-1 is not", "(needs --force)"])?;
    app.expect("encryption waive --tenant hue", 0, &["tenants none"])?;
    app.eventually("alert ls", |alerts| !has_alert(alerts)).await
}
