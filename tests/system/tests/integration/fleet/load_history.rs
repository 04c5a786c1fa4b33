//! Tests that the CLI and the console show the load of the last 24 hours. The tests use real PostgreSQL servers.

use std::path::Path;

use anyhow::{Result, ensure};
use reeve_local::console::Console;
use reeve_local::{Fleet, until};
use serde_json::Value;

use crate::console::person::Person;
use crate::fixtures::leak_scan::files;
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

const BUSY: &str = "top --history --tenant busy";
/// How long the tests wait for a change in the load history. The wait must outlast two delays: the registry caches its
/// responses, and an agent saves its samples only periodically.
const SETTLE: std::time::Duration = std::time::Duration::from_secs(90);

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peak_survives_a_restart_a_switchover_and_a_move_and_is_deleted_with_its_tenant() -> Result<()> {
    // Keep the default of three registry nodes, so that the test also covers calls that a follower forwards to the
    // leader.
    let mut fleet = Fleet::builder().regions(["vn", "eu"]).direct().start().await?;
    fleet.add_member("vn-1", "vn").await?;
    fleet.wait_replicated("vn-1").await?;
    let app = Channel::new(&fleet, "clinic", &[("1_init.sql", PATIENT)]).await?;
    app.expect("backup policy --every off", 0, &[])?;
    fleet.add_backup_stores(0).await?;
    app.onboard("vn", &["busy"]).await?;
    let id = app.sql("busy", "SELECT current_database()::text").await?;
    wait_for_a_lock(&app).await?;

    // Only this agent has recorded the peak. Wait until it has saved its samples to disk.
    let former = fleet.agent("vn-1")?;
    let measured = std::time::SystemTime::now();
    until("the agent to save its samples", SETTLE, async || {
        let is_new = |file: &std::path::PathBuf| {
            file.metadata().and_then(|file| file.modified()).is_ok_and(|at| at > measured)
        };
        Ok(files_with(former.dir(), &id)?.iter().any(is_new).then_some(()))
    })
    .await?;
    app.expect("group switchover vn-1", 0, &[])?;
    fleet.wait_replicated("vn-1").await?;
    former.stop().await?;
    let without = app.admin.json(BUSY, 0)?;
    ensure!(without["members_not_checked"][0]["member"] == "vn-1", "{without}");
    ensure!(peak(&without, "lock_waits") == 0.0, "{without}");
    former.start()?;
    fleet.wait_replicated("vn-1").await?;

    app.expect("backup create busy", 0, &[])?;
    app.expect("restore busy --backup latest --confirm busy", 0, &[])?;
    app.expect("tenant set busy --allow-region eu", 0, &[])?;
    app.expect("tenant move busy --to eu-1 --accept-backup-loss", 0, &[])?;
    let moved = app.admin.json(BUSY, 0)?;
    let expected = [
        "group vn-1 switched over from vn-1 to vn-2",
        "busy was restored",
        "busy was moved from vn-1 to eu-1",
    ];
    ensure!(marks(&moved) == expected && peak(&moved, "lock_waits") == 1.0, "{moved}");
    ensure!(moved["members_not_checked"] == serde_json::json!([]), "{moved}");
    ensure!(points(&moved).any(|point| point["replication_lag_seconds"].is_number()), "{moved}");
    ensure!(marks(&app.admin.json("top --history --group vn-1", 0)?) == expected);
    ensure!(marks(&app.admin.json("top --history --group eu-1", 0)?) == expected[2..]);

    ensure!(!files_with(fleet.agent("vn-2")?.dir(), &id)?.is_empty());
    app.expect("tenant delete busy --confirm busy --accept-backup-loss", 0, &[])?;
    until("the samples to be removed from every agent", SETTLE, async || {
        let mut left = Vec::new();
        for agent in fleet.agents() {
            left.extend(files_with(agent.dir(), &id)?);
        }
        ensure!(left.is_empty(), "{left:?}");
        Ok(Some(()))
    })
    .await?;
    drop(app);
    fleet.shutdown().await
}

/// Makes one session of the tenant `busy` wait for a lock for at least one full sampling interval.
async fn wait_for_a_lock(app: &Channel<'_>) -> Result<()> {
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

fn points(history: &Value) -> impl Iterator<Item = &Value> {
    history["points"].as_array().into_iter().flatten()
}

fn peak(history: &Value, figure: &str) -> f64 {
    let peaks = points(history).filter_map(|point| point[figure]["peak"].as_f64());
    peaks.fold(0.0, f64::max)
}

fn marks(history: &Value) -> Vec<&str> {
    let marks = history["marks"].as_array().into_iter().flatten();
    marks.filter_map(|mark| mark["description"].as_str()).collect()
}

/// Lists the files of the agent's load history that contain this tenant's id.
fn files_with(agent: &Path, tenant: &str) -> Result<Vec<std::path::PathBuf>> {
    let mut found = Vec::new();
    for file in files(&agent.join("agent/history"))? {
        if String::from_utf8_lossy(&std::fs::read(&file)?).contains(tenant) {
            found.push(file);
        }
    }
    Ok(found)
}
