//! Tests that a failed member rejoins its group. The member may have WAL that the new primary never received, an
//! incomplete WAL segment, or a full disk.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_chaos::faults::disk::full::SmallDisk;
use reeve_client::v1::manage_replication_request::{Action, Switchover};
use reeve_local::{ProxyMode, until};

use crate::failover::fixture::{LoadedGroup, Primary, TIMEOUT, builder};

const DIVERGED: &str = "a row that no standby received";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_diverged_primary_rejoins_and_its_wal_is_kept_and_reported() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    let old = group.recover().await?;
    diverge(&group, &old).await?;
    group.wait_failover(&old).await?;
    group.recover().await?;

    let count = format!("SELECT count(*) FROM note WHERE text = '{DIVERGED}'");
    ensure!(old.agent.postgres().ask(&group.database, &count).await? == "0");
    let member =
        group.wait_member(old.name(), "to report its WAL", |member| member.diverged.is_some()).await?;
    let kept = member.diverged.unwrap();
    ensure!(kept.bytes > 0 && contains(Path::new(&kept.path), DIVERGED)?, "the row is not in {kept:?}");
    ensure!(kept.commits.is_some_and(|commits| commits > 0), "{kept:?}");
    std::fs::remove_dir_all(&kept.path)?;
    let forgotten =
        group.wait_member(old.name(), "to stop reporting WAL", |member| member.diverged.is_none());
    forgotten.await?;
    group.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_rejoins_even_if_either_server_is_killed_during_pg_rewind() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    let (old, _) = stall_rewind(&group, "first").await?;
    group.fleet.lose_host(old.name())?;
    has_table_after_recovery(&group, &old, "first").await?;

    let (old, source) = stall_rewind(&group, "second").await?;
    group.fleet.postgres(&source)?.kill9()?;
    has_table_after_recovery(&group, &old, "second").await?;
    group.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_rejoins_after_a_crash_in_the_first_segment_of_a_new_timeline() -> Result<()> {
    const SEGMENT_BYTES: u64 = 16 << 20;
    let group = LoadedGroup::start(builder()).await?;
    let old = group.recover().await?;
    group.fleet.lose_host(old.name())?;
    group.wait_failover(&old).await?;
    let standbys = group.recover().await?.standbys;
    let standby = standbys.iter().find(|one| one.name() != old.name());
    let standby = standby.context("no other standby")?;
    group.fleet.lose_host(standby.name())?;

    // A new timeline's first segment starts with WAL from the old timeline. Keep the first half of that old WAL and
    // zero the rest of the segment, as if the standby had crashed while receiving the segment.
    let wal = standby.postgres().data_dir().join("pg_wal");
    let history = std::fs::read_to_string(wal.join("00000002.history"))?;
    let begins = history.split(['/', '\t']).nth(2).context("no position")?;
    let begins = u64::from_str_radix(begins, 16)?;
    let name = format!("00000002{:016X}", begins / SEGMENT_BYTES);
    let segment = std::fs::File::options().write(true).open(wal.join(&name))?;
    segment.set_len(begins % SEGMENT_BYTES / 2)?;
    segment.set_len(SEGMENT_BYTES)?;

    group.recover().await?;
    ensure!(std::fs::read_to_string(standby.log())?.contains("removed the incomplete first segment"));
    group.finish().await
}

/// Causes a failover, and stalls `pg_rewind` on the old primary once the rewind has begun to change files. Returns the
/// old primary and the name of the rewind's source server.
async fn stall_rewind(group: &LoadedGroup, table: &str) -> Result<(Primary, String)> {
    let old = group.recover().await?;
    diverge(group, &old).await?;
    let source = group.wait_failover(&old).await?;
    let postgres = group.fleet.postgres(&source)?;
    let create = format!("CREATE TABLE {table} AS SELECT generate_series(1, 100000) AS n");
    postgres.ask(&group.database, &create).await?;
    let file = postgres.ask(&group.database, &format!("SELECT pg_relation_filepath('{table}')")).await?;

    group.fleet.restore_host(old.name())?;
    let link = group.fleet.hops().get(&format!("pg {}->pg {source}", old.name()))?;
    link.set(ProxyMode::Delay(Duration::from_millis(200)));
    let data_dir = old.agent.postgres().data_dir();
    until("pg_rewind to create a file", TIMEOUT, async || Ok(data_dir.join(&file).exists().then_some(())))
        .await?;
    link.set(ProxyMode::Freeze);
    ensure!(
        !data_dir.join("backup_label").exists(),
        "pg_rewind has already finished, or the member was cloned instead"
    );
    Ok((old, source))
}

async fn has_table_after_recovery(group: &LoadedGroup, old: &Primary, table: &str) -> Result<()> {
    group.recover().await?;
    let rows = old.agent.postgres().ask(&group.database, &format!("SELECT count(*) FROM {table}")).await?;
    ensure!(rows == "100000", "{} has {rows} rows", old.name());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_without_space_for_wal_is_replaced_and_rejoins_once_it_has_space() -> Result<()> {
    let group = LoadedGroup::start(builder()).await?;
    let member = group.recover().await?.standbys.remove(0);
    group.fleet.lose_host(member.name())?;
    let disk = SmallDisk::at(member.dir(), 600)?;
    let (old, to) = (group.recover().await?, member.name().to_owned());
    group.manage(Action::Switchover(Switchover { to })).await?;
    ensure!(group.wait_failover(&old).await? == member.name());
    let primary = group.recover().await?;

    disk.fill(0)?;
    // PostgreSQL first uses up its recycled WAL segments.
    until("PostgreSQL to run out of space", TIMEOUT, async || {
        let next_segment = "SELECT pg_logical_emit_message(false, 'test', ''), pg_switch_wal()";
        let switched = member.postgres().ask("postgres", next_segment).await;
        Ok((switched.is_err() || !primary.is_running()).then_some(()))
    })
    .await?;
    ensure!(group.wait_failover(&primary).await? != member.name());
    disk.clear()?;
    group.recover().await?;
    // Stop the host and unmount the disk, so that the fleet can remove its folder at shutdown.
    group.fleet.lose_host(member.name())?;
    drop(disk);
    group.shutdown().await
}

/// Commits a row that reaches no standby, and then simulates the loss of the primary's host.
async fn diverge(group: &LoadedGroup, primary: &Primary) -> Result<()> {
    group.fleet.cut_from_peers(primary.name())?;
    let insert = format!(
        "INSERT INTO note (hospital, text) VALUES (set_config('synchronous_commit', 'local', true), '{DIVERGED}')"
    );
    primary.agent.postgres().ask(&group.database, &insert).await?;
    group.fleet.lose_host(primary.name())
}

fn contains(dir: &Path, text: &str) -> Result<bool> {
    let found = std::process::Command::new("grep").args(["-rqF", text]).arg(dir).status()?;
    Ok(found.success())
}
