//! Tests that an orderly shutdown gets every commit into the WAL archive, or says that it could not.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use reeve_domain::group::replication::LEASE_MS;
use reeve_local::consumer::Consumer;
use reeve_local::{Fleet, until};
use rustix::process::{Pid, Signal, kill_process};

use crate::backups::fixture::{GROUP, Hospitals, TIMEOUT, small_fleet, switch_wal};
use crate::backups::long::wal_faults::Outage;
use crate::backups::whole_server::{PATIENTS, ask, open_folder};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_stops_at_once_after_a_switchover_archives_every_commit() -> Result<()> {
    let fleet = small_fleet().members(3).start().await?;
    let app = start(&fleet).await?;
    fleet.wait_replicated(GROUP).await?;
    app.admit("hue", 3).await?;
    app.expect(&format!("group switchover {GROUP}"), 0, &[])?;
    for _ in 0..8 {
        switch_wal(&app).await?;
    }
    app.admit("hue", 3).await?;
    let (database, patients) = (app.database("hue")?, app.sql("hue", PATIENTS).await?);
    try_join_all(fleet.agents().iter().map(|agent| agent.stop())).await?;
    ensure!(archived(&app, &database)? == patients);
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_that_stops_at_once_archives_every_commit_although_the_lease_expires() -> Result<()> {
    let fleet = small_fleet().members(3).start().await?;
    let app = start(&fleet).await?;
    fleet.wait_replicated(GROUP).await?;
    let checkpointer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
    let checkpointer = app.as_superuser("postgres", checkpointer).await?;
    let checkpointer = Pid::from_raw(checkpointer.parse()?).context("no checkpointer")?;
    app.admit("hue", 3).await?;
    let (database, patients) = (app.database("hue")?, app.sql("hue", PATIENTS).await?);

    // The shutdown takes longer than the lease, as it does on a large server.
    kill_process(checkpointer, Signal::STOP)?;
    for agent in fleet.agents() {
        agent.begin_stop();
    }
    let node = &fleet.nodes()[0];
    node.stop().await?;
    tokio::time::sleep(Duration::from_millis(2 * LEASE_MS)).await;
    kill_process(checkpointer, Signal::CONT).context("the primary was killed during its shutdown")?;
    let have_exited = || fleet.agents().iter().all(|agent| !agent.is_running());
    until("the agents to exit", TIMEOUT, async || Ok(have_exited().then_some(()))).await?;
    node.start()?;
    ensure!(archived(&app, &database)? == patients);
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_drains_a_stream_archives_every_commit_without_a_successor() -> Result<()> {
    let fleet = small_fleet().members(2).start().await?;
    let (app, consumer) = (start(&fleet).await?, Consumer::start().await?);
    app.expect(&format!("cdc create hue --to {} --tables patient", consumer.url()), 0, &[])?;
    app.eventually("cdc status hue", |found| found["state"] == "streaming" && found["position"] != "")
        .await?;
    let primary = fleet.wait_replicated(GROUP).await?;
    app.expect(&format!("group pause {GROUP} --for 1h --reason shutdown"), 0, &[])?;
    app.admit("hue", 3).await?;
    let (database, patients) = (app.database("hue")?, app.sql("hue", PATIENTS).await?);
    primary.begin_stop();
    until("the agent to exit", TIMEOUT, async || Ok((!primary.is_running()).then_some(()))).await?;
    ensure!(fs::read_to_string(primary.log())?.contains("finished draining the change streams"));
    ensure!(archived(&app, &database)? == patients);
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_outlasts_a_short_outage_of_the_store_and_reports_a_long_one() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let (app, agent) = (start(&fleet).await?, fleet.agent(GROUP)?);
    let pid_file = app.as_superuser("postgres", "SHOW data_directory").await? + "/postmaster.pid";
    let outage = Outage::begin(&fleet)?;
    app.admit("hue", 3).await?;
    let (database, patients) = (app.database("hue")?, app.sql("hue", PATIENTS).await?);
    agent.begin_stop();
    until("PostgreSQL to give up", TIMEOUT, async || Ok((!fs::exists(&pid_file)?).then_some(()))).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    outage.end()?;
    until("the agent to exit", TIMEOUT, async || Ok((!agent.is_running()).then_some(()))).await?;
    ensure!(archived(&app, &database)? == patients);

    // A signal in the middle of the start stops PostgreSQL too.
    agent.start()?;
    until("PostgreSQL to start", TIMEOUT, async || Ok(fs::exists(&pid_file)?.then_some(()))).await?;
    agent.begin_stop();
    until("the agent to exit", TIMEOUT, async || Ok((!agent.is_running()).then_some(()))).await?;
    ensure!(!fs::exists(&pid_file)?, "PostgreSQL still runs");

    agent.start()?;
    until("a commit", TIMEOUT, async || app.admit("hue", 1).await.map(Some)).await?;
    let _outage = Outage::begin(&fleet)?;
    app.admit("hue", 3).await?;
    drop(app);
    let warnings = fleet.shutdown_with_warnings().await?;
    ensure!(warnings.concat().contains("the last commits are not in the backup store"), "{warnings:?}");
    Ok(())
}

async fn start(fleet: &Fleet) -> Result<Hospitals<'_>> {
    fleet.add_backup_stores(7).await?;
    let app = Hospitals::new(fleet, &["hue"]).await?;
    app.open_window("hue").await?;
    Ok(app)
}

/// The patients in a server that is restored from the store alone.
fn archived(app: &Hospitals<'_>, database: &str) -> Result<String> {
    let out = open_folder()?;
    let restore_server = format!(
        "backup restore-server {} {GROUP} --root-key {} --out {}",
        app.fleet.backup_dir("vn").display(),
        app.fleet.dir().join("root.key").display(),
        out.path().join("server").display()
    );
    ask(&app.admin.json(&restore_server, 0)?, database, PATIENTS)
}
