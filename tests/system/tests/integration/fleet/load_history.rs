//! Tests that the CLI and the console show the load of the last 24 hours. The tests use real PostgreSQL servers.

use anyhow::{Result, ensure};
use reeve_local::Fleet;
use reeve_local::console::Console;
use serde_json::Value;

use crate::console::person::Person;
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

pub(super) const BUSY: &str = "top --history --tenant busy";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_and_rollouts_are_shown_for_a_tenant_and_its_group() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).direct().start().await?;
    let app = Channel::new(&fleet, "clinic", &[("1_init.sql", PATIENT)]).await?;
    app.onboard("vn", &["busy", "quiet"]).await?;
    let second = ("2_visit.sql", "CREATE TABLE visit (id int)");
    app.roll_out(&[("1_init.sql", PATIENT), second], "", 0, &[])?;
    wait_for_a_lock(&app).await?;

    let busy = app.admin.json(BUSY, 0)?;
    ensure!(peak(&busy, "lock_waits") == 1.0 && peak(&busy, "connections") >= 2.0, "{busy}");
    ensure!(peak(&busy, "query_seconds_per_second") > 0.5, "{busy}");
    ensure!(marks(&busy) == ["busy was migrated to version 2"], "{busy}");
    let quiet = app.admin.json("top --history --tenant quiet", 0)?;
    ensure!(quiet["points"][0]["size_bytes"].as_u64() > Some(1 << 20), "{quiet}");
    ensure!(peak(&quiet, "lock_waits") == 0.0, "{quiet}");
    ensure!(quiet["points"][0]["replication_lag_seconds"].is_null(), "{quiet}");
    let group = app.admin.json("top --history --group vn-1", 0)?;
    ensure!(peak(&group, "lock_waits") == 1.0 && marks(&group).len() == 1, "{group}");
    app.expect(BUSY, 0, &["···█ 1", "lag not measured", "rollout busy was migrated"])?;

    app.expect("top --history", 2, &["--tenant"])?;
    app.expect("top --history --tenant busy --group vn-1", 2, &[])?;
    app.expect("top --history --tenant missing", 3, &["missing"])?;
    app.expect("top --history --group missing", 3, &["missing"])?;

    let admin = Person { console: Console::sign_in(fleet.node(1)?, fleet.admin()).await?, app: &app };
    for path in ["/tenants/busy?tab=performance", "/groups/vn-1"] {
        let texts = ["Last 24 hours", "Waiting for a lock Peak 1 at", "migrated to version 2"];
        let html = admin.sees(path, 200, &texts).await?;
        ensure!(html.matches("class=\"chart-means\" d=\"M28").count() == 5, "{html}");
    }
    drop(admin);
    a_hidden_tenant_stays_hidden(&app)?;
    drop(app);
    fleet.shutdown().await
}

fn a_hidden_tenant_stays_hidden(app: &Channel<'_>) -> Result<()> {
    let policy = format!("{}/.hide.cedar", app.folder());
    let rule = r#"forbid (principal, action == Action::"tenant.read", resource is Tenant) when { resource.slug == "busy" };"#;
    std::fs::write(&policy, rule)?;
    app.expect(&format!("policy apply {policy} --name hide"), 0, &[])?;
    app.expect("top --history --tenant quiet", 0, &["lock waits"])?;
    app.expect(BUSY, 3, &[])?;
    let (code, output) = app.admin.code_and_output("top --history --group vn-1")?;
    ensure!(code != Some(0) && output.contains("may not see"), "{output}");
    Ok(())
}

/// Makes one session of the tenant `busy` wait for a lock for at least one full sampling interval.
pub(super) async fn wait_for_a_lock(app: &Channel<'_>) -> Result<()> {
    let pool = app.pool("busy").await?;
    let mut holder = pool.begin().await?;
    let lock = "SELECT pg_advisory_xact_lock(1)";
    sqlx::query(lock).execute(&mut *holder).await?;
    let waiter = tokio::spawn({
        let pool = pool.clone();
        async move { sqlx::query(lock).execute(&pool).await }
    });
    app.eventually("top --sort lock-waits", |top| {
        let first = &top["tenants"][0];
        first["lock_waits"] == 1 && first["query_seconds_per_second"].as_f64() > Some(0.9)
    })
    .await?;
    holder.rollback().await?;
    tokio::time::timeout(TIMEOUT, waiter).await???;
    pool.close().await;
    Ok(())
}

pub(super) fn points(history: &Value) -> impl Iterator<Item = &Value> {
    history["points"].as_array().into_iter().flatten()
}

pub(super) fn peak(history: &Value, figure: &str) -> f64 {
    let peaks = points(history).filter_map(|point| point[figure]["peak"].as_f64());
    peaks.fold(0.0, f64::max)
}

pub(super) fn marks(history: &Value) -> Vec<&str> {
    let marks = history["marks"].as_array().into_iter().flatten();
    marks.filter_map(|mark| mark["description"].as_str()).collect()
}
