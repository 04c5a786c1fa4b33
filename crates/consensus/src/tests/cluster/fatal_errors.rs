//! Tests that fatal errors stop a node, and that other errors do not.

use std::io;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use openraft::RaftSnapshotBuilder;
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use parking_lot::Mutex;
use reeve_domain::{Applied, Revision, State};
use reeve_storage::files;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::Cluster;
use crate::log::LogStore;
use crate::log::tail_check;
use crate::log::wal::vote_from_wal;
use crate::snapshot::SnapshotStore;
use crate::state_machine::{SharedState, StateMachine};
use crate::tests::storage::log_store::{append_all, begin_to_append, copy, entry};
use crate::tests::storage::snapshots::snapshot_at;
use crate::types::{SnapshotMeta, log_id};
use crate::{AppliedSink, Fatal, NotDurable};
use reeve_storage::envelope::EnvelopeKey;

/// The size of a log file. It is so small that the log starts a new file after a few records.
const CHUNK_BYTES: usize = 700;
/// Set in the child process of a test that runs itself in isolation.
const SUBPROCESS_ENV: &str = "REEVE_TEST_ALONE";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_a_raft_task_stops_the_node() {
    let cluster = Cluster::founded(1_000).await;
    let node = cluster.nodes[&1].consensus.clone();
    node.spawn(async { panic!("on purpose") });
    let why = cluster.end_of(1).await;
    assert!(why.contains("a Raft task panicked"), "{why}");

    cluster.ended.lock().clear();
    let gone = node.raft().with_raft_state(|_| panic!("on purpose")).await;
    assert!(gone.is_err());
    let why = cluster.end_of(1).await;
    assert!(why.contains("panicked"), "{why}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_orderly_shutdown_reports_no_fatal_error() {
    let mut cluster = Cluster::founded(1_000).await;
    cluster.stop(1).await;
    assert!(cluster.ended.lock().is_empty(), "{:?}", cluster.ended.lock());
}

/// A sink whose first `make_durable` fails with the given error.
struct FailingSink(Mutex<Option<NotDurable>>);

impl AppliedSink for FailingSink {
    fn applied(&self, _: &[Arc<Applied>]) {}

    fn installed(&self, _: &State) {}

    fn make_durable(&self, _: Revision) -> Result<(), NotDurable> {
        self.0.lock().take().map_or(Ok(()), Err)
    }
}

#[tokio::test]
async fn a_snapshot_is_retried_unless_the_archive_failed_permanently() {
    let full = || io::Error::from(io::ErrorKind::StorageFull);
    let failed = || io::Error::from_raw_os_error(5);
    let cases = [
        (NotDurable::Retryable(full()), false, false),
        (NotDurable::Ever(full()), false, true),
        (NotDurable::Ever(failed()), true, true),
    ];
    for (refusal, is_error, is_end) in cases {
        let (folder, ended) = (tempfile::tempdir().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let captured = ended.clone();
        let fatal = Fatal::new(move |why| captured.lock().push(why.to_owned()));
        let store =
            SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
        snapshot_at(&store, 10);
        let message = format!("{refusal:?}");
        let sink = Arc::new(FailingSink(Mutex::new(Some(refusal))));
        let best = store.best(None);
        let mut machine = StateMachine::begin(best, store.clone(), SharedState::new(), sink, fatal).unwrap();
        let built = machine.get_snapshot_builder().await.build_snapshot().await;
        assert_eq!(built.is_err(), is_error, "{message}");
        assert_eq!(!ended.lock().is_empty(), is_end, "{message}");
        assert_eq!(store.is_owed(), !is_error, "{message}");
        if let Ok(nothing) = built {
            assert_eq!(nothing.meta.last_log_id, None, "openraft ignores an empty snapshot");
            machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
            assert!(!store.is_owed(), "the retry succeeds");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_write_snapshots_keeps_running_and_retries() {
    // A snapshot is due after 41 entries, so the snapshot that finally succeeds covers at least index 40. It need not
    // cover all 70 writes, because it may have begun before the last write.
    let cluster = Cluster::founded(41).await;
    let folder = cluster.folder(1).join("snapshots");
    let aside = folder.with_extension("aside");
    std::fs::rename(&folder, &aside).unwrap();
    std::fs::write(&folder, b"no folder").unwrap();
    for number in 0..70 {
        cluster.region(1, &format!("r{number}"), None).await;
    }
    let node = &cluster.nodes[&1].consensus;
    cluster.wait_until(1, |node| node.owes_snapshot()).await;
    std::fs::remove_file(&folder).unwrap();
    std::fs::rename(&aside, &folder).unwrap();
    // The snapshot is retried without any further write.
    cluster.wait_until(1, |node| !node.owes_snapshot()).await;
    let (meta, _) = node.snapshots().newest().unwrap().unwrap();
    assert!(meta.last_log_id.unwrap().index >= 40);
    assert!(cluster.ended.lock().is_empty(), "{:?}", cluster.ended.lock());
}

/// If `LogStore` cannot create a file, it must raise the fatal error itself, so that the process exits with a code
/// that allows a restart. openraft would report only a generic log failure, which counts as permanent.
#[tokio::test]
async fn the_log_raises_a_fatal_error_if_it_cannot_create_a_file() {
    for what in ["a vote", "a cut", "a commit", "a purge"] {
        let (folder, ended) = (tempfile::tempdir().unwrap(), Arc::new(Mutex::new(String::new())));
        let captured = ended.clone();
        let fatal = Fatal::new(move |why| *captured.lock() = why.to_owned());
        let sealer = EnvelopeKey::new(&[1; 32]);
        let mut log = LogStore::open_in_chunks(folder.path(), sealer, fatal, CHUNK_BYTES).unwrap();
        append_all(&mut log, (1..60).map(entry).collect()).await;
        std::fs::remove_dir_all(folder.path().join("wal")).unwrap();
        for step in 1..59 {
            let written = match what {
                "a vote" => log.save_vote(&vote_from_wal(((step, 1), 0))).await,
                "a cut" => log.truncate_after(Some(log_id(1, 1, 59 - step))).await,
                "a commit" => log.save_committed(Some(log_id(1, 1, step))).await,
                _ => log.purge(log_id(1, 1, step)).await,
            };
            if written.is_err() {
                break;
            }
        }
        let why = ended.lock().clone();
        assert!(why.contains("the log cannot grow"), "{what}: {why:?}");
    }
}

/// The log's writer exits if it cannot remove an old file, and drops the flushes that are queued.
#[tokio::test]
async fn the_node_stops_when_the_log_writer_exits() {
    let folder = tempfile::tempdir().unwrap();
    let (sender, receiver) = channel();
    let fatal = Fatal::new(move |why| drop(sender.send(why.to_owned())));
    let sealer = EnvelopeKey::new(&[1; 32]);
    let mut log = LogStore::open_in_chunks(folder.path(), sealer, fatal, CHUNK_BYTES).unwrap();
    append_all(&mut log, (1..60).map(entry).collect()).await;
    let oldest = tail_check::chunks(&folder.path().join("wal")).unwrap().remove(0);
    std::fs::remove_file(oldest).unwrap();
    while log.flushing_for().is_some() {
        std::thread::yield_now();
    }

    // Block the flush that includes the purge. Release it only when another flush is queued after it.
    let (go, gate) = channel::<()>();
    let gate = Mutex::new(gate);
    log.tell(Arc::new(move |_, _| {
        gate.lock().recv().ok();
    }));
    log.purge(log_id(1, 1, 50)).await.unwrap();
    let first = begin_to_append(&mut log, vec![entry(60)]).await;
    let _behind = begin_to_append(&mut log, vec![entry(61)]).await;
    drop(go);
    first.await;
    let why = receiver.recv_timeout(Duration::from_secs(20));
    let why = why.expect("a node that can no longer flush must stop");
    assert!(why.contains("the log writer has stopped") && why.contains("No such file"), "{why}");
    let later = log.save_vote(&vote_from_wal(((2, 1), 0))).await;
    assert!(later.is_err(), "a later write must fail instead of hanging");
}

/// The limit on file descriptors applies to the whole process, so this test runs itself in a child process.
#[test]
fn a_snapshot_can_be_added_after_running_out_of_file_descriptors() {
    if std::env::var_os(SUBPROCESS_ENV).is_none() {
        let run = Command::new(std::env::current_exe().unwrap())
            .arg("a_snapshot_can_be_added_after_running_out_of_file_descriptors")
            .env(SUBPROCESS_ENV, "1")
            .output()
            .unwrap();
        assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stdout));
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    let meta = SnapshotMeta { last_log_id: Some(log_id(1, 1, 9)), ..Default::default() };
    let draft = store.writer(&meta).unwrap().finish().unwrap();
    let before = getrlimit(Resource::Nofile);
    let none = Rlimit { current: Some(0), ..before };
    setrlimit(Resource::Nofile, none).unwrap();
    let refused = store.take_in(&draft, &meta);
    setrlimit(Resource::Nofile, before).unwrap();
    assert!(files::is_wanting(&refused.unwrap_err()));
    store.take_in(&draft, &meta).unwrap();
}

#[test]
fn an_undeletable_old_snapshot_does_not_block_new_ones() {
    let folder = tempfile::tempdir().unwrap();
    let store = SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    // Create a directory with a snapshot's name. Pruning will fail when it tries to remove the directory as a file.
    std::fs::create_dir(folder.path().join("snapshot-0")).unwrap();
    for index in [10, 20, 30] {
        snapshot_at(&store, index);
    }
    let (newest, _) = store.newest().unwrap().unwrap();
    assert_eq!(newest.last_log_id, Some(log_id(1, 1, 30)));
}

/// Replaces a whole directory with an older copy, as restoring a backup or a VM snapshot does.
fn put_back(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(to).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => std::fs::remove_dir_all(path).unwrap(),
            false => std::fs::remove_file(path).unwrap(),
        }
    }
    for file in crate::tests::storage::log_store::walk(from) {
        let target = to.join(file.strip_prefix(from).unwrap());
        std::fs::create_dir_all(target.parent().unwrap()).unwrap();
        std::fs::copy(&file, target).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolled_back_node_stops_and_a_lagging_one_does_not() {
    let mut cluster = Cluster::of_three(1_000).await;
    let leader = cluster.leader().await;
    let away = if leader == 3 { 2 } else { 3 };
    cluster.stop(away).await;
    let older = copy(cluster.folder(away));
    for number in 0..5 {
        cluster.region(leader, &format!("r{number}"), None).await;
    }
    // The node lags, but still has everything that it acknowledged.
    cluster.start(away).await;
    let last = cluster.nodes[&leader].consensus.published().applied_index;
    cluster.wait_until(away, |node| node.published().applied_index >= last).await;
    for other in cluster.nodes.keys().filter(|id| **id != away) {
        cluster.wait_until(*other, |node| node.others().held_by(away) >= last).await;
    }
    assert!(cluster.ended.lock().is_empty(), "{:?}", cluster.ended.lock());

    cluster.stop(away).await;
    put_back(older.path(), cluster.folder(away));
    cluster.start(away).await;
    let why = cluster.end_of(away).await;
    assert!(why.contains("was rolled back") && why.contains("rejoin"), "{why}");
    // The other nodes keep working without the stopped node.
    cluster.region(leader, "after", None).await;
    assert!(cluster.ended.lock().iter().all(|(id, _)| *id == away));
}
