//! Tests online moves that fail, wait or resume. After each move, the tenant either still works on the source, or is
//! on the target with all its data.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1;
use reeve_local::{Fleet, until};

use crate::online::following::{BEFORE_HOLD, BEFORE_REPORT, wait_for};
use crate::online::{
    Failpoints, Hospitals, SOURCE, TARGET, TENANT, TIMEOUT, expect_group, expect_no_leftovers, operation,
    start_move, two_groups, wait_ready, with_tenant,
};

const MANUAL: &str = "hue --to eu --switch manual --transaction-wait 500ms";
const CAN_CONNECT: &str =
    "SELECT has_database_privilege(current_database() || '_a', current_database(), 'CONNECT')";

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_or_cancelled_online_move_leaves_the_tenant_on_the_source() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let fleet = failpoints.enable(two_groups()).start().await?;
    let app = with_tenant(&fleet).await?;

    let moving = start_move(&app, MANUAL).await?;
    wait_ready(&app, &moving.id).await?;
    app.sql(TENANT, "ALTER TABLE patient ADD note text").await?;
    app.admit(TENANT, 1).await?;
    app.undone(moving, "SCHEMA_CHANGED_DURING_MOVE", "table public.patient was altered").await?;
    expect_working(&app).await.context("after DDL")?;

    // Change the schema after the move has closed the source to clients. Only the final check of the switch can
    // detect such a late change.
    failpoints.set("follow_changes forward closed")?;
    let moving = start_move(&app, "hue --to eu").await?;
    failpoints.reached().await?;
    app.sql(TENANT, "ALTER TABLE patient DROP note").await?;
    failpoints.release()?;
    app.undone(moving, "SCHEMA_CHANGED_DURING_MOVE", "column").await?;
    expect_working(&app).await.context("after DDL at the last moment")?;

    failpoints.set("follow_changes forward before")?;
    let moving = start_move(&app, "hue --to eu").await?;
    failpoints.reached().await?;
    let target = fleet.primary(TARGET).await?.postgres();
    let damage = "UPDATE ward.visit SET day = day + 1 WHERE patient = 7; DROP INDEX patient_name_idx";
    target.ask(&copy_on(&fleet).await?, damage).await?;
    failpoints.release()?;
    let differences = "index public.patient_name_idx is missing; table ward.visit has rows that differ";
    app.undone(moving, "COPY_DIFFERS", differences).await?;
    expect_working(&app).await.context("after a copy that differs from the source")?;

    let moving = start_move(&app, MANUAL).await?;
    wait_ready(&app, &moving.id).await?;
    app.expect("tenant switch hue --compare-only", 0, &["compared", "tables match the source"])?;
    target.ask(&copy_on(&fleet).await?, "UPDATE ward.visit SET day = day + 1 WHERE patient = 7").await?;
    app.expect("tenant switch hue --compare-only --no-wait", 0, &[])?;
    // The switch must wait for the comparison. This request is refused if the comparison has already failed.
    let request = v1::SwitchTenantRequest {
        request_id: reeve_client::request_id(),
        tenant: TENANT.to_owned(),
        ..Default::default()
    };
    let _ = fleet.api().backups().switch_tenant(request).await;
    app.undone(moving, "COPY_DIFFERS", "table ward.visit has rows that differ").await?;
    expect_working(&app).await.context("after a repeated comparison")?;

    failpoints.set(BEFORE_REPORT)?;
    let moving = start_move(&app, "hue --to eu").await?;
    failpoints.reached().await?;
    app.expect_sql(TENANT, CAN_CONNECT, "f").await?;
    app.expect(&format!("op cancel {} --no-wait", moving.id), 0, &[])?;
    app.undone(moving, "CANCELLED", "").await?;
    failpoints.release()?;
    expect_working(&app).await.context("after a cancel")?;

    failpoints.set("follow_changes forward closed")?;
    let moving = start_move(&app, "hue --to eu --max-pause 3s").await?;
    app.undone(moving, "PAUSE_TOO_LONG", "3 attempts").await?;
    failpoints.release()?;
    expect_working(&app).await.context("after long pauses")?;

    app.expect("tenant move hue --to eu", 0, &[])?;
    let moving = start_move(&app, "hue --to vn --switch manual").await?;
    wait_ready(&app, &moving.id).await?;
    app.expect(&format!("op cancel {} --no-wait", moving.id), 0, &[])?;
    app.undone(moving, "CANCELLED", "").await?;
    let left = "SELECT string_agg(substr(datname, 15, 5), ' ') FROM pg_database WHERE datname ~ '^t_'";
    let left = fleet.postgres(SOURCE)?.ask("postgres", left).await?;
    ensure!(left == "_old_", "expected only the old database that the first move kept: {left}");
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_survives_restarts_and_closing_the_source_causes_no_isolation_finding() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let checks = "[isolation]\nevery_s = 1\nprobe_every_s = 1\n[health]\nevery_s = 1";
    let builder = two_groups().agent_settings(toml::from_str(checks)?);
    let fleet = failpoints.enable(builder).start().await?;
    let app = with_tenant(&fleet).await?;
    let (source, target) = (fleet.primary(SOURCE).await?, fleet.primary(TARGET).await?);
    let moving = start_move(&app, MANUAL).await?;
    wait_ready(&app, &moving.id).await?;

    let sender = "SELECT active_pid FROM pg_replication_slots WHERE NOT temporary";
    let first_sender = app.sql(TENANT, sender).await?;
    target.postgres().freeze();
    app.admit(TENANT, 5).await?;
    target.postgres().kill9()?;
    target.postgres().thaw();
    until("the rows after a restart of the target", TIMEOUT, async || {
        let patients = "SELECT count(*) FROM patient";
        let found = target.postgres().ask(&copy_on(&fleet).await?, patients).await?;
        Ok((found == "105").then_some(()))
    })
    .await?;
    app.expect_sql(TENANT, sender, &first_sender).await?;

    source.postgres().kill9()?;
    app.admit(TENANT, 5).await?;

    // The switch to the target must wait for a transaction that is older than `--transaction-wait`, unless `--force`
    // is given.
    let long = app.pool(TENANT).await?.begin().await?;
    tokio::time::sleep(Duration::from_millis(500)).await;
    app.expect("tenant switch hue --no-wait", 0, &[])?;
    wait_for(&app, &moving.id, "the old transaction", |progress| {
        progress.switch_attempts == 0 && progress.waiting_for.starts_with("a transaction of t_")
    })
    .await?;
    failpoints.set(BEFORE_REPORT)?;
    app.expect("tenant switch hue --force --no-wait", 0, &[])?;
    failpoints.reached().await?;
    ensure!(long.commit().await.is_err(), "the transaction outlived the switch");

    // Keep the source closed to clients for several rounds of isolation probes and health checks. These checks must
    // not report the fenced source database as a problem.
    tokio::time::sleep(Duration::from_secs(6)).await;
    app.expect_sql(TENANT, CAN_CONNECT, "f").await?;
    let report = app.admin.json("isolation report --closed", 0)?;
    let mut findings = report["findings"].as_array().context("no findings")?.iter();
    let is_of_restart = |detail: &str| detail.contains("does not answer") || detail.contains("57P0");
    ensure!(findings.all(|finding| finding["detail"].as_str().is_some_and(is_of_restart)), "{report}");
    let status = app.admin.json("tenant status hue", 0)?;
    ensure!(!status["health"].to_string().contains("42501"), "{status}");

    // After the agent is killed, the next switch attempt first reopens the source to clients.
    source.kill9()?;
    failpoints.release()?;
    failpoints.set(BEFORE_HOLD)?;
    source.start()?;
    failpoints.reached().await?;
    app.admit(TENANT, 5).await?;
    let digest = app.digest(TENANT).await?;
    failpoints.release()?;
    app.done(operation(&app, &moving.id).await?).await?;
    expect_group(&app, TENANT, TARGET)?;
    app.expect_digest(TENANT, &digest).await?;
    app.expect_sql(TENANT, "SELECT count(*) FROM patient", "115").await?;
    expect_no_leftovers(&app, TENANT).await?;

    app.expect("tenant move-back hue --confirm hue --accept-data-loss --offline", 0, &[])?;
    app.expect_digest(TENANT, &digest).await?;
    expect_working(&app).await?;
    drop(app);
    fleet.shutdown().await
}

/// The name of the database on the target into which the move copies the tenant.
async fn copy_on(fleet: &Fleet) -> Result<String> {
    let name = "SELECT datname FROM pg_database WHERE datname ~ '_new_'";
    fleet.primary(TARGET).await?.postgres().ask("postgres", name).await
}

async fn expect_working(app: &Hospitals<'_>) -> Result<()> {
    expect_group(app, TENANT, SOURCE)?;
    app.expect_sql(TENANT, CAN_CONNECT, "t").await?;
    app.admit(TENANT, 1).await?;
    let identities = "SELECT count(*) FROM pg_class WHERE relreplident = 'f'";
    app.expect_sql(TENANT, identities, "0").await?;
    // Retry, because the operation of a failed move can end before the cleanup on the target has finished.
    until("no leftovers", TIMEOUT, async || expect_no_leftovers(app, TENANT).await.map(Some)).await
}
