//! A node exits with a clear error if its data folder is in use or belongs to another cluster.

use std::process::Output;

use anyhow::{Context, Result, ensure};
use reeve_client::v1::Role;
use reeve_local::{Fleet, Node, registry_program};

use crate::chaos_fleet::registry;

pub async fn play() -> Result<()> {
    let (one, other) =
        tokio::try_join!(registry().nodes(1).start(), registry().nodes(1).cluster("other").start())?;
    let (mine, foreign) = (one.node(1)?, other.node(1)?);
    ended_with(&run(mine).await?, "another process uses")?;
    ensure!(mine.is_running(), "the first process has exited");
    write(&one, "with-two").await?;

    mine.stop().await?;
    foreign.stop().await?;
    let (data, aside) = (mine.data_dir(), mine.data_dir().with_extension("aside"));
    std::fs::rename(data, &aside)?;
    std::fs::rename(foreign.data_dir(), data)?;
    ended_with(&run(mine).await?, "belongs to node 1 of cluster other")?;

    std::fs::rename(data, foreign.data_dir())?;
    std::fs::rename(&aside, data)?;
    for (fleet, node) in [(&one, mine), (&other, foreign)] {
        node.start()?;
        fleet.wait_all_ready().await?;
        write(fleet, "after").await?;
    }
    one.shutdown().await?;
    other.shutdown().await
}

/// Runs a second process with this node's configuration.
async fn run(node: &Node) -> Result<Output> {
    let mut command = tokio::process::Command::new(registry_program()?);
    let command = command.arg("--config").arg(node.config()).arg("run");
    let ended = tokio::time::timeout(TIMEOUT, command.kill_on_drop(true).output()).await;
    Ok(ended.context("the second process did not exit")??)
}

const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

fn ended_with(ended: &Output, why: &str) -> Result<()> {
    let output = [&ended.stdout[..], &ended.stderr[..]].concat();
    let output = String::from_utf8_lossy(&output);
    println!("{}", output.lines().last().unwrap_or_default());
    ensure!(!ended.status.success(), "the process exited successfully: {output}");
    ensure!(output.contains(why), "{why:?} is missing from the process's output: {output}");
    Ok(())
}

async fn write(fleet: &Fleet, name: &str) -> Result<()> {
    fleet.token(Role::Service, name, "", &[]).await.map(drop)
}
