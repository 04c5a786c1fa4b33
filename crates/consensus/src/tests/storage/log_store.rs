//! Tests of the log store alone, including openraft's storage suite.

use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, RaftLogReader};
use reeve_storage::envelope::EnvelopeKey;
use tempfile::TempDir;

use crate::log::LogStore;
use crate::snapshot::SnapshotStore;
use crate::state_machine::{SharedState, StateMachine};
use crate::types::{C, Entry, Payload, log_id};
use crate::{AppliedSink, Fatal, NotDurable};
use reeve_domain::{Applied, Revision, State};

pub(crate) struct NoopSink;

impl AppliedSink for NoopSink {
    fn applied(&self, _: &[Arc<Applied>]) {}

    fn installed(&self, _: &State) {}

    fn make_durable(&self, _: Revision) -> Result<(), NotDurable> {
        Ok(())
    }
}

pub(crate) fn panicking() -> Fatal {
    Fatal::new(|why| panic!("{why}"))
}

pub(crate) fn open(folder: &TempDir) -> (LogStore, StateMachine) {
    let sealer = EnvelopeKey::new(&[1; 32]);
    let log = LogStore::open(&folder.path().join("log"), sealer.clone(), panicking()).unwrap();
    let snapshots = SnapshotStore::open(folder.path().join("snapshots"), "test", sealer).unwrap();
    let machine = StateMachine::begin(
        snapshots.best(None),
        snapshots,
        SharedState::new(),
        Arc::new(NoopSink),
        panicking(),
    )
    .unwrap();
    (log, machine)
}

struct FreshStoreBuilder;

impl StoreBuilder<C, LogStore, StateMachine, TempDir> for FreshStoreBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), openraft::StorageError<C>> {
        let folder = tempfile::tempdir().unwrap();
        let (log, machine) = open(&folder);
        Ok((folder, log, machine))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_store_passes_openrafts_own_suite() {
    Suite::test_all(FreshStoreBuilder).await.unwrap();
}

pub(crate) fn entry(index: u64) -> Entry {
    let payload = EntryPayload::Normal(Payload(format!("hospital {index}").into_bytes().into()));
    Entry { log_id: log_id(1, 1, index), payload }
}

fn in_term(term: u64, index: u64) -> Entry {
    Entry { log_id: log_id(term, 1, index), ..entry(index) }
}

async fn append(log: &mut LogStore, indexes: std::ops::Range<u64>) {
    append_all(log, indexes.map(entry).collect()).await
}

pub(crate) async fn append_all(log: &mut LogStore, entries: Vec<Entry>) {
    begin_to_append(log, entries).await.await;
}

/// Appends entries, and returns a future that waits for their flush.
pub(crate) async fn begin_to_append(
    log: &mut LogStore,
    entries: Vec<Entry>,
) -> impl Future<Output = ()> + use<> {
    let (sender, receiver) = openraft::alias::AsyncRuntimeOf::<C>::oneshot_pair();
    log.append(entries, IOFlushed::signal(sender)).await.unwrap();
    async move { receiver.await.unwrap().unwrap() }
}

/// Creates a oneshot channel of openraft's async runtime.
trait OneshotPair {
    fn oneshot_pair<T: Send>() -> (
        <<Self as openraft::AsyncRuntime>::Oneshot as openraft::async_runtime::Oneshot>::Sender<T>,
        <<Self as openraft::AsyncRuntime>::Oneshot as openraft::async_runtime::Oneshot>::Receiver<T>,
    )
    where
        Self: openraft::AsyncRuntime;
}

impl<R: openraft::AsyncRuntime> OneshotPair for R {
    fn oneshot_pair<T: Send>() -> (
        <<R as openraft::AsyncRuntime>::Oneshot as openraft::async_runtime::Oneshot>::Sender<T>,
        <<R as openraft::AsyncRuntime>::Oneshot as openraft::async_runtime::Oneshot>::Receiver<T>,
    ) {
        <<R as openraft::AsyncRuntime>::Oneshot as openraft::async_runtime::Oneshot>::channel()
    }
}

#[tokio::test]
async fn flushed_data_survives_a_restart_and_is_encrypted() {
    let folder = tempfile::tempdir().unwrap();
    {
        let (mut log, _) = open(&folder);
        append(&mut log, 1..50).await;
        log.truncate_after(Some(log_id(1, 1, 40))).await.unwrap();
        append(&mut log, 41..45).await;
        log.save_vote(&crate::log::wal::vote_from_wal(((3, 2), 1))).await.unwrap();
        log.save_mark().unwrap();
    }
    let (mut log, _) = open(&folder);
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_log_id, Some(log_id(1, 1, 44)));
    let vote = log.read_vote().await.unwrap().unwrap();
    assert_eq!(crate::log::wal::vote_to_wal(&vote), ((3, 2), 1));
    let entries = log.try_get_log_entries(1..100).await.unwrap();
    assert_eq!(entries.len(), 44);
    assert_eq!(entries[43], entry(44));
    for file in walk(folder.path()) {
        let bytes = std::fs::read(&file).unwrap();
        assert!(!bytes.windows(8).any(|w| w == b"hospital"), "{} contains plaintext", file.display());
    }
}

#[tokio::test]
async fn a_read_for_replication_never_begins_after_a_gap() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = open(&folder);
    append(&mut log, 1..50).await;
    log.purge(log_id(1, 1, 30)).await.unwrap();
    assert_eq!(log.limited_get_log_entries(20, 50).await.unwrap(), Vec::new());
    let entries = log.limited_get_log_entries(31, 50).await.unwrap();
    assert_eq!(entries.first(), Some(&entry(31)));
    assert_eq!(entries.len(), 19);
}

#[tokio::test]
async fn a_log_that_ends_before_its_durable_watermark_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    {
        let (mut log, _) = open(&folder);
        append(&mut log, 1..20).await;
        log.save_mark().unwrap();
    }
    std::fs::remove_dir_all(folder.path().join("log/wal")).unwrap();
    let refused = LogStore::open(&folder.path().join("log"), EnvelopeKey::new(&[1; 32]), panicking());
    let error = refused.err().expect("a wiped log was opened").to_string();
    assert!(error.contains("rolled back"), "{error}");
}

/// Reopens a log, and returns its entries and its vote.
async fn reopened(folder: &std::path::Path) -> std::io::Result<(Vec<Entry>, Option<(u64, u64)>)> {
    let quiet = Fatal::new(|_| {});
    let mut log = LogStore::open(&folder.join("log"), EnvelopeKey::new(&[1; 32]), quiet)?;
    let entries = log.try_get_log_entries(0..1000).await?;
    let vote = log.read_vote().await?;
    Ok((entries, vote.map(|vote| crate::log::wal::vote_to_wal(&vote).0)))
}

pub(crate) fn copy(from: &std::path::Path) -> TempDir {
    let to = tempfile::tempdir().unwrap();
    for file in walk(from) {
        let copy = to.path().join(file.strip_prefix(from).unwrap());
        std::fs::create_dir_all(copy.parent().unwrap()).unwrap();
        std::fs::copy(&file, copy).unwrap();
    }
    to
}

fn wal_file(folder: &std::path::Path) -> std::path::PathBuf {
    let is_wal = |path: &std::path::PathBuf| path.extension().is_some_and(|e| e == "wal");
    walk(folder).into_iter().find(is_wal).unwrap()
}

#[tokio::test]
async fn a_lost_durable_vote_is_detected() {
    let folder = tempfile::tempdir().unwrap();
    {
        let (mut log, _) = open(&folder);
        append(&mut log, 1..5).await;
        let vote = crate::log::wal::vote_from_wal(((3, 2), 0));
        log.save_vote(&vote).await.unwrap();
        log.save_mark().unwrap();
    }
    let path = wal_file(folder.path());
    let whole = std::fs::read(&path).unwrap();
    std::fs::write(&path, &whole[..whole.len() - 1]).unwrap();
    let refused = reopened(folder.path()).await.unwrap_err().to_string();
    assert!(refused.contains("the last vote"), "{refused}");
}

#[tokio::test]
async fn a_command_of_a_later_format_stops_the_node() {
    use openraft::storage::RaftStateMachine;
    use reeve_domain::{Actor, Command, Stamp};
    let folder = tempfile::tempdir().unwrap();
    let snapshots =
        SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
    let message = Arc::new(parking_lot::Mutex::new(String::new()));
    let captured = message.clone();
    let fatal = Fatal::new(move |why| *captured.lock() = why.to_owned());
    let mut machine =
        StateMachine::begin(snapshots.best(None), snapshots, SharedState::new(), Arc::new(NoopSink), fatal)
            .unwrap();
    let mut later = reeve_domain::Entry {
        format: reeve_domain::machine::entry::FORMAT,
        stamp: Stamp(1),
        actor: Actor::Controller,
        principal_rev: 0,
        policy_rev: 0,
        request: None,
        seed: Default::default(),
        command: Command::CreateRegion(reeve_domain::group::Region {
            name: crate::tests::cluster::name("vn"),
            display_name: String::new(),
        }),
    };
    for (format, stops) in [(later.format, false), (later.format + 1, true)] {
        later.format = format;
        let payload = Payload(rmp_serde::to_vec_named(&later).unwrap().into());
        let entry = Entry { log_id: log_id(1, 1, 1), payload: EntryPayload::Normal(payload) };
        let applied = machine.apply(futures::stream::iter([Ok((entry, None))])).await;
        assert_eq!(applied.is_err(), stops, "format {format}");
    }
    assert!(message.lock().contains("layout 2 of an entry, with command CreateRegion"), "{}", message.lock());
}

#[tokio::test]
async fn a_torn_tail_is_truncated_but_a_log_damaged_in_the_middle_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    {
        let (mut log, _) = open(&folder);
        append(&mut log, 1..30).await;
    }
    let whole = std::fs::read(wal_file(folder.path())).unwrap();
    let with = |bytes: &[u8]| {
        let odd = copy(folder.path());
        std::fs::write(wal_file(odd.path()), bytes).unwrap();
        odd
    };
    for cut in [1, 40, 200] {
        let torn = with(&whole[..whole.len() - cut]);
        let (entries, _) = reopened(torn.path()).await.unwrap();
        assert!(!entries.is_empty() && entries.len() < 29, "{}", entries.len());
        assert_eq!(entries.last().unwrap().log_id.index, entries.len() as u64);
    }
    // Corrupt a payload's length, so that its record seems to extend past the end of the file.
    let mut damaged = 0;
    for at in 0..whole.len() - 200 {
        let mut bytes = whole.clone();
        bytes[at] |= 0x7f;
        if raft_log_would_cut(&bytes) {
            damaged += 1;
            let refused = reopened(with(&bytes).path()).await.unwrap_err().to_string();
            assert!(refused.contains("an intact record after it"), "byte {at}: {refused}");
        }
        if damaged == 8 {
            break;
        }
    }
    assert_eq!(damaged, 8, "too few corruptions looked like a torn tail");
}

/// Whether the first unreadable record seems to run past the end of the file, as a torn write does.
fn raft_log_would_cut(bytes: &[u8]) -> bool {
    use raft_log::codeq::Decode;
    let mut rest = bytes;
    while !rest.is_empty() {
        if let Err(error) = raft_log::RaftLogRecord::<crate::log::wal::Wal>::decode(&mut rest) {
            return error.kind() == std::io::ErrorKind::UnexpectedEof;
        }
    }
    false
}

#[tokio::test]
async fn random_appends_truncations_and_restarts_match_a_model() {
    let folder = tempfile::tempdir().unwrap();
    let mut model: Vec<Entry> = Vec::new();
    let mut chance = 7u64;
    for round in 0..25u64 {
        let (mut log, _) = open(&folder);
        assert_eq!(log.try_get_log_entries(0..10_000).await.unwrap(), model, "round {round}");
        for _ in 0..4 {
            chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let drawn = chance >> 33;
            if drawn.is_multiple_of(4) && !model.is_empty() {
                let keep = drawn as usize % model.len();
                model.truncate(keep);
                log.truncate_after(model.last().map(|entry| entry.log_id)).await.unwrap();
            } else {
                let next = model.len() as u64;
                let new: Vec<_> =
                    (next..next + drawn % 9 + 1).map(|index| in_term(round + 1, index)).collect();
                model.extend(new.clone());
                append_all(&mut log, new).await;
            }
        }
        if chance & (1 << 40) == 0 {
            log.save_mark().unwrap();
        }
    }
}

#[tokio::test]
async fn a_read_for_replication_is_limited_in_bytes() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = open(&folder);
    let large = |index| Entry {
        log_id: log_id(1, 1, index),
        payload: EntryPayload::Normal(Payload(vec![7; 1 << 20].into())),
    };
    append_all(&mut log, (0..12).map(large).collect()).await;
    let mut at = 0;
    while at < 12 {
        let read = log.limited_get_log_entries(at, 12).await.unwrap();
        assert!((1..=4).contains(&read.len()), "{}", read.len());
        assert_eq!(read[0].log_id.index, at);
        at += read.len() as u64;
    }
    assert_eq!(log.try_get_log_entries(0..12).await.unwrap().len(), 12);
}

#[tokio::test]
async fn entries_cannot_be_read_with_another_key() {
    let folder = tempfile::tempdir().unwrap();
    {
        let (mut log, _) = open(&folder);
        append(&mut log, 1..3).await;
    }
    let mut log =
        LogStore::open(&folder.path().join("log"), EnvelopeKey::new(&[2; 32]), panicking()).unwrap();
    let error = log.try_get_log_entries(1..3).await.unwrap_err();
    assert!(error.to_string().contains("log entry 1 is damaged"), "{error}");
}

pub(crate) fn walk(folder: &std::path::Path) -> Vec<std::path::PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { files.extend(walk(&path)) } else { files.push(path) }
    }
    files
}
