//! Nothing is acknowledged before it is flushed, and a node exits if its disk fails or loses data.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_chaos::invariants::{audit_chain_whole, nodes_agree};
use reeve_chaos::probes::strace::{self, Micros, Syscall, Trace};
use reeve_client::v1::{CreateRegionRequest, GetClusterRequest, ListRegionsRequest, Region, Role};
use reeve_local::{Builder, Fleet, Node, until};

const TIMEOUT: Duration = Duration::from_secs(60);
const WRITES: usize = 40;
/// The delay injected into each flush. If a node responded without waiting for the flush, the response would arrive
/// well before the flush ends.
const SLOW: Duration = Duration::from_millis(20);
/// A much longer flush delay. Even on a slow machine, a premature response arrives before such a flush ends.
const STANDSTILL: Duration = Duration::from_secs(2);
/// The exit code of a fatal error.
const FATAL: i32 = 70;
/// The exit code of a temporary failure, after which the node may be restarted.
const FOR_NOW: i32 = 75;

fn registry() -> Builder {
    let no_regions: [&str; 0] = [];
    Fleet::builder().regions(no_regions)
}

/// A registry that takes snapshots so often that `WRITES` writes trigger at least one.
fn snapshotting() -> Builder {
    registry().node_settings(toml::toml! {
        [raft]
        snapshot_entries = 20
    })
}

/// Runs one command that also writes an audit record.
async fn write(fleet: &Fleet, name: &str) -> Result<()> {
    fleet.token(Role::Service, name, "", &[]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_write_is_acknowledged_before_a_majority_has_flushed() -> Result<()> {
    let fleet = registry().start().await?;
    let early = early_answers(&fleet, WRITES, SLOW).await?;
    ensure!(early == 0, "{early} of {WRITES} writes were acknowledged before a majority had flushed");
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_answers_before_the_flush() -> Result<()> {
    let fleet = registry().node_env("REEVE_MUTANT", "answer_before_flush").start().await?;
    ensure!(early_answers(&fleet, 2, STANDSTILL).await? > 0, "the check missed the injected bug");
    fleet.shutdown().await
}

/// Makes writes one after another. Counts the writes that were acknowledged before two nodes had written and flushed
/// their logs.
async fn early_answers(fleet: &Fleet, writes: usize, flush: Duration) -> Result<usize> {
    let fault = format!("inject=fdatasync:delay_enter={}", flush.as_micros());
    let slow = ["-e", fault.as_str()];
    let attach = |node: &std::sync::Arc<Node>| {
        let pid = node.pid().unwrap_or_default();
        Trace::attach(pid, "write,writev,fdatasync", &slow)
    };
    let traces = fleet.nodes().iter().map(attach).collect::<Result<Vec<_>>>()?;
    let mut answered: Vec<(Micros, Micros)> = Vec::new();
    for n in 0..writes {
        let sent = strace::now();
        write(fleet, &format!("w-{n}")).await?;
        answered.push((sent, strace::now()));
    }
    let calls = traces.into_iter().map(Trace::end).collect::<Result<Vec<_>>>()?;
    let early = answered.iter().filter(|(sent, answered)| {
        let flushed = calls.iter().filter(|calls| has_flushed(calls, *sent, *answered));
        flushed.count() < 2
    });
    Ok(early.count())
}

fn has_flushed(calls: &[Syscall], sent: Micros, answered: Micros) -> bool {
    let log = |call: &&Syscall| call.is_ok && call.path.ends_with(".wal");
    let mut writes = calls.iter().filter(log).filter(|call| call.name != "fdatasync" && call.began >= sent);
    writes.any(|write| {
        let mut flushes = calls.iter().filter(log).filter(|call| call.name == "fdatasync");
        flushes.any(|flush| flush.began >= write.ended && flush.ended <= answered)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_log_flush_stops_the_node_and_is_not_retried() -> Result<()> {
    let fleet = registry().start().await?;
    write(&fleet, "before").await?;
    let victim = fleet.leader().await?;
    let fault = ["-e", "inject=fdatasync:error=EIO"];
    let trace = Trace::attach(victim.pid().unwrap_or_default(), "fdatasync", &fault)?;
    // The other nodes take over, and no acknowledged write is lost.
    for n in 0..5 {
        write(&fleet, &format!("while-{n}")).await?;
    }
    ended(victim).await?;
    let log = std::fs::read_to_string(victim.log())?;
    ensure!(
        log.contains("flush") && log.contains("Input/output error"),
        "the node's log does not give the reason"
    );
    let calls = trace.end()?;
    let flushes: Vec<_> = calls.iter().filter(|call| call.path.ends_with(".wal")).collect();
    ensure!(flushes.len() == 1 && !flushes[0].is_ok, "the flush was retried: {flushes:?}");

    victim.start()?;
    fleet.wait_all_ready().await?;
    nodes_agree::hold(&fleet).await?;
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_archive_block_flush_is_not_retried_and_loses_no_record() -> Result<()> {
    // Use a registry that takes no snapshot during the test. The node must exit at once, even without a snapshot.
    let failed = fail_archive(registry(), "blocks", "fdatasync:error=EIO").await?;
    ensure!(failed.is_once(FATAL, "Input/output error"), "{failed:?}");
    Ok(())
}

/// A thin-provisioned volume reports ENOSPC at flush time. The kernel then drops the pending writes, as it does after
/// an I/O error. The node must therefore not retry the flush, and must evict the file from the page cache.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enospc_on_archive_index_flush_is_not_retried_and_evicts_the_cached_pages() -> Result<()> {
    // sled flushes with `sync_file_range`, and the registry then calls `fdatasync`. Fail each in turn.
    for call in ["sync_file_range", "fdatasync"] {
        let failed = fail_archive(snapshotting(), "sled/db", &format!("{call}:error=ENOSPC")).await?;
        ensure!(failed.is_once(FOR_NOW, "No space left"), "{call}: {failed:?}");
        ensure!(failed.is_forgotten, "{call}: the next process would read cached pages that are not on disk");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_retries_a_flush() -> Result<()> {
    let planted = snapshotting().node_env("REEVE_MUTANT", "sync_again");
    let failed = fail_archive(planted, "sled/db", "fdatasync:error=ENOSPC").await?;
    ensure!(failed.tries > 1, "{failed:?}");
    Ok(())
}

/// How a node reacted when its flushes of a file failed.
#[derive(Debug)]
struct FlushFailure {
    tries: usize,
    /// Whether the node evicted the file from the page cache.
    is_forgotten: bool,
    status: Option<i32>,
    fatal_message: String,
}

impl FlushFailure {
    fn is_once(&self, status: i32, why: &str) -> bool {
        let says_why =
            self.fatal_message.contains("the archive cannot be flushed") && self.fatal_message.contains(why);
        self.tries == 1 && self.status == Some(status) && says_why
    }
}

/// Makes every flush of one file in a follower's archive fail, until the node exits or has twice failed to take a
/// snapshot. Then restarts the node if it exited, and checks that it has every audit record.
async fn fail_archive(registry: Builder, file: &str, fault: &str) -> Result<FlushFailure> {
    let fleet = registry.start().await?;
    let leader = fleet.leader().await?.id();
    let victim = fleet.node(if leader == 3 { 2 } else { 3 })?;
    let file = victim.data_dir().join("archive").join(file).display().to_string();
    let fault = ["-P", &file, "-e", &format!("inject={fault}")];
    let trace =
        Trace::attach(victim.pid().unwrap_or_default(), "fdatasync,sync_file_range,fadvise64", &fault)?;
    for n in 0..WRITES {
        write(&fleet, &format!("while-{n}")).await?;
    }
    let log = until("the node to exit or to retry the flush", TIMEOUT, async || {
        let has_ended = !victim.is_running();
        let log = std::fs::read_to_string(victim.log())?;
        Ok((has_ended || log.matches("cannot create a snapshot").count() > 1).then_some(log))
    })
    .await?;
    let calls = trace.end()?;
    let fatal_message = log.lines().find(|line| line.contains("this node cannot go on"));
    let failed = FlushFailure {
        tries: calls.iter().filter(|call| !call.is_ok).count(),
        is_forgotten: calls.iter().any(|call| call.name == "fadvise64"),
        status: victim.exit_code(),
        fatal_message: fatal_message.unwrap_or_default().to_owned(),
    };

    if !victim.is_running() {
        victim.start()?;
    }
    fleet.wait_all_ready().await?;
    audit_chain_whole::hold(&fleet).await?;
    fleet.shutdown().await?;
    Ok(failed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_a_lost_or_rolled_back_folder_refuses_to_start() -> Result<()> {
    let fleet = registry().start().await?;
    let leader = fleet.leader().await?.id();
    let victim = fleet.node(if leader == 3 { 2 } else { 3 })?;
    let data = victim.data_dir();

    // Roll the node's Raft log back, so that it lacks a few writes that the node has already acknowledged.
    victim.stop().await?;
    let older = tempfile::tempdir()?;
    copy(&data.join("wal"), &older.path().join("wal"))?;
    victim.start()?;
    fleet.wait_all_ready().await?;
    for n in 0..5 {
        write(&fleet, &format!("later-{n}")).await?;
    }
    nodes_agree::hold(&fleet).await?;
    victim.stop().await?;
    let newer = tempfile::tempdir()?;
    copy(&data.join("wal"), &newer.path().join("wal"))?;
    put_back(&older.path().join("wal"), &data.join("wal"))?;
    refuses(victim, "rolled back").await?;

    // Once its current log is put back, the node starts again.
    put_back(&newer.path().join("wal"), &data.join("wal"))?;
    victim.start()?;
    fleet.wait_all_ready().await?;

    // Delete everything in the data folder except the node id.
    victim.kill9()?;
    for entry in std::fs::read_dir(data)? {
        let path = entry?.path();
        match path.is_dir() {
            true => std::fs::remove_dir_all(&path)?,
            false if path.ends_with("node_id") => {}
            false => std::fs::remove_file(&path)?,
        }
    }
    refuses(victim, "lost its data").await?;
    write(&fleet, "without-it").await?;
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restoring_an_old_copy_of_a_nodes_folder_loses_no_acknowledged_write() -> Result<()> {
    restore_an_old_copy_of_a_folder(registry()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_catches_injected_bug_that_trusts_a_restored_folder() -> Result<()> {
    let planted = registry().node_env("REEVE_MUTANT", "ignore_rollback");
    let noticed = restore_an_old_copy_of_a_folder(planted).await.err();
    let noticed = noticed.map(|error| format!("{error:#}"));
    ensure!(noticed.as_ref().is_some_and(|message| message.contains("is gone")), "{noticed:?}");
    Ok(())
}

/// Restores an old copy of a node's entire folder. The copy includes the file that records how far the log was flushed,
/// so the node cannot detect the rollback by itself.
///
/// After the restore, the latest acknowledged writes exist only on the old leader, which the test kills. The third
/// node missed those writes. But it had earlier recorded the restored node's log position, and that record reveals the
/// rollback.
async fn restore_an_old_copy_of_a_folder(registry: Builder) -> Result<()> {
    let fleet = registry.start().await?;
    let up = fleet.leader().await?;
    let others: Vec<_> = fleet.nodes().iter().filter(|node| node.id() != up.id()).collect();
    let (victim, third) = (others[0], others[1]);
    let older = tempfile::tempdir()?;
    victim.stop().await?;
    copy(victim.data_dir(), older.path())?;
    victim.start()?;
    fleet.wait_all_ready().await?;
    make_region(up, "known-to-all").await?;
    nodes_agree::hold(&fleet).await?;
    let held = applied(victim).await?;
    until("the third node to record the log position of the victim", TIMEOUT, async || {
        let note = std::fs::read(third.data_dir().join("others.json")).unwrap_or_default();
        let note: serde_json::Value = serde_json::from_slice(&note).unwrap_or_default();
        let upto = note["held"][victim.id().to_string()].as_u64();
        Ok((upto >= Some(held)).then_some(()))
    })
    .await?;
    third.kill9()?;
    let acked = ["a", "b", "c"].map(|name| format!("acked-{name}"));
    for name in &acked {
        make_region(up, name).await?;
    }

    victim.stop().await?;
    up.kill9()?;
    put_back(older.path(), victim.data_dir())?;
    third.start()?;
    victim.start()?;
    let mut tries = 0;
    until("the restored node to exit", TIMEOUT, async || {
        tries += 1;
        if make_region(third, &format!("probe-{tries}")).await.is_ok() {
            let there = regions(third).await?;
            let gone = acked.iter().find(|name| !there.contains(name));
            ensure!(gone.is_none(), "{gone:?} is gone, although it was acknowledged: {there:?}");
        }
        Ok((!victim.is_running()).then_some(()))
    })
    .await?;
    ensure!(victim.exit_code() == Some(FATAL), "the node exited with {:?}", victim.exit_code());
    let log = std::fs::read_to_string(victim.log())?;
    ensure!(
        log.contains("was rolled back") && log.contains("rejoin"),
        "the node's log does not give the reason"
    );
    refuses(victim, "was rolled back").await?;

    up.start()?;
    until("writes to succeed again", TIMEOUT, async || {
        Ok(make_region(third, "after").await.is_ok().then_some(()))
    })
    .await?;
    let there = regions(third).await?;
    for name in acked {
        ensure!(there.contains(&name), "{name} is gone: {there:?}");
    }
    fleet.shutdown().await
}

async fn make_region(node: &Node, name: &str) -> Result<()> {
    let region = CreateRegionRequest {
        request_id: reeve_client::request_id(),
        region: Some(Region { name: name.to_owned(), ..Default::default() }),
        ..Default::default()
    };
    let mut request = tonic::Request::new(region);
    request.set_timeout(Duration::from_secs(5));
    node.api().groups().create_region(request).await?;
    Ok(())
}

async fn regions(node: &Node) -> Result<Vec<String>> {
    let answer = node.api().groups().list_regions(ListRegionsRequest::default()).await?;
    Ok(answer.into_inner().regions.into_iter().map(|region| region.name).collect())
}

async fn applied(node: &Node) -> Result<u64> {
    let answer = node.api().cluster().get_cluster(GetClusterRequest::default()).await?;
    Ok(answer.into_inner().applied_index)
}

async fn refuses(node: &Node, why: &str) -> Result<()> {
    node.start()?;
    ended(node).await?;
    let log = std::fs::read_to_string(node.log())?;
    ensure!(log.contains(why), "{why:?} is missing from the node's log");
    Ok(())
}

/// Waits until a node exits with a fatal error.
async fn ended(node: &Node) -> Result<()> {
    until("the node to exit", TIMEOUT, async || Ok((!node.is_running()).then_some(()))).await?;
    ensure!(node.exit_code() == Some(FATAL), "the node exited with {:?}", node.exit_code());
    Ok(())
}

fn put_back(from: &Path, to: &Path) -> Result<()> {
    std::fs::remove_dir_all(to)?;
    copy(from, to)
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy(&entry.path(), &target)?,
            false => drop(std::fs::copy(entry.path(), target)?),
        }
    }
    Ok(())
}
