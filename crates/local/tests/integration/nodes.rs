//! A three-node fleet survives injected faults, restarts and membership changes.

use std::fs::OpenOptions;
use std::io::Write;

use anyhow::{Result, ensure};
use reeve_client::v1::Role;
use reeve_local::{Fleet, ProxyMode};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_survive_a_kill_a_partition_and_a_pause() -> Result<()> {
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder().regions(no_regions).start().await?;
    let first = fleet.leader().await?.id();

    fleet.node(first)?.kill9()?;
    let second = fleet.leader().await?.id();
    ensure!(first != second, "the killed node is still the leader");
    fleet.node(first)?.start()?;
    fleet.wait_all_ready().await?;

    // When the leader's links are cut, the others elect a new one.
    fleet.hops().set_around(&format!("n{second}"), ProxyMode::Cut);
    let others = fleet.nodes().iter().filter(|node| node.id() != second);
    for node in others {
        reeve_local::until("another leader", std::time::Duration::from_secs(60), async || {
            let level = reeve_client::v1::read_level::Level::Stale(Default::default());
            let read = Some(reeve_client::v1::ReadLevel { level: Some(level) });
            let request = reeve_client::v1::GetClusterRequest { read, ..Default::default() };
            let seen = node.api().cluster().get_cluster(request).await?.into_inner();
            Ok((seen.leader_id != 0 && seen.leader_id != second).then_some(()))
        })
        .await?;
    }
    fleet.hops().heal();
    fleet.wait_all_ready().await?;

    let paused = fleet.leader().await?;
    paused.pause();
    fleet.token(reeve_client::v1::Role::Service, "while-paused", "", &[]).await?;
    paused.resume();
    fleet.wait_all_ready().await?;
    let dir = fleet.dir().to_owned();
    fleet.shutdown().await?;
    ensure!(!dir.exists(), "a temporary fleet's folder was not removed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn persistent_fleet_restarts_from_its_folder() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let home = dir.path().join("fleet");
    let no_regions: [&str; 0] = [];
    let start = || Fleet::builder().regions(no_regions).dir(&home).start();
    let before = identity(&start().await?).await?;
    // The first fleet was dropped without a shutdown, which simulates a power cut.
    let fleet = start().await?;
    let after = identity(&fleet).await?;
    ensure!(before == after, "the cluster changed after the restart: {before:?}, {after:?}");
    fleet.shutdown().await?;
    ensure!(home.join("fleet.json").exists(), "a persistent fleet's folder was removed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fleet_grows_and_shrinks_and_keeps_its_members_after_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let no_regions: [&str; 0] = [];
    let start = || {
        let builder = Fleet::builder().nodes(2).spares(1).regions(no_regions);
        builder.dir(dir.path().join("fleet")).start()
    };
    let mut fleet = start().await?;
    let added = fleet.add_node().await?.id();
    fleet.wait_all_ready().await?;
    ensure!(added == 3 && !fleet.can_grow(), "expected node 3 to use the last spare; added node {added}");
    ensure!(fleet.add_node().await.is_err(), "a fourth node was added without a spare");
    fleet.remove_node(1).await?;
    fleet.wait_all_ready().await?;
    ensure!(fleet.node(1).is_err() && fleet.hops().get("n2->n1").is_err());
    fleet.shutdown().await?;
    let fleet = start().await?;
    let ids: Vec<u64> = fleet.nodes().iter().map(|node| node.id()).collect();
    ensure!(ids == [2, 3], "expected nodes 2 and 3 after the restart, got {ids:?}");

    // The leak scan finds a secret in a log.
    let token = fleet.token(Role::Service, "logged", "", &[]).await?;
    let mut log = OpenOptions::new().append(true).open(fleet.node(2)?.log())?;
    let honest = log.metadata()?.len();
    writeln!(log, "it came with {token}")?;
    let found = fleet.leaks().found;
    // Remove the planted secret, so that it does not appear in the suite's leak report.
    log.set_len(honest)?;
    ensure!(found.lines().count() == 1 && found.contains("n2.log"), "{found:?}");
    fleet.shutdown().await
}

async fn identity(fleet: &Fleet) -> Result<(String, Vec<String>)> {
    let cluster =
        fleet.api().cluster().get_cluster(reeve_client::v1::GetClusterRequest::default()).await?.into_inner();
    Ok((cluster.cluster_id, fleet.addresses()))
}
