//! Simulates nodes of two releases with one program.
//!
//! `REEVE_PRETEND_VERSION` sets the cluster versions that a node supports. The simulated next version adds one command,
//! which creates a region whose name begins with `next-`. Only nodes that support that version can read and propose the
//! command. No other difference between releases is simulated.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use reeve_client::grpc::{Api, reason};
use reeve_client::v1::{
    ErrorReason, GetClusterRequest, GetClusterResponse, ReadLevel, TailRecordsRequest, read_level,
};
use reeve_domain::Versions;
use reeve_local::{Builder, Fleet, Node, until};
use tokio::task::JoinSet;

use crate::chaos_fleet::{SPARES, registry};
use crate::workloads::steady::create_region;

/// The environment variable that selects which release a node simulates.
pub const RELEASE: &str = "REEVE_PRETEND_VERSION";
pub const OLD: u32 = Versions::KNOWN.max;
pub const NEW: u32 = OLD + 1;

/// The program version that every node reports.
pub const PROGRAM: &str = env!("CARGO_PKG_VERSION");

const TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code of a fatal error.
const FATAL: i32 = 70;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Three nodes of the old release.
pub fn old() -> Builder {
    registry().node_env(RELEASE, &OLD.to_string())
}

/// Like `old`, but added nodes run the new release, which supports both cluster versions.
pub fn old_with_new_spares() -> Builder {
    (4..=3 + SPARES).fold(old(), |builder, id| builder.node_env_of(id, RELEASE, &NEW.to_string()))
}

/// Reads the cluster's status from one node's local state, which may be stale.
pub async fn cluster(node: &Node) -> Result<GetClusterResponse> {
    let level = Some(read_level::Level::Stale(Default::default()));
    let request =
        GetClusterRequest { read: Some(ReadLevel { level }), with_state_hash: true, content_only: false };
    Ok(node.api().cluster().get_cluster(request).await?.into_inner())
}

/// Stops a node gracefully, and restarts it as another release.
pub async fn change(fleet: &Fleet, id: u64, release: u32) -> Result<()> {
    let node = fleet.node(id)?;
    node.stop().await?;
    node.set_env(RELEASE, &release.to_string());
    node.start()?;
    fleet.wait_all_ready().await
}

/// Waits until every node is at the new cluster version.
pub async fn raised(fleet: &Fleet) -> Result<()> {
    until("the new version on every node", TIMEOUT, async || {
        let mut versions = Vec::new();
        for node in fleet.nodes() {
            versions.push(cluster(node).await?.cluster_version);
        }
        Ok(versions.iter().all(|version| *version == NEW).then_some(()))
    })
    .await
}

/// Waits until every node has the same state.
pub async fn same_everywhere(fleet: &Fleet) -> Result<()> {
    until("the same state on every node", TIMEOUT, async || {
        let mut seen = Vec::new();
        for node in fleet.nodes() {
            let cluster = cluster(node).await?;
            seen.push((cluster.applied_index, cluster.state_hash));
        }
        Ok(seen.windows(2).all(|pair| pair[0] == pair[1]).then_some(()))
    })
    .await
}

/// Checks that the node exits with a fatal error, and that its log gives the reason.
pub async fn gives_up(node: &Node, why: &[&str]) -> Result<()> {
    until("the node to exit", TIMEOUT, async || Ok((!node.is_running()).then_some(()))).await?;
    let code = node.exit_code();
    ensure!(code == Some(FATAL), "node {} ended with {code:?}", node.id());
    let log = std::fs::read_to_string(node.log())?;
    let last = log.lines().rev().find(|line| line.contains("cannot go on"));
    let last = last.context("the node's log has no fatal error")?;
    for part in why {
        ensure!(last.contains(part), "{part:?} is missing in: {last}");
    }
    Ok(())
}

/// Checks that the registry refuses the next version's new command. Retries until the error message names node
/// `behind`, which is not upgraded yet. Fails if the command is ever accepted.
pub async fn refuses_new(api: &Api, name: &str, behind: u64) -> Result<()> {
    let expected = format!("node {behind} runs {}", PROGRAM);
    until("a refusal that names the outdated node", TIMEOUT, async || {
        let Err(refused) = create_region(api, name).await else {
            return Ok(Some(Err(anyhow!("the new command was accepted"))));
        };
        let is_ours = reason(&refused) == Some(ErrorReason::ClusterVersionTooLow)
            && refused.message().contains("upgrade all nodes first");
        if !is_ours {
            return Ok(Some(Err(anyhow!("unexpected refusal: {refused}"))));
        }
        Ok(refused.message().contains(&expected).then_some(Ok(())))
    })
    .await?
}

/// Starts one polling task per node. A task returns true if the cluster version rose while some node still ran the old
/// release.
pub fn watch(fleet: &Fleet, old_left: &Arc<AtomicUsize>, is_over: &Arc<AtomicBool>) -> JoinSet<bool> {
    let mut watching = JoinSet::new();
    for node in fleet.nodes().to_vec() {
        let (old_left, is_over) = (old_left.clone(), is_over.clone());
        watching.spawn(async move {
            let mut rose_early = false;
            loop {
                // Read the flag before the version, so that the last check runs after `is_over` was set.
                let is_last = is_over.load(Ordering::SeqCst);
                let version = cluster(&node).await.map_or(0, |seen| seen.cluster_version);
                rose_early |= version > OLD && old_left.load(Ordering::SeqCst) > 0;
                if is_last {
                    return rose_early;
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }
    watching
}

/// Counts how often the cluster version was raised, according to the audit log.
pub async fn raises(api: &Api) -> Result<usize> {
    let all = TailRecordsRequest::default();
    let mut records = api.audit().tail_records(all).await?.into_inner();
    let mut count = 0;
    while let Some(response) = records.message().await? {
        let record = response.record.context("no record")?;
        let shown = reeve_domain::audit::decode(&record.canonical).context("a record that cannot be read")?;
        count += usize::from(shown.action == "cluster.raise_version" && shown.actor == "pilot");
    }
    Ok(count)
}
