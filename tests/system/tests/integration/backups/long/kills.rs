//! Checks that backups and restores finish even if the agent, PostgreSQL or the registry's leader is killed midway.

use anyhow::{Context, Result, ensure};
use reeve_client::v1::operation::State;
use reeve_local::{Fleet, tenants, until};

use crate::backups::fixture::{Failpoints, GROUP, Hospitals, TIMEOUT};

#[derive(Clone, Copy, Debug)]
enum Victim {
    Agent,
    Postgres,
    Leader,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_and_restores_survive_kills() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let fleet = failpoints.enable(Fleet::builder()).start().await?;
    fleet.add_backup_stores(0).await?;
    let app = Hospitals::new(&fleet, &["hue", "vinh"]).await?;
    let neighbour = app.digest("vinh").await?;
    for victim in [Victim::Agent, Victim::Postgres, Victim::Leader] {
        for moments in [
            ["take_backup forward midway", "load_database forward midway"],
            ["take_backup forward after", "load_database forward after"],
            ["take_backup forward journaled", "swap_database forward after"],
        ] {
            let case = back_up_and_restore(&app, &failpoints, victim, moments);
            case.await.with_context(|| format!("{victim:?} at {moments:?}"))?;
        }
    }
    during_the_dump(&app).await.context("during the dump")?;
    cancelled(&app, &failpoints).await.context("cancelled")?;
    app.expect_digest("vinh", &neighbour).await?;
    app.expect("isolation scan hue vinh", 0, &[])?;
    drop(app);
    fleet.shutdown().await
}

async fn back_up_and_restore(
    app: &Hospitals<'_>,
    failpoints: &Failpoints,
    victim: Victim,
    moments: [&str; 2],
) -> Result<()> {
    println!("{victim:?} at {moments:?}");
    let (before, count) = (app.digest("hue").await?, app.list("hue").await?.backups.len());
    failpoints.set(moments[0])?;
    let backup = app.start_backup("hue").await?;
    failpoints.reached().await?;
    kill(app.fleet, victim, || failpoints.release()).await?;
    app.done(backup).await?;
    let backups = app.list("hue").await?.backups;
    ensure!(backups.len() == count + 1, "{backups:?}");
    let objects = app.objects(&backups[0])?;
    ensure!(objects.len() == 2, "the killed attempt left extra objects in the store: {objects:?}");

    app.admit("hue", 1).await?;
    let after = app.digest("hue").await?;
    failpoints.set(moments[1])?;
    let restore = app.start_restore("hue", "latest").await?;
    failpoints.reached().await?;
    kill(app.fleet, victim, || failpoints.release()).await?;
    app.done(restore).await?;
    app.expect_digest("hue", &before).await?;
    app.expect_side_databases(0, 1).await?;

    app.expect("restore undo hue --confirm hue", 0, &[])?;
    app.expect_digest("hue", &after).await?;
    app.expect("restore discard hue --confirm hue", 0, &[]).map(drop)
}

/// Kills PostgreSQL during a dump. A table lock blocks the dump, so the dump cannot finish before the kill.
async fn during_the_dump(app: &Hospitals<'_>) -> Result<()> {
    let before = app.digest("hue").await?;
    let mut blocker = app.pool("hue").await?.begin().await?;
    sqlx::query("LOCK TABLE patient").execute(&mut *blocker).await?;
    let backup = app.start_backup("hue").await?;
    let waits =
        "SELECT count(*) FROM pg_stat_activity WHERE usename = 'ctl_dump' AND wait_event_type = 'Lock'";
    until("a blocked dump", TIMEOUT, async || app.expect_sql("hue", waits, "1").await.map(Some)).await?;
    kill(app.fleet, Victim::Postgres, || Ok(())).await?;
    drop(blocker);
    app.done(backup).await?;
    app.admit("hue", 1).await?;
    app.done(app.start_restore("hue", "latest").await?).await?;
    app.expect_digest("hue", &before).await
}

async fn cancelled(app: &Hospitals<'_>, failpoints: &Failpoints) -> Result<()> {
    app.admit("hue", 1).await?;
    let live = app.digest("hue").await?;
    failpoints.set("load_database forward midway")?;
    let restore = app.start_restore("hue", "latest").await?;
    failpoints.reached().await?;
    // The isolation check does not report a database that is being loaded.
    app.expect("isolation scan vinh", 0, &[])?;
    app.admin.run(&format!("op cancel {}", restore.id))?;
    let ended = tenants::ended(app.fleet.api(), &restore.id, TIMEOUT).await?;
    failpoints.release()?;
    ensure!(ended.state() == State::Undone, "{ended:?}");
    app.expect_digest("hue", &live).await?;
    app.expect_side_databases(0, 1).await
}

/// Kills a process, calls `while_down`, and waits until every process of the fleet runs again.
async fn kill(fleet: &Fleet, victim: Victim, while_down: impl FnOnce() -> Result<()>) -> Result<()> {
    let (agent, leader) = (fleet.agent(GROUP)?, fleet.leader().await?);
    match victim {
        Victim::Agent => agent.kill9()?,
        Victim::Postgres => agent.postgres().kill9()?,
        Victim::Leader => leader.kill9()?,
    }
    while_down()?;
    match victim {
        Victim::Agent => agent.start()?,
        // The agent restarts PostgreSQL.
        Victim::Postgres => {}
        Victim::Leader => leader.start()?,
    }
    until("PostgreSQL", TIMEOUT, async || agent.postgres().ask("postgres", "SELECT").await.map(Some)).await?;
    fleet.wait_all_ready().await
}
