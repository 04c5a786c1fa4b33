//! Tests `reeve rollout` on a channel that starts with four tenants in two regions.

use anyhow::{Result, ensure};
use reeve_local::Fleet;

use super::fixture::{Channel, PATIENT};

const PHONE: &str = "ALTER TABLE patient ADD phone text;";

pub async fn pause_resume_and_roll_back(fleet: &Fleet) -> Result<()> {
    let app = Channel::new(fleet, "shop", &[("1_init.sql", PATIENT)]).await?;
    app.onboard("vn", &["a-vn", "b-vn"]).await?;
    app.onboard("eu", &["c-eu", "d-eu"]).await?;
    app.expect("rollout status shop", 3, &["reeve rollout ls"])?;
    failed_canary(&app).await?;
    rollback(&app).await?;
    new_and_restored_tenants_during_a_pause(&app).await?;
    failure_budget(&app).await
}

async fn failed_canary(app: &Channel<'_>) -> Result<()> {
    app.push(&[("2_phone.sql", "ALTER TABLE patinet ADD phone text;")])?;
    let start = "rollout start shop --canary b-vn --waves region";
    app.expect(&format!("{start} --dry-run"), 0, &["canary 1", "region=eu 2", "region=vn 1"])?;
    app.expect("rollout start shop --waves tier=gold", 2, &["no tenant has the label tier=gold"])?;
    let failed = ["the canary failed", "b-vn 1_init failed", "2_phone.sql:1", "\"patinet\" does not exist"];
    let paused = app.expect(&format!("{start} --wait"), 9, &failed)?;
    ensure!(paused.contains("reeve tenant errors b-vn"), "{paused}");
    app.expect_versions("a-vn=1 b-vn=1 c-eu=1 d-eu=1")?;
    app.expect("rollout start shop", 4, &["one rollout at a time"])?;
    app.eventually("alert ls", |alerts| alerts.to_string().contains("RolloutStuck")).await?;

    app.push(&[("2_phone.sql", PHONE)])?;
    app.expect("rollout resume shop", 0, &["4 of 4 done"])?;
    app.expect_sql("d-eu", "SELECT count(phone) FROM patient", "0").await?;
    app.expect("rollout ls", 0, &["shop 1_init to 2_phone done"]).map(drop)
}

async fn rollback(app: &Channel<'_>) -> Result<()> {
    app.expect("rollout rollback shop", 4, &["has no down script", "reeve restore"])?;
    app.push(&[("2_phone.down.sql", "ALTER TABLE patient DROP phone;")])?;
    app.expect("rollout rollback shop --wait", 4, &["undo 2_phone in 4 tenants", "--accept-data-loss"])?;
    app.expect("rollout rollback shop --yes --wait", 0, &["rolled back"])?;
    app.expect_sql("a-vn", "SELECT count(*) FROM pg_attribute WHERE attname = 'phone'", "0").await?;
    app.onboard("vn", &["e-vn"]).await?;
    app.expect_versions("a-vn=1 b-vn=1 c-eu=1 d-eu=1 e-vn=1")
}

async fn new_and_restored_tenants_during_a_pause(app: &Channel<'_>) -> Result<()> {
    app.expect("backup policy --every off", 0, &[])?;
    app.fleet.add_backup_stores(0).await?;
    app.expect("backup create a-vn", 0, &[])?;
    let long = app.long_transaction("a-vn").await?;
    app.expect("rollout start shop --canary a-vn --no-wait", 0, &["running"])?;
    let waits = |rollout: &serde_json::Value| {
        rollout["tenants"][0]["detail"].to_string().contains("waiting for a lock")
    };
    app.eventually("rollout status shop", waits).await?;
    app.expect("rollout pause shop --reason lunch", 0, &["paused by", ": lunch"])?;
    long.rollback().await?;
    app.expect("rollout status shop --wait", 9, &["1 of 5 done"])?;
    app.onboard("eu", &["f-eu"]).await?;
    // Version 2 was rolled back earlier in this test, so new tenants are created at version 1. The new tenant `f-eu`
    // stays at that version until the paused rollout resumes.
    app.expect_versions("a-vn=2 b-vn=1 c-eu=1 d-eu=1 e-vn=1 f-eu=1")?;
    let (restore, migrate) = ("restore a-vn --backup latest --confirm a-vn", "`reeve tenant migrate a-vn`");
    app.expect(&format!("{restore} --dry-run"), 0, &["version 1_init instead of 2_phone", "--keep-version"])?;
    app.expect(restore, 4, &["--keep-version", migrate])?;
    let as_owner = "DO $$ BEGIN EXECUTE format('SET ROLE %I', current_database() || '_ddl'); END $$";
    app.sql("a-vn", &format!("{as_owner}; CREATE SEQUENCE public.invoice; SELECT nextval('public.invoice')"))
        .await?;
    app.expect(&format!("{restore} --keep-version"), 0, &[migrate, "public.invoice"])?;
    app.expect("rollout status shop", 0, &["0 of 6 done"])?;
    app.expect("rollout resume shop --wait", 0, &["6 of 6 done"]).map(drop)
}

async fn failure_budget(app: &Channel<'_>) -> Result<()> {
    app.push(&[("3_unique.sql", "ALTER TABLE patient ADD UNIQUE (name);")])?;
    for slug in ["c-eu", "d-eu"] {
        app.sql(slug, "INSERT INTO patient (name) VALUES ('twin'), ('twin')").await?;
    }
    let start = "rollout start shop --canary a-vn --waves region=eu --max-failures 1 --soak 0s --wait";
    let paused = app.admin.json(start, 9)?;
    ensure!(paused["failed"] == 2 && paused["tenants"][1]["code"] == "23505", "{paused}");
    ensure!(paused["waves"][2]["waiting"] == 2, "{paused}");
    app.expect("rollout resume shop --skip-failed --wait", 9, &["has ended, and 2 of its tenants failed"])?;
    app.expect_versions("a-vn=3 b-vn=3 c-eu=2 d-eu=2 e-vn=3 f-eu=3")?;

    app.expect("rollout start shop --wait", 9, &["the canary failed"])?;
    app.expect("rollout abort shop", 0, &["aborted by"])?;
    app.expect("rollout resume shop", 4, &["reeve rollout start shop"]).map(drop)
}
