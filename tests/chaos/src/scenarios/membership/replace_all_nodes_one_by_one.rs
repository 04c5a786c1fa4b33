//! Replaces every node in turn. Each client knows only the addresses of one old node and of its replacement.
//!
//! No call fails, no acknowledged write is lost, and the old node ids are gone from the cluster.

use anyhow::{Result, ensure};
use reeve_client::v1::GetClusterRequest;

use crate::chaos_fleet::registry;
use crate::invariants::nodes_agree;
use crate::workloads::availability::AvailabilityWorkload;

pub async fn play() -> Result<()> {
    let mut fleet = registry().start().await?;
    let (old, new) = (fleet.addresses(), fleet.future_addresses());
    // Pair each old node with its replacement: n1 is removed first, and the first spare replaces it.
    let lists: Vec<_> = old.into_iter().zip(new).map(|(old, new)| vec![old, new]).collect();
    let mut callers = AvailabilityWorkload::begin(&fleet, lists).await?;
    for gone in 1..=3 {
        callers.progress().await?;
        let added = fleet.add_node().await?.id();
        ensure!(added == gone + 3, "the new node has the unexpected id {added}");
        fleet.wait_all_ready().await?;
        callers.progress().await?;
        fleet.remove_node(gone).await?;
        fleet.wait_all_ready().await?;
    }
    callers.progress().await?;
    let done = callers.end().await?;
    println!("{done} values written and verified");

    nodes_agree::hold(&fleet).await?;
    let cluster = fleet.api().cluster().get_cluster(GetClusterRequest::default()).await?;
    let mut ids: Vec<u64> = cluster.into_inner().nodes.iter().map(|node| node.id).collect();
    ids.sort_unstable();
    ensure!(ids == [4, 5, 6], "the cluster is {ids:?}");
    fleet.shutdown().await
}
