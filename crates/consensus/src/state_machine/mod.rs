//! The state machine: applies entries to one State and publishes it without a lock.

pub(crate) mod divergence;
pub(crate) mod progress;

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, RaftSnapshotBuilder};
use reeve_domain::{Applied, State, apply};
use reeve_storage::files;

use self::divergence::DivergenceCheck;
use self::progress::Progress;
use super::disk::DiskMonitor;
use super::runtime::{self, time};
use super::snapshot::{LoadedSnapshot, SnapshotFile, SnapshotStore};
use super::types::{C, Committed, LogId, SnapshotMeta, StoredMembership};
use super::{AppliedSink, Fatal, NotDurable, TimedEvent};
use crate::decode::decode;
use crate::mutant::Mutant;
use crate::propose::in_flight::InFlightRequests;
use crate::release;

/// The delay before retrying a snapshot installation that ran out of disk space or file descriptors.
const AGAIN: Duration = Duration::from_secs(1);

/// The state as readers see it.
#[derive(Clone, Debug, Default)]
pub struct PublishedState {
    pub state: State,
    /// The index of the last log entry that was applied to `state`.
    pub applied_index: u64,
}

/// The data that the state machine shares with readers and waiting tasks.
#[derive(Clone)]
pub(crate) struct SharedState {
    pub(crate) published: Arc<ArcSwap<PublishedState>>,
    /// Wakes the tasks that wait for an index or a revision, after the state is published.
    pub(crate) reached: Arc<AppliedProgress>,
}

#[derive(Default)]
pub(crate) struct AppliedProgress {
    pub(crate) index: Progress,
    pub(crate) revision: Progress,
    /// The last revision that may have changed an agent's work. See `is_same_work`.
    pub(crate) work: Progress,
}

impl SharedState {
    pub(crate) fn new() -> SharedState {
        SharedState { published: Arc::default(), reached: Arc::default() }
    }

    fn publish(&self, state: &State, applied_index: u64) {
        let before = self.published.swap(Arc::new(PublishedState { state: state.clone(), applied_index }));
        self.reached.index.reach(applied_index);
        self.reached.revision.reach(state.revision.0);
        if !is_same_work(&before.state, state) {
            self.reached.work.reach(state.revision.0);
        }
    }
}

/// Whether the parts of the State that affect agents are unchanged. The operations and the groups determine what an
/// agent must do, and the principals determine what it is allowed to do.
fn is_same_work(before: &State, after: &State) -> bool {
    before.operations.ptr_eq(&after.operations)
        && before.groups.ptr_eq(&after.groups)
        && before.principals.ptr_eq(&after.principals)
}

/// Implements openraft's state machine for the domain's State.
pub struct StateMachine {
    state: State,
    last: Option<LogId>,
    membership: StoredMembership,
    board: SharedState,
    store: SnapshotStore,
    sink: Arc<dyn AppliedSink>,
    fatal: Fatal,
    compare: Option<DivergenceCheck>,
    disk: Option<DiskMonitor>,
    under_way: InFlightRequests,
    /// The hashes of in-flight requests that are applied but not yet published.
    settled: Vec<u64>,
}

impl StateMachine {
    /// Starts from the newest snapshot, or from an empty State.
    pub(crate) fn begin(
        best: io::Result<LoadedSnapshot>,
        store: SnapshotStore,
        board: SharedState,
        sink: Arc<dyn AppliedSink>,
        fatal: Fatal,
    ) -> io::Result<StateMachine> {
        let mut machine = StateMachine {
            state: State::default(),
            last: None,
            membership: StoredMembership::default(),
            board,
            store,
            sink,
            fatal,
            compare: None,
            disk: None,
            under_way: InFlightRequests::default(),
            settled: Vec::new(),
        };
        if let Some((meta, state)) = best.map_err(|error| machine.stop_if_unknown(error))? {
            release::check(state.cluster.version).map_err(|why| machine.stop(why))?;
            machine.take_over(meta, state);
        }
        Ok(machine)
    }

    /// Sets the divergence check that receives the State at requested indexes.
    pub(crate) fn compare_with(&mut self, compare: DivergenceCheck) {
        self.compare = Some(compare);
    }

    /// Makes the state machine skip snapshots while this disk is full, because writing a snapshot would fail.
    pub(crate) fn stop_snapshots_on(&mut self, disk: DiskMonitor) {
        self.disk = Some(disk);
    }

    /// Sets the tracker of in-flight requests. The state machine removes each request from the tracker after publishing
    /// the request's result.
    pub(crate) fn settle(&mut self, under_way: InFlightRequests) {
        self.under_way = under_way;
    }

    fn take_over(&mut self, meta: SnapshotMeta, state: State) {
        self.last = meta.last_log_id;
        self.membership = meta.last_membership;
        self.state = state;
        self.sink.installed(&self.state);
        self.board.publish(&self.state, self.last.as_ref().map_or(0, |id| id.index));
    }

    /// Applies one command. An undecodable entry stops the node, because skipping it would make the State diverge.
    fn run(&mut self, index: u64, bytes: &[u8]) -> io::Result<Applied> {
        let mut entry = decode(index, bytes).map_err(|why| self.stop(why))?;
        if Mutant::ForgetRequest.is_injected() {
            entry.request = None;
        }
        // Catch panics, because openraft does not notice when its worker panics. The node would stay leader but never
        // respond.
        let applied = catch_unwind(AssertUnwindSafe(|| apply(&mut self.state, &entry)));
        if Mutant::StrayState.is_injected() && index == 30 {
            self.state.cluster.id.push('?');
        }
        self.settled.extend(self.under_way.hash_if_any(&entry));
        let applied = applied.map_err(|_| {
            self.stop(format!("log entry {index} could not be applied: the program panicked"))
        })?;
        // If the entry raised the cluster version beyond what this program supports, stop before publishing the State.
        release::check(self.state.cluster.version)
            .map_err(|why| self.stop(format!("log entry {index}: {why}")))?;
        Ok(applied)
    }

    /// Stops the node if the error shows that the snapshot comes from an incompatible release.
    fn stop_if_unknown(&self, error: io::Error) -> io::Error {
        if error.kind() == io::ErrorKind::Unsupported {
            self.fatal.raise(&error.to_string());
        }
        error
    }

    /// Passes the applied changes to the sink.
    fn tell(&self, applied: &[Arc<Applied>]) -> io::Result<()> {
        let delivered = catch_unwind(AssertUnwindSafe(|| self.sink.applied(applied)));
        delivered
            .map_err(|_| self.stop("applied changes could not be published: the program panicked".to_owned()))
    }

    fn stop(&self, why: String) -> io::Error {
        self.fatal.raise(&why);
        io::Error::new(io::ErrorKind::InvalidData, why)
    }
}

impl RaftStateMachine<C> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + openraft::OptionalSend,
    {
        let mut applied = Vec::new();
        let mut responders = Vec::new();
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let index = entry.log_id.index;
            let committed = match entry.payload {
                EntryPayload::Blank => {
                    if Mutant::ReuseRevision.is_injected() {
                        self.state.revision.0 = self.state.revision.0.saturating_sub(1);
                    }
                    self.nothing()
                }
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership);
                    self.nothing()
                }
                EntryPayload::Normal(payload) => {
                    let done = self.run(index, &payload.0)?;
                    let committed = Committed { revision: done.revision, outcome: done.outcome.clone() };
                    applied.push(Arc::new(done));
                    committed
                }
            };
            self.last = Some(entry.log_id);
            if let Some(compare) = self.compare.as_ref().filter(|compare| compare.is_wanted(index)) {
                compare.take(index, &self.state);
            }
            responders.extend(responder.map(|responder| (responder, committed)));
        }
        // Publish before responding, so that callers can read their own writes.
        if !applied.is_empty() {
            self.tell(&applied)?;
        }
        self.board.publish(&self.state, self.last.as_ref().map_or(0, |id| id.index));
        self.under_way.settled(self.settled.drain(..));
        for (responder, committed) in responders {
            responder.send(committed);
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        // Skip the snapshot on a full disk, unless `force` is set. openraft sets `force` at startup, and would panic
        // if that call returned `None`. If the forced snapshot fails, it is retried later.
        if !force && self.disk.as_ref().is_some_and(|disk| disk.health().full) {
            self.store.mark_overdue();
            return None;
        }
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let mut state = self.state.clone();
        if Mutant::ShortSnapshot.is_injected() {
            let end = state.regions.get_max().map(|(name, _)| name.clone());
            end.and_then(|name| state.regions.remove(&name));
        }
        SnapshotBuilder {
            meta: SnapshotMeta { last_log_id: self.last, last_membership: self.membership.clone() },
            state: Some(state),
            store: self.store.clone(),
            sink: self.sink.clone(),
            fatal: self.fatal.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> io::Result<()> {
        let began = Instant::now();
        let loaded = loop {
            let (store, snapshot, announced) = (self.store.clone(), snapshot.clone(), meta.last_log_id);
            let taken = runtime::spawn_blocking(move || take_in(&store, &snapshot, announced.as_ref()));
            match taken.await.map_err(io::Error::other)? {
                // Retry if disk space or file descriptors ran out. Returning the error would make openraft stop the
                // node.
                Err(error) if files::is_wanting(&error) => {
                    tracing::warn!(%error, "cannot install a snapshot; retrying");
                    time::sleep(AGAIN).await;
                }
                taken => break taken,
            }
        };
        let (read, state) = loaded.map_err(|error| self.stop_if_unknown(error))?;
        let former = self.board.published.load_full();
        self.take_over(read, state);
        // Freeing a whole State takes a while, and would delay votes and appends on this thread.
        runtime::spawn_blocking(move || drop(former));
        self.sink.timer()(TimedEvent::SnapshotInstall, began.elapsed());
        Ok(())
    }

    /// Returns the newest snapshot. Only the header is read here; the sender reads the rest later. This method must be
    /// fast, because openraft calls it for every attempt to send a snapshot, and applies no entries until it returns.
    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<openraft::alias::SnapshotOf<C, SnapshotFile>>> {
        let store = self.store.clone();
        let newest = runtime::spawn_blocking(move || store.newest()).await;
        match newest.map_err(io::Error::other)? {
            Ok(newest) => Ok(newest.map(|(meta, snapshot)| openraft::Snapshot { meta, snapshot })),
            // This error need not stop the node, because it can write a new snapshot from the State in memory.
            Err(error) => {
                tracing::warn!(%error, "the newest snapshot cannot be sent; a new one will be written");
                self.store.mark_overdue();
                let (meta, snapshot) = self.store.none();
                Ok(Some(openraft::Snapshot { meta, snapshot }))
            }
        }
    }
}

impl StateMachine {
    fn nothing(&self) -> Committed {
        Committed { revision: self.state.revision, outcome: Ok(reeve_domain::Answer::Done) }
    }
}

/// Loads and verifies a received snapshot, and only then adds it to the store.
fn take_in(
    store: &SnapshotStore,
    snapshot: &SnapshotFile,
    announced: Option<&LogId>,
) -> io::Result<(SnapshotMeta, State)> {
    let (read, state) = store.load(snapshot)?;
    if read.last_log_id.as_ref() != announced {
        let why = "the snapshot is not the one that was announced";
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    release::check(state.cluster.version).map_err(|why| io::Error::new(io::ErrorKind::Unsupported, why))?;
    store.take_in(snapshot, &read)?;
    Ok((read, state))
}

/// Writes a snapshot of a cloned State while the state machine keeps running.
pub struct SnapshotBuilder {
    meta: SnapshotMeta,
    /// `None` once `write` has been called.
    state: Option<State>,
    store: SnapshotStore,
    sink: Arc<dyn AppliedSink>,
    fatal: Fatal,
}

type Snapshot = openraft::alias::SnapshotOf<C, SnapshotFile>;

impl RaftSnapshotBuilder<C> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    /// openraft stops the node if this method returns an error, so only a disk failure is returned as an error. After
    /// any other error, this method marks the snapshot as overdue and returns an empty placeholder. openraft ignores
    /// the placeholder, and the log keeps its entries.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        match self.write().await {
            Err(error) if !files::has_failed(&error) => {
                tracing::warn!(%error, "cannot create a snapshot; retrying");
                self.store.mark_overdue();
                let (meta, snapshot) = self.store.none();
                Ok(openraft::Snapshot { meta, snapshot })
            }
            written => written,
        }
    }
}

impl SnapshotBuilder {
    /// Writes the snapshot. A disk failure stops the node, because earlier writes may be lost too.
    pub(crate) async fn write(&mut self) -> io::Result<Snapshot> {
        let began = Instant::now();
        // Move the cloned State to the background thread, so that it is dropped there too. Dropping it is slow, because
        // that frees the old version of everything that has changed since the clone.
        let state = self.state.take();
        let state = state.ok_or_else(|| io::Error::other("this snapshot was written before"))?;
        let (meta, store, sink) = (self.meta.clone(), self.store.clone(), self.sink.clone());
        let (is_behind, fatal) = (Mutant::ArchiveBehind.is_injected(), self.fatal.clone());
        let written = runtime::in_background(move || {
            let revision = state.revision;
            let make_durable = || match sink.make_durable(revision) {
                Err(NotDurable::Retryable(error)) => Err(error),
                Err(NotDurable::Ever(error)) => {
                    fatal.raise_for("the archive cannot be flushed", &error);
                    Err(error)
                }
                Ok(()) => Ok(()),
            };
            store
                .write(&meta, &state, || if is_behind { Ok(()) } else { make_durable() })
                .map(|snapshot| (meta, snapshot))
        });
        let written = written.await.map_err(io::Error::other)?;
        let (meta, snapshot) = written.inspect_err(|error| {
            if files::has_failed(error) {
                self.fatal.raise_for("a snapshot cannot be written", error);
            }
        })?;
        self.sink.timer()(TimedEvent::SnapshotWrite, began.elapsed());
        Ok(openraft::Snapshot { meta, snapshot })
    }
}
