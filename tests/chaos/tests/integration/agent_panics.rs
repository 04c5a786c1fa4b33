//! The agent exits if one of its background tasks panics or returns. If an operation's step panics, only that attempt
//! of the step fails.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_chaos::cluster::{CHANNEL, schema};
use reeve_local::{Fleet, tenants, until};

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_fails_a_step_or_ends_the_agent() -> Result<()> {
    let builder = Fleet::builder().nodes(1).direct().schema(CHANNEL, schema());
    let fleet = builder.agent_env("REEVE_MUTANT", "panic_in_step").start().await?;
    let agent = fleet.primary("vn-1").await?;
    let pid = agent.pid();

    let operation = tenants::create(fleet.api(), tenants::order("hue", "hue.example", "vn", CHANNEL)).await?;
    let operation = tenants::ended(fleet.api(), &operation.id, TIMEOUT).await?;
    ensure!(operation.steps[0].attempt == 2, "{operation:?}");
    ensure!(agent.is_running() && agent.pid() == pid);
    let log = fs::read_to_string(agent.log())?;
    let failure = log.lines().find(|line| line.contains("the agent panicked in this step"));
    ensure!(failure.context("the panic is not logged")?.contains(&operation.id), "{log}");

    agent.kill9()?;
    until("the agent to end", TIMEOUT, async || Ok((!agent.is_running()).then_some(()))).await?;
    agent.set_env("REEVE_MUTANT", "panic_in_renewal");
    agent.start()?;
    until("the agent to exit by itself", TIMEOUT, async || {
        let has_panicked = fs::read_to_string(agent.log())?.contains("the agent exits after a panic");
        Ok((has_panicked && !agent.is_running()).then_some(()))
    })
    .await?;
    ensure!(agent.postgres().ask("postgres", "SELECT 1").await? == "1");

    agent.set_env("REEVE_MUTANT", "return_in_renewal");
    agent.start()?;
    until("the agent to exit after a task returned", TIMEOUT, async || {
        let log = fs::read_to_string(agent.log())?;
        let is_named = |line: &str| line.contains("a task has ended") && line.contains("certificate renewal");
        Ok((log.lines().any(is_named) && !agent.is_running()).then_some(()))
    })
    .await?;
    ensure!(agent.postgres().ask("postgres", "SELECT 1").await? == "1");
    fleet.shutdown().await
}
