//! Tests with full and slow disks. Reads always continue, and writes continue as long as a majority of the nodes has
//! free space. The nodes recover afterwards.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::join_all;
use reeve_chaos::faults::disk::full::{NEARLY_FULL, SmallDisk};
use reeve_chaos::invariants::nodes_agree;
use reeve_chaos::probes::metrics::metric;
use reeve_chaos::probes::strace::Trace;
use reeve_client::v1;
use reeve_client::v1::{ErrorReason, GetClusterRequest, Role};
use reeve_local::{Builder, Fleet, Node, until};
use tonic::{Request, Status};

use crate::operations::fixture::{AGENT, Case, PausableFleet, Victim};

const TIMEOUT: Duration = Duration::from_secs(60);

fn registry() -> Builder {
    with_snapshots_every(20_000)
}

/// Uses the WAN profile's longer timeouts, so that a briefly slow machine does not trigger an election. Only the disk
/// should cause a leader change.
fn with_snapshots_every(entries: i64) -> Builder {
    let no_regions: [&str; 0] = [];
    let mut settings = toml::toml! {
        [raft]
        profile = "wan"
        snapshot_entries = 0
        trailing_entries = 10
        [disk]
        reserve_mb = 8
        ballast_mb = 4
    };
    settings["raft"]["snapshot_entries"] = entries.into();
    Fleet::builder().regions(no_regions).node_settings(settings)
}

async fn write(fleet: &Fleet, name: &str) -> Result<()> {
    fleet.token(Role::Service, name, "", &[]).await.map(drop)
}

/// Writes until another node is the leader. No write may fail.
async fn write_until_another_leads(fleet: &Fleet, than: &Node) -> Result<()> {
    let writing = async {
        for number in 0.. {
            write(fleet, &format!("w-{number}")).await?;
            if fleet.leader().await?.id() != than.id() {
                break;
            }
        }
        Ok(())
    };
    tokio::time::timeout(TIMEOUT, writing).await.context("no other node became the leader")?
}

/// Starts a fleet in which each node has its own small disk. The disks are returned in the order of the nodes.
async fn on_small_disks(registry: Builder) -> Result<(Fleet, Vec<SmallDisk>)> {
    let fleet = registry.start().await?;
    let disks = small_disks(&fleet).await?;
    Ok((fleet, disks))
}

async fn small_disks(fleet: &Fleet) -> Result<Vec<SmallDisk>> {
    let mut disks = Vec::new();
    for node in fleet.nodes() {
        node.stop().await?;
        disks.push(SmallDisk::below(node)?);
        node.start()?;
        fleet.wait_all_ready().await?;
    }
    Ok(disks)
}

async fn cluster(node: &Node) -> Result<v1::GetClusterResponse> {
    Ok(node.api().cluster().get_cluster(GetClusterRequest::default()).await?.into_inner())
}

async fn wait_for(node: &Node, name: &str, value: &str) -> Result<()> {
    until(
        &format!("{name} {value}"),
        TIMEOUT,
        async || Ok((metric(node, name).await? == value).then_some(())),
    )
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_refused_while_a_majority_of_disks_is_full_and_resume_afterwards() -> Result<()> {
    let (fleet, disks) = on_small_disks(registry()).await?;
    write(&fleet, "before").await?;

    // The leader's disk fills up: another node becomes the leader, and no write fails.
    let first = fleet.leader().await?;
    disks[first.id() as usize - 1].fill(NEARLY_FULL)?;
    write_until_another_leads(&fleet, first).await?;
    wait_for(first, "reeve_disk_full", "1").await?;
    write(&fleet, "with-one-full").await?;
    until("a transfer to the full node to be refused", TIMEOUT, async || {
        let rehearsal = v1::TransferLeaderRequest { to_node_id: first.id(), validate_only: true };
        let mut leader = fleet.leader().await?.api().cluster();
        let refused = leader.transfer_leader(rehearsal).await.err();
        Ok(refused.filter(|status| status.message().contains("is full; free space there")))
    })
    .await?;

    // A second disk fills up: writes are refused with a reason, reads continue, and no node exits.
    let second = fleet.leader().await?;
    disks[second.id() as usize - 1].fill(NEARLY_FULL)?;
    let mut written = 0;
    let refused = until("a refusal", TIMEOUT, async || {
        written += 1;
        Ok(write(&fleet, &format!("late-{written}")).await.err())
    })
    .await?;
    let reason = refused.downcast_ref::<Status>().and_then(reeve_client::grpc::reason);
    ensure!(reason == Some(ErrorReason::DiskFull), "unexpected refusal: {refused:#}");
    for node in fleet.nodes() {
        cluster(node).await.with_context(|| format!("reading at node {}", node.id()))?;
        ensure!(node.is_running(), "node {} has exited", node.id());
    }

    // With free space, writes resume without intervention, and all nodes converge.
    disks[first.id() as usize - 1].clear()?;
    disks[second.id() as usize - 1].clear()?;
    until("writes to succeed again", TIMEOUT, async || {
        Ok(write(&fleet, "after").await.is_ok().then_some(()))
    })
    .await?;
    nodes_agree::hold(&fleet).await?;
    for node in [first, second] {
        wait_for(node, "reeve_disk_full", "0").await?;
    }
    fleet.shutdown().await
}

/// Fills the disks to the last byte, on nodes that try to take a snapshot every 20 log entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_node_exits_when_its_disk_is_completely_full() -> Result<()> {
    let (fleet, disks) = on_small_disks(with_snapshots_every(20)).await?;
    write(&fleet, "before").await?;
    let pids = || fleet.nodes().iter().map(|node| node.pid()).collect::<Vec<_>>();
    let before = pids();

    let first = fleet.leader().await?;
    disks[first.id() as usize - 1].fill(0)?;
    write_until_another_leads(&fleet, first).await?;
    for number in 0..30 {
        write(&fleet, &format!("with-one-full-{number}")).await?;
    }
    for (_, disk) in (1..).zip(&disks).filter(|(id, _)| *id != first.id()) {
        disk.fill(0)?;
    }
    let mut written = 0;
    until("a refusal", TIMEOUT, async || {
        written += 1;
        let refused = write(&fleet, &format!("late-{written}")).await.err();
        Ok((refused.as_ref().and_then(reason) == Some(ErrorReason::DiskFull)).then_some(()))
    })
    .await?;
    for node in fleet.nodes() {
        let seen = cluster(node).await;
        seen.with_context(|| format!("reading at node {}", node.id()))?;
    }
    // An election must succeed too, although each node has to write its vote to a full disk.
    let leader = fleet.leader().await?;
    leader.pause();
    until("another leader", TIMEOUT, async || {
        let others = fleet.nodes().iter().filter(|node| node.id() != leader.id());
        for node in others {
            let leads = cluster(node).await?.leader_id;
            if leads != 0 && leads != leader.id() {
                return Ok(Some(()));
            }
        }
        Ok(None)
    })
    .await?;
    leader.resume();
    ensure!(pids() == before, "a node has exited");

    for disk in &disks {
        disk.clear()?;
    }
    until("writes to succeed again", TIMEOUT, async || {
        Ok(write(&fleet, "after").await.is_ok().then_some(()))
    })
    .await?;
    // Wait for every node, because writes resume as soon as a majority has noticed its free space.
    for node in fleet.nodes() {
        wait_for(node, "reeve_disk_full", "0").await?;
    }
    let applied = cluster(first).await?.applied_index;
    for number in 0..60 {
        write(&fleet, &format!("then-{number}")).await?;
    }
    nodes_agree::hold(&fleet).await?;
    for node in fleet.nodes() {
        until("a snapshot with the later writes", TIMEOUT, async || {
            Ok((newest_snapshot(node)? > applied).then_some(()))
        })
        .await?;
    }
    ensure!(pids() == before, "a node has exited");
    fleet.shutdown().await
}

/// The log index of a node's newest snapshot.
fn newest_snapshot(node: &Node) -> Result<u64> {
    let mut newest = 0;
    for entry in std::fs::read_dir(node.data_dir().join("snapshots"))? {
        let name = entry?.file_name();
        let index = name.to_str().and_then(|name| name.strip_prefix("snapshot-"));
        newest = newest.max(index.and_then(|index| index.parse().ok()).unwrap_or_default());
    }
    Ok(newest)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_refused_for_a_full_disk_is_never_applied() -> Result<()> {
    refused_writes_are_not_applied(registry()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_refuses_a_write_already_in_the_log() -> Result<()> {
    let planted = registry().node_env("REEVE_MUTANT", "refuse_blindly");
    let noticed = refused_writes_are_not_applied(planted).await.err();
    let noticed = noticed.map(|error| format!("{error:#}"));
    ensure!(noticed.as_ref().is_some_and(|message| message.contains("but was applied")), "{noticed:?}");
    Ok(())
}

/// Fills all disks except the leader's. A write may then reach only the leader's log. Such a write can still be
/// committed later, so the leader must not report it as refused.
async fn refused_writes_are_not_applied(registry: Builder) -> Result<()> {
    let (fleet, disks) = on_small_disks(registry).await?;
    let known = region("known");
    fleet.api().groups().create_region(known.clone()).await?;
    let full = full_but_for_the_leader(&fleet, &disks).await?;
    let mut refused = Vec::new();
    let mut number = 0;
    // Some of these writes reach the log before the leader learns that the other disks are full.
    until("refusals", TIMEOUT, async || {
        number += 1;
        let names: Vec<String> = (0..4).map(|part| format!("late-{number}-{part}")).collect();
        let outcomes = join_all(names.iter().map(|name| make_region(&fleet, name))).await;
        for (name, outcome) in names.into_iter().zip(outcomes) {
            if outcome.is_err_and(|error| reason(&error) == Some(ErrorReason::DiskFull)) {
                refused.push(name);
            }
        }
        Ok((refused.len() >= 8).then_some(()))
    })
    .await?;
    // Retrying an applied request still returns its original response.
    let again = fleet.api().groups().create_region(known).await;
    ensure!(again.is_ok(), "`known` was refused but was applied: {again:?}");
    for disk in full {
        disk.clear()?;
    }
    until("writes to succeed again", TIMEOUT, async || {
        Ok(write(&fleet, "after").await.is_ok().then_some(()))
    })
    .await?;
    let made = regions(&fleet).await?;
    for name in refused {
        ensure!(!made.contains(&name), "{name} was refused but was applied: {made:?}");
    }
    nodes_agree::hold(&fleet).await?;
    fleet.shutdown().await
}

/// Fills every disk except the leader's, so that the leader learns of the problem only from its followers.
async fn full_but_for_the_leader<'a>(fleet: &Fleet, disks: &'a [SmallDisk]) -> Result<Vec<&'a SmallDisk>> {
    let leader = fleet.leader().await?.id();
    let others = (1..).zip(disks).filter(|(id, _)| *id != leader);
    let full: Vec<&SmallDisk> = others.map(|(_, disk)| disk).collect();
    for disk in &full {
        disk.fill(NEARLY_FULL)?;
    }
    Ok(full)
}

fn reason(error: &anyhow::Error) -> Option<ErrorReason> {
    error.downcast_ref::<Status>().and_then(reeve_client::grpc::reason)
}

fn region(name: &str) -> v1::CreateRegionRequest {
    v1::CreateRegionRequest {
        request_id: reeve_client::request_id(),
        region: Some(v1::Region { name: name.to_owned(), ..Default::default() }),
        ..Default::default()
    }
}

async fn make_region(fleet: &Fleet, name: &str) -> Result<()> {
    let mut request = Request::new(region(name));
    request.set_timeout(Duration::from_secs(15));
    fleet.api().groups().create_region(request).await?;
    Ok(())
}

async fn regions(fleet: &Fleet) -> Result<Vec<String>> {
    let request = v1::ListRegionsRequest::default();
    let answer = fleet.api().groups().list_regions(request).await?.into_inner();
    Ok(answer.regions.into_iter().map(|region| region.name).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn step_that_an_agent_finishes_while_disks_are_full_is_neither_lost_nor_repeated() -> Result<()> {
    let held = PausableFleet::in_fleet(registry()).await?;
    let fleet = &held.fleet;
    let disks = small_disks(fleet).await?;
    let case = Case { step: "create_database", way: "forward", moment: "before", victim: Victim::Agent };
    held.hold(&case)?;
    let begun = held.create("cho-ray", "ehr").await?;
    held.is_there().await?;
    let full = full_but_for_the_leader(fleet, &disks).await?;
    let mut number = 0;
    until("a refusal", TIMEOUT, async || {
        number += 1;
        let refused = write(fleet, &format!("late-{number}")).await.err();
        Ok((refused.as_ref().and_then(reason) == Some(ErrorReason::DiskFull)).then_some(()))
    })
    .await?;

    held.release()?;
    let databases = format!("SELECT count(*) FROM pg_database WHERE datname = '{}'", begun.tenant_id);
    until("the tenant's database", TIMEOUT, async || {
        Ok((held.ask("postgres", &databases).await? == "1").then_some(()))
    })
    .await?;
    let request = v1::GetOperationRequest { operation: begun.id.clone(), ..Default::default() };
    let seen = fleet.api().operations().get_operation(request).await?.into_inner();
    let seen = seen.operation.context("no operation")?;
    let step = seen.steps.iter().find(|step| step.name == case.step);
    let state = step.map(v1::Step::state);
    ensure!(state == Some(v1::step::State::Open), "the step was recorded despite the full disks: {seen:?}");

    // Killing the agent and the leader now must lose nothing.
    let agent = fleet.agent(AGENT)?;
    agent.kill9()?;
    let leader = fleet.leader().await?;
    leader.kill9()?;
    leader.start()?;
    for disk in full {
        disk.clear()?;
    }
    agent.start()?;
    let ended = held.ended(&begun.id).await?;
    ensure!(ended.state() == v1::operation::State::Done, "{ended:?}");
    ensure!(held.ask("postgres", &databases).await? == "1", "the tenant's database is gone");
    nodes_agree::hold(fleet).await?;
    held.fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_on_a_completely_full_disk_starts_by_deleting_its_ballast() -> Result<()> {
    let (fleet, disks) = on_small_disks(registry()).await?;
    let leader = fleet.leader().await?.id();
    let victim = fleet.node(if leader == 3 { 2 } else { 3 })?;
    let (disk, ballast) = (&disks[victim.id() as usize - 1], victim.data_dir().join("ballast"));
    until("the ballast file", TIMEOUT, async || Ok(ballast.exists().then_some(()))).await?;
    victim.kill9()?;
    disk.fill(0)?;
    victim.start()?;
    fleet.wait_all_ready().await?;
    ensure!(!ballast.exists(), "the ballast is still there");
    let seen = cluster(victim).await?;
    ensure!(seen.applied_index > 0, "the node has applied no entries");
    write(&fleet, "without-it").await?;

    disk.clear()?;
    nodes_agree::hold(&fleet).await?;
    until("the ballast file to be recreated", TIMEOUT, async || Ok(ballast.exists().then_some(()))).await?;
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_a_slow_disk_hands_over_and_no_change_fails() -> Result<()> {
    let fleet = registry().start().await?;
    let slow = fleet.leader().await?;
    // Slow down the flushes. Also delete the ballast file, so that the node calls `fallocate` to recreate it, and
    // block that call for longer than the test runs.
    let flushes = ["-e", "inject=fdatasync:delay_enter=4000000"];
    let slow_fallocate = ["-e", "inject=fallocate:delay_enter=90000000"];
    let fault = [flushes, slow_fallocate].concat();
    let trace = Trace::attach(slow.pid().unwrap_or_default(), "fdatasync,fallocate", &fault)?;
    std::fs::remove_file(slow.data_dir().join("ballast"))?;
    write_until_another_leads(&fleet, slow).await?;
    let log = std::fs::read_to_string(slow.log())?;
    if !log.contains("this node's disk is full or slow") {
        bail!("the node lost leadership for another reason");
    }
    trace.end()?;
    let mut written = 0;
    until("the disk to count as fast again", TIMEOUT, async || {
        written += 1;
        write(&fleet, &format!("then-{written}")).await?;
        Ok((metric(slow, "reeve_disk_slow").await? == "0").then_some(()))
    })
    .await?;
    fleet.shutdown().await
}
