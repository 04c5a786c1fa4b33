//! Checks that backups are taken from a standby, and that a restore continues on the new primary after a failover.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::Operation;
use reeve_local::{Fleet, until};
use tokio::process::{Child, Command};

use super::fixture::{Failpoints, GROUP, Hospitals, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_takes_the_backup_and_a_restore_survives_a_failover() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let fleet = failpoints.enable(Fleet::builder().nodes(1).members(3)).start().await?;
    fleet.add_backup_stores(0).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let before = app.digest("hue").await?;
    dumped_by(&app.done(app.start_backup("hue").await?).await?, "a standby")?;

    app.admit("hue", 1).await?;
    let primary = fleet.wait_replicated(GROUP).await?;
    failpoints.set("load_database forward midway")?;
    let restore = app.start_restore("hue", "latest").await?;
    failpoints.reached().await?;
    let dump = block_replay(&app, primary.name()).await?;
    fleet.lose_host(primary.name())?;
    failpoints.release()?;
    app.done(restore).await?;
    let ended = String::from_utf8(dump.wait_with_output().await?.stderr)?;
    ensure!(ended.contains("administrator command"), "the failover waited for a dump: {ended}");
    app.expect_digest("hue", &before).await?;
    app.expect_side_databases(0, 1).await?;
    fleet.restore_host(primary.name())?;
    fleet.wait_replicated(GROUP).await?;
    app.admit("hue", 1).await?;
    dumped_by(&app.done(app.start_backup("hue").await?).await?, "a standby")?;

    // `pg_dump` reports no error for a table whose file was truncated, so the agent must detect the missing pages
    // itself.
    app.sql(
        "hue",
        "CREATE TABLE cut (id int PRIMARY KEY) WITH (autovacuum_enabled = off); INSERT INTO cut VALUES (1)",
    )
    .await?;
    let file = app.sql("hue", "SELECT pg_relation_filepath('cut')").await?;
    let primary = fleet.primary(GROUP).await?;
    app.sql("hue", "VACUUM (FREEZE) cut").await?;
    app.sql("hue", "CHECKPOINT").await?;
    let lsn = app.sql("hue", "SELECT pg_current_wal_flush_lsn()").await?;
    for standby in fleet.agents().iter().filter(|agent| agent.name() != primary.name()) {
        let (standby, replayed) =
            (standby.postgres(), format!("SELECT (pg_last_wal_replay_lsn() >= '{lsn}')::int"));
        until("the replay", TIMEOUT, async || {
            Ok((standby.ask("postgres", &replayed).await? == "1").then_some(()))
        })
        .await?;
        standby.ask("postgres", "CHECKPOINT").await?;
        std::fs::write(standby.data_dir().join(&file), "")?;
    }
    dumped_by(&app.done(app.start_backup("hue").await?).await?, "the primary")?;
    std::fs::write(primary.postgres().data_dir().join(&file), "")?;
    app.expect("backup create hue", 8, &["table public.cut has lost pages"])?;
    app.sql("hue", "DROP TABLE cut").await?;

    // A standby has no rows of an unlogged table, so the primary must take this backup.
    app.sql("hue", "CREATE UNLOGGED TABLE cache AS SELECT 1").await?;
    dumped_by(&app.done(app.start_backup("hue").await?).await?, "the primary")?;
    drop(app);
    fleet.shutdown().await
}

/// Holds a lock on a standby, as a long dump does, and makes WAL replay wait for that lock.
async fn block_replay(app: &Hospitals<'_>, primary: &str) -> Result<Child> {
    let standby = app.fleet.agents().iter().find(|agent| agent.name() != primary);
    let standby = standby.context("no standby")?.postgres();
    let database = app.sql("hue", "SELECT current_database()").await?;
    let mut psql = Command::new("psql");
    psql.args(["-X", "-U", "ctl_dump", "-d", &database, "-p", &standby.port().to_string(), "-h"]);
    psql.arg(standby.socket_dir()).args(["-c", "LOCK patient IN ACCESS SHARE MODE; SELECT pg_sleep(600)"]);
    let dump = psql.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let sleeps =
        "SELECT count(*) FROM pg_stat_activity WHERE usename = 'ctl_dump' AND wait_event = 'PgSleep'";
    until("the lock", TIMEOUT, async || Ok((standby.ask("postgres", sleeps).await? == "1").then_some(())))
        .await?;
    app.sql("hue", "ALTER TABLE patient ADD ward text").await?;
    let waits =
        "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event_type = 'Lock'";
    until("a blocked replay", TIMEOUT, async || {
        Ok((standby.ask("postgres", waits).await? == "1").then_some(()))
    })
    .await?;
    Ok(dump)
}

fn dumped_by(backup: &Operation, member: &str) -> Result<()> {
    let proof = backup.steps[0].proof.concat();
    ensure!(proof.contains(&format!("dumped by {member}")), "{backup:?}");
    Ok(())
}
