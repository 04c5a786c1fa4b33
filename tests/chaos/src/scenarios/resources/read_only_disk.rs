//! The leader's file system turns read-only. The leader exits with a clear error, and another node takes over.
//!
//! No acknowledged write is lost, and the node returns once the disk is repaired.

use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_client::v1::TransferLeaderRequest;
use reeve_local::{Fleet, until};

use crate::chaos_fleet::{ChaosFleet, NodeRole, registry};
use crate::faults::disk::read_only::{self, LoopDisk};
use crate::nemesis::{play_while, registers};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code of a fatal error.
const FATAL: i32 = 70;

pub async fn play() -> Result<()> {
    if let Some(why) = read_only::missing() {
        return Ok(reeve_support::skip(&why)?);
    }
    let mut world = ChaosFleet::start(registry(), 29).await?;
    let mut registers = registers(&world).await?;
    let mut disks = Vec::new();
    let played = play_while(&mut world, &mut registers, 29, async |world, _| {
        let id = world.id(NodeRole::Leader).await?;
        let node = world.fleet.node(id)?;
        node.stop().await?;
        disks.push(LoopDisk::below(node)?);
        node.start()?;
        world.fleet.wait_all_ready().await?;
        lead(&world.fleet, id).await?;

        let before = std::fs::metadata(node.log())?.len() as usize;
        disks[0].abort()?;
        until("the node that cannot write to exit", TIMEOUT, async || Ok((!node.is_running()).then_some(())))
            .await?;
        ensure!(node.exit_code() == Some(FATAL), "the node exited with {:?}", node.exit_code());
        let output = std::fs::read_to_string(node.log())?.split_off(before);
        // A flush that was in progress when the disk turned read-only fails with an I/O error. A later flush fails
        // with the read-only error.
        let reasons = ["Read-only file system", "Input/output error"];
        ensure!(
            reasons.iter().any(|reason| output.contains(reason)),
            "the node's log does not give the reason: {output}"
        );
        world.fleet.leader().await?;
        disks[0].mend()?;
        node.start()?;
        world.fleet.wait_all_ready().await
    })
    .await?;
    played.verify()?;
    for node in world.fleet.nodes() {
        node.stop().await?;
    }
    drop(disks);
    world.shutdown().await
}

/// Transfers leadership to this node.
async fn lead(fleet: &Fleet, id: u64) -> Result<()> {
    until("leadership to be handed over", TIMEOUT, async || {
        let leader = fleet.leader().await?;
        if leader.id() == id {
            return Ok(Some(()));
        }
        let order = TransferLeaderRequest { to_node_id: id, ..Default::default() };
        leader.api().cluster().transfer_leader(order).await?;
        Ok(None)
    })
    .await
}
