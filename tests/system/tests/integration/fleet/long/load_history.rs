//! The history of load survives a restart, a switchover and a move.

use std::path::Path;

use anyhow::{Result, ensure};
use reeve_local::{Fleet, until};

use crate::fixtures::leak_scan::files;
use crate::fleet::load_history::{BUSY, marks, peak, points, wait_for_a_lock};
use crate::migrations::fixture::{Channel, PATIENT};

/// How long the tests wait for a change in the load history. The wait must outlast two delays: the registry caches its
/// responses, and an agent saves its samples only periodically.
const SETTLE: std::time::Duration = std::time::Duration::from_secs(90);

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
