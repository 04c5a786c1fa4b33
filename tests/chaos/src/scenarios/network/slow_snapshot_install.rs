//! A follower receives a snapshot over links so slow that the leader compacts its log again during the transfer.
//!
//! The follower is also paused during a transfer. The other nodes keep working, and the follower catches up in the end.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use reeve_client::v1::GetClusterRequest;
use reeve_local::{Node, ProxyMode, until};

use crate::chaos_fleet::{ChaosFleet, NodeRole, registry};
use crate::nemesis::{play_while, registers};
use crate::probes::metrics::metric;

const TIMEOUT: Duration = Duration::from_secs(120);
/// How many entries the cluster commits while the follower lags. The Raft log keeps fewer than half as many entries,
/// so the follower needs a snapshot.
const FAR: u64 = 100;
const SNAPSHOT_ENTRIES: &str = "20";
const TRAILING_ENTRIES: &str = "2";
/// The link delay. A snapshot transfer takes three one-way trips, which is long enough for the leader to compact its
/// log again.
const SLOW: Duration = Duration::from_millis(250);
/// How long the follower is paused: three election timeouts.
const STOPPED: Duration = Duration::from_millis(1_500);
const TAKEN_IN: &str = "reeve_raft_snapshot_duration_seconds_count{op=\"install\"}";

pub async fn play() -> Result<()> {
    let busy = registry()
        .node_env("REEVE_REGISTRY_RAFT__SNAPSHOT_ENTRIES", SNAPSHOT_ENTRIES)
        .node_env("REEVE_REGISTRY_RAFT__TRAILING_ENTRIES", TRAILING_ENTRIES);
    let mut world = ChaosFleet::start(busy, 30).await?;
    let mut registers = registers(&world).await?;
    let played = play_while(&mut world, &mut registers, 30, async |world, _| {
        let id = world.id(NodeRole::Follower).await?;
        let node = world.fleet.node(id)?;
        let before = applied(world).await?;
        node.kill9()?;
        goes_on(world, before + FAR).await?;
        // The node may have been killed while it was writing its own snapshot. Raise `before` above that snapshot's
        // index, so that `is_coming` does not mistake the partial file for a transfer.
        let before = before + FAR / 2;
        for other in world.others(id) {
            world.fleet.hops().set_between(id, other, ProxyMode::Delay(SLOW));
        }
        node.start()?;

        let snapshots = node.data_dir().join("snapshots");
        until("a snapshot transfer in progress", TIMEOUT, async || {
            if !is_coming(&snapshots, before)? {
                return Ok(None);
            }
            node.pause();
            // Check again, because the transfer may have completed before the pause.
            let is_half = is_coming(&snapshots, before)?;
            if is_half {
                tokio::time::sleep(STOPPED).await;
            }
            node.resume();
            Ok(is_half.then_some(()))
        })
        .await?;

        // During the first transfer, the leader purges the log entries that follow that snapshot. The follower
        // therefore needs a second snapshot.
        until("a second snapshot", TIMEOUT, async || Ok((taken_in(node).await? >= 2).then_some(()))).await?;
        let now = applied(world).await?;
        goes_on(world, now + FAR).await?;
        world.fleet.hops().heal();
        Ok(())
    })
    .await?;
    played.verify()?;
    world.shutdown().await
}

/// The leader's applied index.
async fn applied(world: &ChaosFleet) -> Result<u64> {
    let mut leader = world.fleet.leader().await?.api().cluster();
    let request = GetClusterRequest::default();
    Ok(leader.get_cluster(request).await?.into_inner().applied_index)
}

async fn goes_on(world: &ChaosFleet, upto: u64) -> Result<()> {
    until("the log to advance", TIMEOUT, async || Ok((applied(world).await? >= upto).then_some(()))).await
}

/// Whether the node is receiving a snapshot: it has a partial snapshot file with an index above `had`.
fn is_coming(snapshots: &Path, had: u64) -> Result<bool> {
    for entry in std::fs::read_dir(snapshots)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        let index = name.strip_prefix("snapshot-").and_then(|rest| rest.get(..20));
        let index = index.and_then(|digits| digits.parse::<u64>().ok());
        if name.ends_with(".tmp") && index.is_some_and(|index| index > had) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn taken_in(node: &Node) -> Result<u64> {
    Ok(metric(node, TAKEN_IN).await?.parse::<f64>()? as u64)
}
