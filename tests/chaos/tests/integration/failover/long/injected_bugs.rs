//! Injects bugs into the agent, to show that the checks of the failover invariants detect them.

use anyhow::{Context, Result, ensure};
use reeve_chaos::invariants::one_writer_per_group;
use reeve_chaos::violation::is_broken;
use reeve_local::until;

use crate::failover::fixture::{LoadedGroup, TIMEOUT, builder};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_ignores_the_lease() -> Result<()> {
    let group = LoadedGroup::start(builder().agent_env("REEVE_MUTANT", "ignore_lease")).await?;
    let primary = group.recover().await?;
    group.fleet.cut_from_registry(primary.name());
    group.fleet.cut_from_peers(primary.name())?;
    group.wait_failover(&primary).await?;
    let found = until("a second writer", TIMEOUT, async || {
        Ok(one_writer_per_group::verify(&group.sampler.samples()).err())
    })
    .await?;
    ensure!(is_broken(&found), "{found:#}");
    group.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_commits_without_the_quorum() -> Result<()> {
    let group = LoadedGroup::start(builder().agent_env("REEVE_MUTANT", "async_commits")).await?;
    let primary = group.recover().await?;
    group.fleet.cut_from_peers(primary.name())?;
    group.wait_write().await?;
    group.fleet.lose_host(primary.name())?;
    group.wait_failover(&primary).await?;
    let found = group.recover().await.err().context("the check missed the lost rows")?;
    ensure!(is_broken(&found) && found.to_string().contains("acked_rows_survive"), "{found:#}");
    group.shutdown().await
}
