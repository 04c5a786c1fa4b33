//! Exhausts a node's file descriptors. The node can still use its open files and sockets, but cannot open new ones.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::until;
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::chaos_fleet::{ChaosFleet, NodeRole};

/// The exit status of a node that ran out of disk space or file descriptors. Such a node may be restarted.
const TEMPORARY_FAILURE: i32 = 75;

/// Injects the fault for the duration `long`. The node exits if it has to open a file for its Raft log during that
/// time. In that case, this function restarts the node and returns true.
pub async fn inject(world: &mut ChaosFleet, who: NodeRole, long: Duration) -> Result<bool> {
    let id = world.id(who).await?;
    let node = world.fleet.node(id)?;
    let pid = node.pid().context("the node is not running")?;
    let open = std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64;
    let pid = Pid::from_raw(pid);
    let before = rustix::process::getrlimit(Resource::Nofile);
    let none_left = Rlimit { current: Some(open), maximum: before.maximum };
    let fatal_errors = || -> Result<usize> {
        let log = std::fs::read_to_string(node.log())?;
        Ok(log.matches("reeve_consensus::fatal").count())
    };
    let earlier_errors = fatal_errors()?;
    let before = prlimit(pid, Resource::Nofile, none_left)?;
    tokio::time::sleep(long).await;
    if prlimit(pid, Resource::Nofile, before).is_ok() && fatal_errors()? == earlier_errors {
        return Ok(false);
    }
    let code = until("the node to exit", Duration::from_secs(30), async || Ok(node.exit_code())).await?;
    ensure!(code == TEMPORARY_FAILURE, "node {id} exited with {code}");
    node.start()?;
    Ok(true)
}
