//! After all faults are healed, every node reaches the same log entry and the same state hash.

use std::time::Duration;

use anyhow::{Context, Result};
use reeve_client::v1::GetClusterRequest;
use reeve_local::{Fleet, until};

use crate::violation::Violation;

const TIMEOUT: Duration = Duration::from_secs(120);
/// A node has this file in its data folder if it was stopped because its state diverged.
const CONDEMNED: &str = "diverged.json";

pub async fn hold(fleet: &Fleet) -> Result<()> {
    until("the same state on every node", TIMEOUT, async || {
        if let Some(found) = strayed(fleet) {
            return Ok(Some(Err(found)));
        }
        let mut seen = Vec::new();
        for node in fleet.nodes() {
            let mut api = node.api().cluster();
            let request = GetClusterRequest { with_state_hash: true, ..Default::default() };
            let answer = api.get_cluster(request).await;
            let cluster = answer.with_context(|| format!("asking node {}", node.id()))?.into_inner();
            seen.push((cluster.applied_index, cluster.state_hash));
        }
        let apart = seen.windows(2).any(|pair| pair[0].0 == pair[1].0 && pair[0].1 != pair[1].1);
        if apart {
            return Ok(Some(Err(Violation(format!("states differ at one log index: {seen:?}")).into())));
        }
        Ok(seen.windows(2).all(|pair| pair[0] == pair[1]).then_some(Ok(())))
    })
    .await?
}

/// Returns an error if the cluster itself found that a node's state diverged, and stopped that node.
pub fn strayed(fleet: &Fleet) -> Option<anyhow::Error> {
    let condemned = |id: u64| Violation(format!("node {id} was stopped: its state diverged"));
    let mut nodes = fleet.nodes().iter();
    let odd = nodes.find(|node| node.data_dir().join(CONDEMNED).exists())?;
    Some(condemned(odd.id()).into())
}
