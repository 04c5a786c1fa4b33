//! A node detects damaged archives, snapshots and data folders, and recovers the data from the other nodes.

use anyhow::{Context, Result, ensure};
use reeve_chaos::faults::disk::bit_flips::{flip, used};
use reeve_chaos::invariants::audit_chain_whole;
use reeve_chaos::probes::metrics::metric;
use reeve_local::until;

use crate::disk::corruption::{
    TIMEOUT, cluster, files, follower, log, output_text, registry, run, same_everywhere, write,
};

const DAMAGE: &str = "found damaged data on the disk";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_archive_is_repaired_from_the_other_nodes() -> Result<()> {
    let fleet = registry().start().await?;
    write(&fleet, "w", 40).await?;
    let victim = follower(&fleet).await?;
    let mut noticed = 0;
    for part in 1..6 {
        write(&fleet, &format!("p{part}"), 5).await?;
        victim.stop().await?;
        let db = victim.data_dir().join("archive/sled/db");
        flip(&db, used(&db)? * part / 6, part)?;
        let before = log(victim)?.len();
        victim.start()?;
        fleet.wait_all_ready().await?;
        audit_chain_whole::hold(&fleet).await?;
        let text = log(victim)?.split_off(before);
        noticed += usize::from(text.contains(DAMAGE) && text.contains("archive/sled/"));
    }
    ensure!(noticed > 0, "no flipped bit was detected; all flips may have hit unused data");
    same_everywhere(&fleet).await?;
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn block_corrupted_at_run_time_is_reported_and_fetched_again() -> Result<()> {
    let fleet = registry().start().await?;
    write(&fleet, "w", 40).await?;
    audit_chain_whole::hold(&fleet).await?;
    let victim = follower(&fleet).await?;
    let blocks = victim.data_dir().join("archive/blocks");
    flip(&blocks, used(&blocks)? / 2, 3)?;
    until("the damage to be logged", TIMEOUT, async || {
        let text = log(victim)?;
        Ok((text.contains(DAMAGE) && text.contains("archive/blocks, from byte")).then_some(()))
    })
    .await?;
    fleet.wait_all_ready().await?;
    audit_chain_whole::hold(&fleet).await?;
    let aside = files(victim.data_dir(), |name| name.starts_with("archive.aside"))?;
    ensure!(aside.is_empty(), "the whole archive was set aside because of one block");
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_archives_open_in_the_background_without_losing_records() -> Result<()> {
    let fleet = registry().start().await?;
    write(&fleet, "before", 30).await?;
    for node in fleet.nodes() {
        node.stop().await?;
    }
    for node in fleet.nodes() {
        // Pad the archive's file, so that it is large enough to be opened in the background.
        let db = node.data_dir().join("archive/sled/db");
        std::fs::File::options().write(true).open(db)?.set_len(129 << 20)?;
        node.start()?;
    }
    fleet.wait_all_ready().await?;
    write(&fleet, "after", 30).await?;
    audit_chain_whole::hold(&fleet).await?;
    for node in fleet.nodes() {
        let text = log(node)?;
        ensure!(text.contains("the archive is open") && !text.contains(DAMAGE), "{text}");
    }
    same_everywhere(&fleet).await?;
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_snapshot_is_set_aside_by_the_scrub_and_at_startup() -> Result<()> {
    let fleet = registry().start().await?;
    write(&fleet, "w", 60).await?;
    let victim = follower(&fleet).await?;
    let folder = victim.data_dir().join("snapshots");
    let whole = || files(&folder, |name| !name.contains('.'));
    until("two snapshots", TIMEOUT, async || Ok((whole()?.len() == 2).then_some(()))).await?;

    // Damage a snapshot while the node runs. The scrub must find the damage, and the node must write a new snapshot.
    let newest = whole()?.pop().context("no snapshot")?;
    let middle = std::fs::metadata(&newest)?.len() as usize / 2;
    flip(&newest, middle, 3)?;
    until("a snapshot in place of the damaged one", TIMEOUT, async || {
        let aside = files(&folder, |name| name.ends_with(".damaged"))?.len();
        // The new snapshot has the same index as the damaged one, or a later index if a snapshot was already in
        // progress.
        Ok((aside == 1 && whole()?.pop() >= Some(newest.clone())).then_some(()))
    })
    .await?;
    let since = "reeve_data_damage_last_timestamp_seconds{part=\"snapshots\"}";
    until("the metric to report the damage", TIMEOUT, async || {
        Ok((metric(victim, since).await? != "0").then_some(()))
    })
    .await?;
    let stats = cluster(victim).await?.vitals.context("no vitals")?;
    let parts: Vec<_> = stats.damages.iter().map(|damage| &damage.part).collect();
    ensure!(parts == ["snapshots"], "{parts:?}");
    let text = log(victim)?;
    let named = newest.file_name().context("no file name")?.to_string_lossy().into_owned();
    ensure!(
        text.contains(DAMAGE) && text.contains(&named) && text.contains("from byte"),
        "the log does not name the damaged snapshot"
    );

    // Damage a snapshot while the node is stopped. At startup, the node must fall back to an older snapshot.
    write(&fleet, "more", 60).await?;
    until("two snapshots again", TIMEOUT, async || Ok((whole()?.len() == 2).then_some(()))).await?;
    victim.stop().await?;
    let newest = whole()?.pop().context("no snapshot")?;
    flip(&newest, 20, 4)?;
    victim.start()?;
    fleet.wait_all_ready().await?;
    ensure!(newest.with_extension("damaged").exists(), "the damaged snapshot was not set aside");
    write(&fleet, "after", 3).await?;
    same_everywhere(&fleet).await?;
    audit_chain_whole::hold(&fleet).await?;
    fleet.shutdown().await
}

/// Flips each bit of the files that hold a node's id, one at a time. The node must refuse to start, and name the file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flipped_bit_in_a_node_id_file_is_reported_with_the_file_name() -> Result<()> {
    let fleet = registry().nodes(2).start().await?;
    let node = fleet.node(2)?;
    node.stop().await?;
    let file = node.data_dir().join("node_id");
    let whole = std::fs::read(&file)?;
    ensure!(whole == b"2", "{whole:?}");
    for bit in 0..8 {
        std::fs::write(&file, [whole[0] ^ (1 << bit)])?;
        let started = run(&fleet, 2, &["run"]).await?;
        let why = output_text(&started);
        ensure!(!started.status.success() && why.contains("node_id"), "bit {bit}: {why}");
    }
    std::fs::write(&file, whole)?;

    // Simulate a node that has rejoined, and whose configuration still has its former id.
    let former = node.data_dir().join("former_ids.json");
    std::fs::write(&former, "[7]")?;
    let had_seven = ["--set", "node_id=7", "run"];
    for (at, bit) in (0..3).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        let mut odd = *b"[7]";
        odd[at] ^= 1 << bit;
        std::fs::write(&former, odd)?;
        let started = run(&fleet, 2, &had_seven).await?;
        let why = output_text(&started);
        ensure!(!started.status.success() && why.contains("former_ids.json"), "byte {at} bit {bit}: {why}");
    }
    std::fs::remove_file(&former)?;
    node.start()?;
    fleet.wait_all_ready().await?;
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_rejects_a_folder_that_is_in_use_or_belongs_to_another_cluster() -> Result<()> {
    let fleet = registry().nodes(1).start().await?;
    let second = run(&fleet, 1, &["run"]).await?;
    let why = output_text(&second);
    ensure!(!second.status.success() && why.contains("another process uses"), "{why}");
    write(&fleet, "unharmed", 3).await?;

    let other = registry().cluster("clinic").nodes(1).start().await?;
    let stranger = other.node(1)?;
    stranger.stop().await?;
    fleet.node(1)?.stop().await?;
    let folder = stranger.data_dir().display().to_string();
    let taken = run(&fleet, 1, &["--set", &format!("data_dir={folder}"), "run"]).await?;
    let why = output_text(&taken);
    ensure!(!taken.status.success(), "the node ran on another cluster's folder");
    ensure!(why.contains("belongs to node 1 of cluster clinic") && why.contains("owner.json"), "{why}");
    stranger.start()?;
    other.wait_all_ready().await?;
    other.shutdown().await?;
    fleet.shutdown().await
}
