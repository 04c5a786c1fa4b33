//! Tests faults in which a member's PostgreSQL is running but does not work correctly.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::MemberReplication;
use reeve_local::{Agent, until};
use rustix::process::{Pid, Signal, kill_process};

use crate::failover::fixture::{LoadedGroup, TIMEOUT, builder};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_primary_is_replaced_and_standbys_that_do_not_replay_are_fenced() -> Result<()> {
    let mut group = LoadedGroup::start(builder()).await?;
    overrides_are_reset(&group).await.context("ALTER SYSTEM")?;
    held_replay_blocks_no_failover(&group).await.context("replay held up")?;
    hung_postmaster_is_replaced(&group).await.context("postmaster hung")?;
    // Stop the sampler, because the next check promotes a standby by hand. The sampler's commits do not wait for
    // replication, so they could succeed on that server.
    group.sampler.stop().await;
    promoted_standby_is_cloned(&group).await.context("promoted by hand")?;
    group.finish().await
}

async fn promoted_standby_is_cloned(group: &LoadedGroup) -> Result<()> {
    let standby = group.recover().await?.standbys.remove(0);
    // Record the standby's report before the promotion. This member may have been the primary earlier in the test, so
    // it may already report diverged WAL.
    let before = group.wait_member(standby.name(), "to serve reads", |member| member.readable);
    let before = before.await?;
    let marker = standby.postgres().data_dir().join("from-before-the-promotion");
    fs::write(&marker, "")?;
    standby.postgres().ask("postgres", "SELECT pg_promote(false)").await?;
    wait_cloned(group, &marker).await?;
    ensure!(fs::read_to_string(standby.log())?.contains("promoted or started by hand"));
    let healed = group.wait_member(standby.name(), "to serve reads", |member| member.readable);
    let healed = healed.await?;
    ensure!(
        healed.diverged == before.diverged,
        "the standby reported diverged WAL that contains no commit: {healed:?}"
    );
    Ok(())
}

async fn held_replay_blocks_no_failover(group: &LoadedGroup) -> Result<()> {
    let primary = group.recover().await?;
    let (paused, delayed) = (&primary.standbys[0], &primary.standbys[1]);
    paused.postgres().ask("postgres", "SELECT pg_wal_replay_pause()").await?;
    wait_fenced(group, paused, "replay is paused").await?;
    let is_behind = |member: &MemberReplication| {
        member.replay_lag_bytes > Some(0) && member.replay_lag.is_some_and(|lag| lag.seconds >= 1)
    };
    let left =
        group.wait_member(paused.name(), "to lag outside the quorum", |m| is_behind(m) && !m.in_quorum);
    left.await?;

    for statement in ["ALTER SYSTEM SET recovery_min_apply_delay = '1h'", "SELECT pg_reload_conf()"] {
        delayed.postgres().ask("postgres", statement).await?;
    }
    wait_fenced(group, delayed, "recovery_min_apply_delay").await?;
    group.fleet.lose_host(primary.name())?;
    group.wait_failover(&primary).await.map(drop)
}

/// Suspends only the postmaster process. Open sessions and the standbys keep working.
///
/// The test also creates an unlogged sequence just before the hang. The standby that is promoted must be able to use
/// the sequence, although the sequence was created after that standby's last restartpoint.
async fn hung_postmaster_is_replaced(group: &LoadedGroup) -> Result<()> {
    let primary = group.recover().await?;
    let postgres = primary.agent.postgres();
    postgres.ask("postgres", "CREATE UNLOGGED SEQUENCE tickets START 7").await?;
    suspend(postgres.pid().context("no postmaster")?)?;
    let successor = group.wait_failover(&primary).await?;
    ensure!(!primary.is_running(), "the hung postmaster was not killed");
    let next = group.fleet.postgres(&successor)?.ask("postgres", "SELECT nextval('tickets')").await?;
    ensure!(next == "7", "the sequence gave {next}");
    Ok(())
}

async fn overrides_are_reset(group: &LoadedGroup) -> Result<()> {
    let primary = group.recover().await?;
    for member in [&primary.agent, &primary.standbys[0]] {
        let postgres = member.postgres();
        for statement in [
            "ALTER SYSTEM SET synchronous_standby_names = ''",
            "ALTER SYSTEM SET synchronous_commit = off",
            "ALTER SYSTEM SET fsync = off",
            "ALTER SYSTEM SET full_page_writes = off",
            "ALTER SYSTEM SET work_mem = '5MB'",
        ] {
            postgres.ask("postgres", statement).await?;
            postgres.ask("postgres", "SELECT pg_reload_conf()").await?;
        }
        until("all overrides but work_mem to be reset", TIMEOUT, async || {
            let altered = "SELECT string_agg(name, ' ') FROM pg_settings WHERE sourcefile LIKE '%auto.conf'";
            let altered = postgres.ask("postgres", altered).await?;
            ensure!(altered == "work_mem", "{altered}");
            Ok(Some(()))
        })
        .await?;
        ensure!(fs::read_to_string(member.log())?.contains("ALTER SYSTEM overrides"));
    }
    Ok(())
}

pub(super) async fn wait_cloned(group: &LoadedGroup, marker: &Path) -> Result<()> {
    until("a new clone", TIMEOUT, async || Ok((!marker.exists()).then_some(()))).await?;
    group.recover().await.map(drop)
}

async fn wait_fenced(group: &LoadedGroup, standby: &Agent, why: &str) -> Result<()> {
    let is_fenced =
        |member: &MemberReplication| member.unhealthy && !member.readable && member.error.contains(why);
    group.wait_member(standby.name(), why, is_fenced).await?;
    until("the standby to refuse tenants' logins", TIMEOUT, async || {
        let rules = fs::read_to_string(standby.postgres().data_dir().join("pg_hba.conf"))?;
        Ok((!rules.contains(&group.database)).then_some(()))
    })
    .await
}

pub(super) fn suspend(pid: i32) -> Result<()> {
    Ok(kill_process(Pid::from_raw(pid).context("no process")?, Signal::STOP)?)
}
