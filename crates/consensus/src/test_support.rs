//! A state machine that runs without Raft. Other crates use it to test their [`AppliedSink`].

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, RaftSnapshotBuilder};
use reeve_domain::State;
use reeve_storage::envelope::EnvelopeKey;

use super::fatal::Fatal;
use super::snapshot::SnapshotStore;
use super::state_machine::{SharedState, StateMachine};
use super::traits::AppliedSink;
use super::types::{Entry, Payload, log_id};

/// A state machine that applies entries and writes snapshots on demand.
pub struct StandaloneStateMachine {
    machine: StateMachine,
    board: SharedState,
}

impl StandaloneStateMachine {
    /// Starts from the newest snapshot in the folder, if there is one.
    pub fn open(folder: PathBuf, key: EnvelopeKey, sink: Arc<dyn AppliedSink>) -> io::Result<Self> {
        let snapshots = SnapshotStore::open(folder, "test", key)?;
        let board = SharedState::new();
        let fatal = Fatal::new(|why| panic!("{why}"));
        let machine = StateMachine::begin(snapshots.best(None), snapshots, board.clone(), sink, fatal)
            .map_err(io::Error::other)?;
        Ok(Self { machine, board })
    }

    /// A function that returns the latest published state.
    pub fn state_reader(&self) -> impl Fn() -> Arc<State> + Send + Sync + use<> {
        let board = self.board.clone();
        move || Arc::new(board.published.load().state.clone())
    }

    /// Applies an entry as if it had been committed at this index.
    pub async fn apply(&mut self, index: u64, entry: &reeve_domain::Entry) -> io::Result<()> {
        let payload = reeve_codec::entry::encode(entry)?;
        let entry =
            Entry { log_id: log_id(1, 1, index), payload: EntryPayload::Normal(Payload(payload.into())) };
        self.machine.apply(futures::stream::iter([Ok((entry, None))])).await
    }

    /// Writes a snapshot of everything applied so far.
    pub async fn snapshot(&mut self) -> io::Result<()> {
        let mut builder = self.machine.get_snapshot_builder().await;
        builder.build_snapshot().await.map(drop)
    }
}
