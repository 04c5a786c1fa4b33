//! Tests members whose PostgreSQL cannot commit, hangs, has the wrong settings or has a full disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_chaos::faults::disk::full::SmallDisk;
use reeve_chaos::invariants::acked_rows_survive;
use reeve_client::request_id;
use reeve_client::v1::manage_replication_request::{Action, Switchover};
use reeve_client::v1::{MemberReplication, PostgresSetting, UpdateGroupConfigRequest};
use reeve_local::{Agent, until};
use rustix::process::{Pid, Signal, kill_process};

use crate::failover::fixture::{GROUP, LoadedGroup, TIMEOUT, builder};
use crate::failover::health::{suspend, wait_cloned};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_is_replaced_if_it_cannot_commit_but_not_if_it_runs_out_of_connections() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    exhausted_connections_are_no_fault(&group).await.context("no free connection")?;

    let primary = group.recover().await?;
    group.fleet.cut_from_peers(primary.name())?;
    ensure!(group.wait_failover(&primary).await.context("cut off")? != primary.name());

    let primary = group.recover().await?;
    let disk = ReadOnly::mount(primary.agent.postgres().data_dir().join("pg_wal"))?;
    ensure!(group.wait_failover(&primary).await.context("read-only disk")? != primary.name());
    drop(disk);

    let primary = group.recover().await?;
    let postgres = primary.agent.postgres();
    let oid = format!("SELECT oid FROM pg_database WHERE datname = '{}'", group.database);
    let folder = postgres.data_dir().join("base").join(postgres.ask("postgres", &oid).await?);
    fs::remove_file(folder.join("pg_filenode.map"))?;
    ensure!(group.wait_failover(&primary).await.context("deleted file")? != primary.name());
    group.manage(Action::Reinit(primary.name().to_owned())).await?;
    let cloning = group.wait_member(primary.name(), "to be cloned", |member| !member.reinit_pending);
    cloning.await?;

    let primary = group.recover().await?;
    let data_dir = primary.agent.postgres().data_dir();
    until("the deletion", TIMEOUT, async || Ok(Some(fs::remove_dir_all(data_dir)?))).await?;
    ensure!(group.wait_failover(&primary).await.context("deleted directory")? != primary.name());
    group.finish().await
}

/// Uses up all of the primary's connections, including those reserved for the agent. The connections stay open long
/// enough that a real fault would have caused a failover.
async fn exhausted_connections_are_no_fault(group: &LoadedGroup) -> Result<()> {
    let primary = group.recover().await?;
    let postgres = primary.agent.postgres();
    let hold = "CREATE EXTENSION IF NOT EXISTS dblink; DO $$ BEGIN FOR round IN 1..25 LOOP \
            BEGIN LOOP PERFORM dblink_connect(random()::text, format('host=%s port=%s user=ctl_agent dbname=postgres', \
            current_setting('unix_socket_directories'), current_setting('port'))); END LOOP; \
            EXCEPTION WHEN sqlclient_unable_to_establish_sqlconnection THEN PERFORM pg_sleep(1); END; END LOOP; END $$";
    let is_full = until("a refusal", TIMEOUT, async || {
        let refusal = postgres.ask("postgres", "SELECT 1").await.err();
        Ok(refusal.filter(|error| error.to_string().contains("too many clients")))
    });
    tokio::try_join!(postgres.ask("postgres", hold), is_full)?;
    group.keeps_writing(&primary).await?;
    let log = fs::read_to_string(primary.agent.log())?;
    ensure!(!log.contains("this member is unhealthy"), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_hangs_or_follows_another_server_is_repaired() -> Result<()> {
    let mut group = LoadedGroup::start(builder()).await?;
    let standbys = group.recover().await?.standbys;
    let (hung, stuck) = (standbys[0].postgres(), standbys[1].postgres());
    let before = [hung.pid(), stuck.pid()];
    let startup = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'";
    suspend(stuck.ask("postgres", startup).await?.parse()?)?;
    suspend(hung.pid().context("no postmaster")?)?;
    until("both standbys to restart", TIMEOUT, async || {
        Ok((hung.pid() != before[0] && stuck.pid() != before[1]).then_some(()))
    })
    .await?;

    let standby = group.recover().await?.standbys.remove(0);
    let postgres = standby.postgres();
    for statement in ["ALTER SYSTEM SET primary_conninfo = ''", "SELECT pg_reload_conf()"] {
        postgres.ask("postgres", statement).await?;
    }
    until("the setting to be reset", TIMEOUT, async || {
        let settings = fs::read_to_string(postgres.data_dir().join("postgresql.auto.conf"))?;
        Ok((!settings.contains("primary_conninfo")).then_some(()))
    })
    .await?;

    // Next, promote the standby while its agent is down, and make it a standby again. Afterwards, only the timeline
    // shows that the server was promoted.
    group.recover().await?;
    // Stop the sampler. Its commits do not wait for replication, so they would succeed on the promoted standby.
    group.sampler.stop().await;
    let marker = postgres.data_dir().join("from-before-the-promotion");
    fs::write(&marker, "")?;
    standby.kill9_and_keep_down()?;
    postgres.ask("postgres", "SELECT pg_promote()").await?;
    postgres.ask("postgres", "SET synchronous_commit = local; CREATE TABLE by_hand ()").await?;
    postgres.ask("postgres", "COPY (SELECT) TO PROGRAM 'touch standby.signal'").await?;
    postgres.kill9()?;
    group.fleet.restore_host(standby.name())?;
    wait_cloned(&group, &marker).await?;
    let has_commit =
        |member: &MemberReplication| member.diverged.as_ref().is_some_and(|wal| wal.commits == Some(1));
    group.wait_member(standby.name(), "to report its diverged commit", has_commit).await?;
    group.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_survives_an_override_and_restarts_a_standby_with_low_limits() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    low_limits_are_raised(&group).await.context("max_connections")?;
    group.finish().await
}

/// Raises `max_connections`, restarts only one standby, and switches over to that standby. An `ALTER SYSTEM` override
/// must not prevent the switchover.
///
/// The other standby then has a lower limit than the new primary. PostgreSQL does not allow that, so the agent must
/// restart this standby too.
async fn low_limits_are_raised(group: &LoadedGroup) -> Result<()> {
    let standbys = group.recover().await?.standbys;
    let (successor, other) = (standbys[0].postgres(), standbys[1].postgres());
    let config = UpdateGroupConfigRequest {
        request_id: request_id(),
        group: GROUP.to_owned(),
        set: vec![PostgresSetting {
            name: "max_connections".to_owned(),
            value: "333".to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    };
    group.fleet.api().groups().update_group_config(config).await?;
    for postgres in [successor, other] {
        until("the limit to be configured", TIMEOUT, async || {
            let settings = fs::read_to_string(postgres.data_dir().join("postgresql.conf"))?;
            Ok(settings.contains("max_connections = '333'").then_some(()))
        })
        .await?;
    }
    let pid = Pid::from_raw(successor.pid().context("no postmaster")?);
    kill_process(pid.context("no process")?, Signal::INT)?;
    wait_higher_limit(&standbys[0]).await?;

    let before = group.recover().await?;
    for statement in ["ALTER SYSTEM SET synchronous_standby_names = ''", "SELECT pg_reload_conf()"] {
        successor.ask("postgres", statement).await?;
    }
    group.manage(Action::Switchover(Switchover { to: standbys[0].name().to_owned() })).await?;
    until("the old primary to stop", TIMEOUT, async || Ok((!before.is_running()).then_some(()))).await?;
    group.wait_write().await?;
    wait_higher_limit(&standbys[1]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_loses_nothing_and_a_single_server_recovers_once_there_is_space() -> Result<()> {
    let group = LoadedGroup::start(builder().members(1)).await?;
    let member = group.fleet.members(GROUP).remove(0);
    let postgres = member.postgres();
    group.fleet.lose_host(member.name())?;
    let disk = SmallDisk::at(member.dir(), 400)?;
    group.fleet.restore_host(member.name())?;
    for restarts_agent in [false, true] {
        group.wait_write().await?;
        disk.fill(0)?;
        // PostgreSQL first uses up its recycled WAL segments.
        until("PostgreSQL to run out of space", TIMEOUT, async || {
            let next_segment = "SELECT pg_logical_emit_message(false, 'test', ''), pg_switch_wal()";
            Ok(postgres.ask("postgres", next_segment).await.err())
        })
        .await?;
        if restarts_agent {
            group.fleet.lose_host(member.name())?;
            group.fleet.restore_host(member.name())?;
        }
        // Leave the disk full for a while, so that several restarts of PostgreSQL fail.
        tokio::time::sleep(Duration::from_secs(5)).await;
        disk.clear()?;
        group.wait_write().await.with_context(|| format!("agent restarted: {restarts_agent}"))?;
        let acked = group.writers.acked();
        acked_rows_survive::verify(&acked, &acked_rows_survive::observe(postgres, &group.database).await?)?;
    }
    // Stop the host and unmount the disk, so that the fleet can remove its folder at shutdown.
    group.fleet.lose_host(member.name())?;
    drop(disk);
    group.shutdown().await
}

async fn wait_higher_limit(standby: &Agent) -> Result<()> {
    until("the higher limit", TIMEOUT, async || {
        let limit = standby.postgres().ask("postgres", "SHOW max_connections").await?;
        Ok((limit == "333").then_some(()))
    })
    .await
}

/// A folder that is mounted read-only over itself. Files that are already open stay writable.
struct ReadOnly(PathBuf);

impl ReadOnly {
    fn mount(folder: PathBuf) -> Result<ReadOnly> {
        let twice: [&Path; 2] = [&folder, &folder];
        let mounted = Command::new("mount").args(["--bind", "-o", "ro"]).args(twice).status()?;
        ensure!(mounted.success(), "mounting needs root");
        Ok(ReadOnly(folder))
    }
}

impl Drop for ReadOnly {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
