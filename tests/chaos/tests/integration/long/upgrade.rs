//! Tests downgrades, old programs and snapshots before and after the cluster version rises.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use reeve_chaos::chaos_fleet::registry;
use reeve_chaos::invariants::audit_chain_whole;
use reeve_chaos::mixed_version::{
    NEW, OLD, PROGRAM, RELEASE, change, cluster, gives_up, old, raised, raises, same_everywhere, watch,
};
use reeve_chaos::probes::metrics::metric;
use reeve_chaos::workloads::steady::{SteadyWorkload, create_region};
use reeve_client::grpc::reason;
use reeve_client::v1::{ErrorReason, Role, TransferLeaderRequest};
use reeve_client::{Error, request_id};
use reeve_domain::cluster::version::SUPPORTED;
use reeve_local::{Fleet, ProxyMode, until};
use reeve_pki::KeyRequest;

use crate::upgrade::{BETWEEN, TIMEOUT};

fn at_new() -> String {
    format!("this cluster is at version {NEW}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downgrade_works_until_the_cluster_version_rises() -> Result<()> {
    let fleet = old().start().await?;
    let steady = SteadyWorkload::begin(&fleet)?;
    for (id, release) in [(1, NEW), (2, NEW), (2, OLD), (1, OLD)] {
        change(&fleet, id, release).await?;
        ensure!(cluster(fleet.node(id)?).await?.cluster_version == OLD);
    }
    steady.end(&fleet).await?;
    same_everywhere(&fleet).await?;
    ensure!(raises(fleet.api()).await? == 0);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_program_is_rejected_after_the_cluster_version_rises() -> Result<()> {
    let fleet = old().start().await?;
    for id in 1..=3 {
        change(&fleet, id, NEW).await?;
    }
    raised(&fleet).await?;
    create_region(fleet.api(), "next-one").await?;
    let node = fleet.node(2)?;
    node.stop().await?;
    node.set_env(RELEASE, &OLD.to_string());
    let at_new = at_new();
    let why = [at_new.as_str(), PROGRAM, "install the program"];
    // Start the old program twice. It must exit with the same error both times, and must not damage the node's folder.
    for _ in 0..2 {
        node.start()?;
        gives_up(node, &why).await?;
    }
    create_region(fleet.api(), "next-without-it").await?;

    let token = fleet.token(Role::Node, "", "", &[]).await?;
    let own = KeyRequest::generate()?;
    let (addresses, too_old) = (fleet.addresses(), reeve_domain::Versions { min: 1, max: OLD });
    let joined =
        reeve_client::join::join_node(&addresses, &token, &own, "127.0.0.1:1", "127.0.0.1:2", too_old);
    let refused: Error = joined.await.err().context("an old program was allowed to join")?;
    ensure!(refused.reason() == Some(ErrorReason::ProgramVersionUnfit), "{refused}");

    change(&fleet, 2, NEW).await?;
    same_everywhere(&fleet).await?;
    fleet.shutdown().await
}

/// The log entry that raised the cluster version has been compacted, so the node learns the version from its snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_program_also_exits_when_it_reads_the_new_version_from_a_snapshot() -> Result<()> {
    let settings = toml::toml! {
        [raft]
        snapshot_entries = 20
        trailing_entries = 5
    };
    let fleet = registry().node_env(RELEASE, &NEW.to_string()).node_settings(settings).start().await?;
    raised(&fleet).await?;
    let node = fleet.node(3)?;
    let snapshots = node.data_dir().join("snapshots");
    let mut written = 0;
    until("a snapshot after the version rose", TIMEOUT, async || {
        written += 1;
        create_region(fleet.api(), &format!("next-{written}")).await?;
        let made = std::fs::read_dir(&snapshots)?.count();
        Ok((made >= 2).then_some(()))
    })
    .await?;
    node.stop().await?;
    node.set_env(RELEASE, &OLD.to_string());
    node.start()?;
    gives_up(node, &[&at_new(), "install the program"]).await?;
    ensure!(
        !std::fs::read_dir(&snapshots)?.any(|file| file.is_ok_and(|file| file.path().extension().is_some())),
        "the node set a valid snapshot aside as damaged"
    );
    change(&fleet, 3, NEW).await?;
    same_everywhere(&fleet).await?;
    fleet.shutdown().await
}

/// A node catches up from a snapshot twice: first at the cluster version of the last release, and then at the
/// newest version that this build supports.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshots_are_installed_before_and_after_the_version_rises() -> Result<()> {
    let current = reeve_domain::Versions::KNOWN.max;
    let settings = toml::toml! {
        [raft]
        snapshot_entries = 20
        trailing_entries = 5
    };
    let before = registry().node_env(RELEASE, &SUPPORTED.to_string());
    let fleet = before.node_settings(settings).start().await?;
    for id in [1, 2] {
        change(&fleet, id, current).await?;
    }
    ensure!(by_a_snapshot(&fleet).await? == SUPPORTED);
    change(&fleet, 3, current).await?;
    until("the version to rise", TIMEOUT, async || {
        Ok((cluster(fleet.node(3)?).await?.cluster_version == current).then_some(()))
    })
    .await?;
    ensure!(by_a_snapshot(&fleet).await? == current);
    fleet.shutdown().await
}

/// The index of audit records is buffered in memory and written in pages, so a kill loses its newest entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_entries_lost_in_a_kill_are_rebuilt() -> Result<()> {
    let fleet = registry().start().await?;
    for number in 0..100 {
        create_region(fleet.api(), &format!("r-{number}")).await?;
    }
    fleet.nodes().iter().try_for_each(|node| node.kill9())?;
    fleet.nodes().iter().try_for_each(|node| node.start())?;
    fleet.wait_all_ready().await?;
    same_everywhere(&fleet).await?;
    audit_chain_whole::hold(&fleet).await?;
    for node in fleet.nodes() {
        until("the node to finish a scrub", TIMEOUT, async || {
            let last = metric(node, "reeve_data_scrub_last_timestamp_seconds").await?;
            Ok((last != "0").then_some(()))
        })
        .await?;
        let damage = metric(node, "reeve_data_damage_last_timestamp_seconds{part=\"archive\"}").await?;
        ensure!(damage == "0", "node {} reports a crash as damage", node.id());
    }
    fleet.shutdown().await
}

/// Makes node 3 fall so far behind that it must install a snapshot from the leader. Then restarts the node from that
/// snapshot, and returns the node's cluster version.
async fn by_a_snapshot(fleet: &Fleet) -> Result<u32> {
    const TAKEN_IN: &str = "reeve_raft_snapshot_duration_seconds_count{op=\"install\"}";
    let node = fleet.node(3)?;
    // The other nodes purge their logs only after they have taken a snapshot in the background. Until then, node 3
    // can still catch up from the log. If that happens, try again with more writes.
    for writes in (1..).map(|time| 60 * time) {
        node.stop().await?;
        for _ in 0..writes {
            create_region(fleet.api(), &format!("r-{}", request_id())).await?;
        }
        node.start()?;
        same_everywhere(fleet).await?;
        let taken_in = metric(node, TAKEN_IN).await.unwrap_or_default();
        if taken_in.parse().is_ok_and(|count: f64| count > 0.0) {
            break;
        }
        ensure!(writes < 300, "the node always catches up from the log, never from a snapshot");
    }
    node.stop().await?;
    node.start()?;
    same_everywhere(fleet).await?;
    Ok(cluster(node).await?.cluster_version)
}

/// The workload's readers must detect a node that serves linearizable reads without Raft's ReadIndex check.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_serves_stale_reads() -> Result<()> {
    const ENOUGH: usize = 20_000;
    let fleet = registry()
        .node_env("REEVE_MUTANT", "read_without_index")
        .node_env("REEVE_REGISTRY_RAFT__PROFILE", "wan")
        .start()
        .await?;
    // The bug shows only if a read arrives before the node has learned of a commit, so delay one follower's links.
    let leader = fleet.leader().await?.id();
    let late = leader % 3 + 1;
    fleet.hops().set_between(leader, late, ProxyMode::Delay(BETWEEN));
    let steady = SteadyWorkload::begin_apart(&fleet)?;
    until("a reader to miss a write", 3 * TIMEOUT, async || {
        Ok((steady.has_failed() || steady.acknowledged() > ENOUGH).then_some(()))
    })
    .await?;
    fleet.hops().heal();
    let found = steady.end(&fleet).await.err().context("the readers missed the injected bug")?;
    ensure!(found.to_string().contains("a linearizable read missed"), "{found:#}");
    fleet.shutdown().await
}

/// The version check must detect a leader that raises the cluster version before the other nodes support the new
/// version.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_raises_the_version_early() -> Result<()> {
    let fleet = old().node_env("REEVE_MUTANT", "raise_unchecked").start().await?;
    let (is_over, old_left) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(2)));
    let mut watching = watch(&fleet, &old_left, &is_over);
    change(&fleet, 1, NEW).await?;
    let order = TransferLeaderRequest { to_node_id: 1, ..Default::default() };
    // Node 1 may already be the leader.
    let leader = fleet.leader().await?;
    if leader.id() != 1 {
        leader.api().cluster().transfer_leader(order).await?;
    }
    for id in [2, 3] {
        gives_up(fleet.node(id)?, &[&at_new(), "install the program"]).await?;
    }
    until("the version to rise", TIMEOUT, async || {
        let version = cluster(fleet.node(1)?).await?.cluster_version;
        Ok((version == NEW).then_some(()))
    })
    .await?;
    is_over.store(true, Ordering::SeqCst);
    let mut found = false;
    while let Some(rose_early) = watching.join_next().await {
        found |= rose_early?;
    }
    ensure!(found, "the check missed the injected bug");
    fleet.shutdown().await
}

/// Normally, a node does not propose a command that is too new for the cluster version. This test disables that check
/// to show why it is needed: two upgraded nodes commit a log entry that the third node cannot read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_stops_at_an_unknown_command_and_continues_once_upgraded() -> Result<()> {
    let fleet = old().node_env("REEVE_MUTANT", "skip_version_gate").start().await?;
    for id in [1, 2] {
        change(&fleet, id, NEW).await?;
    }
    let (new, old) = (fleet.node(1)?, fleet.node(3)?);
    if fleet.leader().await?.id() == 3 {
        let order = TransferLeaderRequest { to_node_id: 1, ..Default::default() };
        old.api().cluster().transfer_leader(order).await?;
        until("another leader", TIMEOUT, async || Ok((fleet.leader().await?.id() != 3).then_some(())))
            .await?;
    }
    // The upgraded nodes still reject the command when applying it, because the cluster version is too low.
    let refused = create_region(&new.api(), "next-too-early").await.err();
    ensure!(refused.as_ref().and_then(reason) == Some(ErrorReason::ClusterVersionTooLow), "{refused:?}");
    let why = ["log entry ", "command Rehearse", PROGRAM, "does not know", "install the program"];
    gives_up(old, &why).await?;
    create_region(&new.api(), "the-others-go-on").await?;
    old.start()?;
    gives_up(old, &why).await?;

    old.set_env(RELEASE, &NEW.to_string());
    old.start()?;
    fleet.wait_all_ready().await?;
    raised(&fleet).await?;
    create_region(&old.api(), "next-in-time").await?;
    same_everywhere(&fleet).await?;
    fleet.shutdown().await
}
