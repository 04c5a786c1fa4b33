//! Periodically rereads this node's log and snapshots to detect corruption on disk.

use std::io;
use std::time::{Duration, Instant};

use futures::FutureExt;
use openraft::storage::RaftStateMachine;
use tokio_util::sync::CancellationToken;

use crate::Consensus;
use crate::damage::{DamageList, DataDirPart};
use crate::log::tail_check;
use crate::state_machine::StateMachine;
use crate::threads::in_background;

/// The `pause` function sleeps in steps of at most this length, and checks for a shutdown between the steps.
const REST_MAX: Duration = Duration::from_millis(50);

impl Consensus {
    /// The damage found in the log and the snapshots.
    pub fn damages(&self) -> &DamageList {
        self.snapshots().damages()
    }

    /// Rereads the log, at a rate of at most `bytes_per_second`.
    ///
    /// A damaged log does not stop the running node, which serves from its in-memory `State`. The damage is still
    /// reported, because the node would refuse to load this log at its next start.
    pub async fn check_log(&self, bytes_per_second: u64) -> io::Result<()> {
        let (folder, damages) = (self.0.settings.data_dir.join("wal"), self.damages().clone());
        let (stop, sealer) = (self.0.stop.clone(), self.snapshots().sealer().clone());
        let checked = in_background(move || {
            tail_check::check(
                &folder,
                &sealer,
                |bytes| pause(&stop, bytes, bytes_per_second),
                |location| damages.found(DataDirPart::Log, location),
            )
        });
        checked.await?
    }

    /// Rereads the snapshots. If one is damaged, writes a new snapshot to replace it.
    pub async fn check_snapshots(&self, bytes_per_second: u64) -> io::Result<()> {
        let (store, stop) = (self.snapshots().clone(), self.0.stop.clone());
        let check_snapshots = move || store.check(|bytes| pause(&stop, bytes, bytes_per_second));
        let damaged = in_background(check_snapshots).await??;
        match damaged.is_empty() {
            true => Ok(()),
            false => self.make_another_snapshot().await,
        }
    }

    /// Writes a snapshot of the State in memory, and returns once the file has its final name.
    async fn make_another_snapshot(&self) -> io::Result<()> {
        let builder = self.raft().with_state_machine(|machine: &mut StateMachine| {
            // Creating the builder only clones data in memory, so the future is ready at once.
            let builder = machine.try_create_snapshot_builder(true).now_or_never().flatten();
            Box::pin(std::future::ready(builder))
        });
        let builder = builder.await.map_err(io::Error::other)?;
        let full = || {
            io::Error::other("the disk is full: a damaged snapshot cannot be replaced until space is freed")
        };
        builder.ok_or_else(full)?.write().await.map(drop)
    }
}

/// Enforces the rate limit by sleeping for `bytes / bytes_per_second` seconds. Fails if the node is stopping.
fn pause(stop: &CancellationToken, bytes: u64, bytes_per_second: u64) -> io::Result<()> {
    let long = Duration::from_secs_f64(bytes as f64 / bytes_per_second.max(1) as f64);
    let end = Instant::now() + long;
    loop {
        if stop.is_cancelled() {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "this node is stopping"));
        }
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        std::thread::sleep(left.min(REST_MAX));
    }
}
