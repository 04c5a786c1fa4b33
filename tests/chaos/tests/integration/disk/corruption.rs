//! A node detects corrupted files and reports their names. If it cannot run safely, it refuses to start. The damaged
//! data is recovered from the other nodes.
//!
//! Damaged data is never used, and no acknowledged write is lost.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_chaos::faults::disk::bit_flips::{flip, used};
use reeve_chaos::invariants::audit_chain_whole;
use reeve_client::v1::{GetClusterRequest, GetClusterResponse, Role, node};
use reeve_local::{Builder, Fleet, Node, registry_program, until};

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn registry() -> Builder {
    let no_regions: [&str; 0] = [];
    // Take snapshots often, and keep enough of the log that a node can fall back to its older snapshot.
    let settings = toml::toml! {
        [raft]
        snapshot_entries = 20
        trailing_entries = 1000
        [scrub]
        every_ms = 1000
        mb_per_s = 100
    };
    Fleet::builder().regions(no_regions).node_settings(settings)
}

pub(super) async fn write(fleet: &Fleet, names: &str, count: usize) -> Result<()> {
    for n in 0..count {
        fleet.token(Role::Service, &format!("{names}-{n}"), "", &[]).await?;
    }
    Ok(())
}

/// Returns a follower other than node 1. `rejoin` needs seed addresses, and node 1's configuration has none.
pub(super) async fn follower(fleet: &Fleet) -> Result<&Node> {
    let leader = fleet.leader().await?.id();
    fleet.node(if leader == 3 { 2 } else { 3 })
}

pub(super) fn files(folder: &Path, is_meant: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        if is_meant(&entry.file_name().to_string_lossy()) {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

pub(super) fn log(node: &Node) -> Result<String> {
    Ok(std::fs::read_to_string(node.log())?)
}

async fn refuses(node: &Node, expected: &[&str]) -> Result<()> {
    let before = log(node)?.len();
    node.start()?;
    until("the node to exit", TIMEOUT, async || Ok((!node.is_running()).then_some(()))).await?;
    let logged = log(node)?.split_off(before);
    for text in expected {
        ensure!(logged.contains(text), "{text:?} is missing in {logged}");
    }
    Ok(())
}

/// Runs the registry program as a separate process, with a node's configuration.
pub(super) async fn run(fleet: &Fleet, node: u64, args: &[&str]) -> Result<Output> {
    let config = fleet.dir().join(format!("n{node}/registry.toml"));
    let mut command = Command::new(registry_program()?);
    command.arg("--config").arg(config).args(args);
    Ok(tokio::task::spawn_blocking(move || command.output()).await??)
}

pub(super) fn output_text(output: &Output) -> String {
    let both = [output.stdout.as_slice(), output.stderr.as_slice()].concat();
    String::from_utf8_lossy(&both).into_owned()
}

pub(super) async fn cluster(node: &Node) -> Result<GetClusterResponse> {
    let response = node
        .api()
        .cluster()
        .get_cluster(GetClusterRequest { with_state_hash: true, ..Default::default() })
        .await?;
    Ok(response.into_inner())
}

pub(super) async fn same_everywhere(fleet: &Fleet) -> Result<()> {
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_damaged_log_stays_down_until_rejoin_gives_it_a_new_id() -> Result<()> {
    let fleet = registry().start().await?;
    write(&fleet, "before", 30).await?;
    let victim = follower(&fleet).await?;
    let old = victim.id();
    let refused = run(&fleet, old, &["rejoin"]).await?;
    let why = output_text(&refused);
    ensure!(!refused.status.success() && why.contains("another process uses"), "{why}");

    victim.stop().await?;
    let newest = files(&victim.data_dir().join("wal"), |name| name.ends_with(".wal"))?;
    let newest = newest.last().context("no log")?;
    flip(newest, used(newest)? / 2, 3)?;
    let name = newest.display().to_string();
    refuses(victim, &[&name, "at byte", "FILE rejoin"]).await?;
    write(&fleet, "without-it", 5).await?;

    let done = run(&fleet, old, &["rejoin"]).await?;
    let text = output_text(&done);
    ensure!(done.status.success(), "{text}");
    ensure!(text.contains(&format!("joined as node 4 (it was node {old})")), "{text}");
    ensure!(!text.contains("remove-node"), "the old id must already be removed: {text}");
    // The node must start although its configuration still has the old id.
    victim.start()?;
    until("the new node among three voters", TIMEOUT, async || {
        let nodes = cluster(victim).await?.nodes;
        let votes =
            |n: &&reeve_client::v1::Node| matches!(n.role(), node::Role::Leader | node::Role::Follower);
        let voters: Vec<u64> = nodes.iter().filter(votes).map(|node| node.id).collect();
        Ok((voters.len() == 3 && voters.contains(&4) && !voters.contains(&old)).then_some(()))
    })
    .await?;
    write(&fleet, "after", 5).await?;
    same_everywhere(&fleet).await?;
    audit_chain_whole::hold(&fleet).await?;

    let kept = files(victim.data_dir(), |name| name.starts_with("quarantine-"))?;
    ensure!(kept.len() == 1 && kept[0].join("wal").is_dir(), "{kept:?}");
    ensure!(
        kept[0].join("owner.json").exists() && kept[0].join("node.key").exists(),
        "the quarantine folder is incomplete"
    );
    fleet.shutdown().await
}
