//! Checks that backups are taken from a standby if that cannot damage it, and that a restore continues on the new
//! primary after a failover.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::Operation;
use reeve_domain::Versions;
use reeve_domain::cluster::version::RELEASE_0_4;
use reeve_domain::group::updates::bugs::can_share_standby_snapshot;
use reeve_local::{Fleet, Postgres, until};
use tokio::process::{Child, Command};

use crate::backups::fixture::{Failpoints, GROUP, Hospitals, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_takes_the_backup_and_a_restore_survives_a_failover() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let fleet = failpoints.enable(Fleet::builder().nodes(1).members(3)).start().await?;
    fleet.add_backup_stores(0).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let before = app.digest("hue").await?;
    let preferred = if has_snapshot_bug(&app).await? { "the primary" } else { "a standby" };
    dumped_by(&app.done(app.start_backup("hue").await?).await?, preferred)?;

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
    dumped_by(&app.done(app.start_backup("hue").await?).await?, preferred)?;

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

/// Commits 100 rows in as many subtransactions, once the table `note` has another row.
const OPEN_TRANSACTION: &str = "DO $$ BEGIN
    FOR n IN 1..100 LOOP BEGIN INSERT INTO note VALUES (n); EXCEPTION WHEN unique_violation THEN END; END LOOP;
    WHILE NOT EXISTS (SELECT FROM note WHERE id = -1) LOOP PERFORM pg_sleep(0.05); END LOOP; END $$";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standbys_that_release_0_4_may_have_damaged_are_rebuilt_before_a_promotion() -> Result<()> {
    const PRETEND: &str = "REEVE_PRETEND_VERSION";
    let fleet = Fleet::builder().nodes(1).members(3).node_env(PRETEND, &RELEASE_0_4.to_string());
    let fleet = fleet.start().await?;
    fleet.add_backup_stores(0).await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let has_bug = has_snapshot_bug(&app).await?;
    let (_, status) = app.admin.code_and_output("status")?;
    ensure!(status.contains("on vn-1, vn-2, vn-3 has known bugs") == has_bug, "{status}");

    // At this cluster version the registry still gives the backup to a standby, which must refuse it.
    app.sql("hue", "CREATE TABLE note (id int) WITH (autovacuum_enabled = off)").await?;
    let backup = app.done(app.start_backup("hue").await?).await?;
    dumped_by(&backup, if has_bug { "the primary" } else { "a standby" })?;

    // Damage both standbys as a backup of release 0.4 did. A parallel dump shares its snapshot too.
    let database = app.sql("hue", "SELECT current_database()").await?;
    let standbys = [fleet.agent("vn-2")?.postgres(), fleet.agent("vn-3")?.postgres()];
    let rows_on = async |standby: &Postgres, condition: &str| {
        standby.ask(&database, &format!("SELECT count(*) FROM public.note WHERE {condition}")).await
    };
    let damage = async {
        let sleeps = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        until("the transaction", TIMEOUT, async || Ok((app.sql("hue", sleeps).await? == "1").then_some(())))
            .await?;
        app.sql("hue", "INSERT INTO note VALUES (0)").await?;
        for standby in standbys {
            until("the replay", TIMEOUT, async || {
                Ok((rows_on(standby, "id = 0").await? == "1").then_some(()))
            })
            .await?;
            let (folder, mut pg_dump) = (tempfile::tempdir()?, Command::new("pg_dump"));
            pg_dump.args([
                "-U",
                "ctl_dump",
                "-d",
                &database,
                "-Fd",
                "-j2",
                "-p",
                &standby.port().to_string(),
            ]);
            pg_dump.arg("-h").arg(standby.socket_dir()).arg("-f").arg(folder.path().join("dump"));
            ensure!(pg_dump.status().await?.success());
        }
        app.sql("hue", "INSERT INTO note VALUES (-1)").await
    };
    tokio::try_join!(app.sql("hue", OPEN_TRANSACTION), damage)?;
    app.sql("hue", "INSERT INTO note VALUES (-2)").await?;
    for standby in standbys {
        until("the replay", TIMEOUT, async || Ok((rows_on(standby, "id = -2").await? == "1").then_some(())))
            .await?;
        ensure!(rows_on(standby, "id > 0").await? == if has_bug { "0" } else { "100" });
    }

    app.expect("group pause vn-1 --for 1h --reason upgrade", 0, &[])?;
    let node = fleet.node(1)?;
    node.stop().await?;
    node.set_env(PRETEND, &Versions::KNOWN.max.to_string());
    node.start()?;
    let errors = async || -> Result<String> {
        Ok(fleet.replication(GROUP).await?.members.iter().map(|member| member.error.as_str()).collect())
    };
    until("the suspects", TIMEOUT, async || {
        Ok(errors().await?.contains("after `reeve group resume`").then_some(()))
    })
    .await?;
    let (code, refusal) = app.admin.code_and_output("group switchover vn-1")?;
    ensure!(code != Some(0) && refusal.contains("is not rebuilt yet"), "{refusal}");
    dumped_by(&app.done(app.start_backup("hue").await?).await?, "the primary")?;

    app.expect("group resume vn-1", 0, &[])?;
    until("the rebuilds", TIMEOUT, async || {
        let errors = errors().await?;
        ensure!(errors.is_empty(), "{errors}");
        Ok(Some(()))
    })
    .await?;
    fleet.wait_replicated(GROUP).await?;
    for standby in standbys {
        ensure!(rows_on(standby, "id > 0").await? == "100");
    }
    app.expect("group switchover vn-1", 0, &[])?;
    app.expect_sql("hue", "SELECT count(*) FROM note", "103").await?;
    drop(app);
    fleet.shutdown().await
}

async fn has_snapshot_bug(app: &Hospitals<'_>) -> Result<bool> {
    Ok(!can_share_standby_snapshot(&app.sql("hue", "SHOW server_version").await?))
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
