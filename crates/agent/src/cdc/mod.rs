//! Change data capture: sends a tenant's existing rows, and then every change, to an HTTP endpoint or NATS JetStream.
//!
//! ```text
//! registry ◄─ SyncStreams ─► Runner ─► one task for each stream:
//!
//! snapshot (COPY, as ctl_dump) ─┐
//!                               ├─► envelope ─► batches ─► wait until safe ─► sink ─► position ─► slot, registry
//! slot ─► pgoutput ─► changes ──┘
//! ```
//! `continuity` decides what is safe to send, and whether a stream can continue where it stopped. A stream that starts
//! over with a new snapshot begins a new generation. Each generation has its own replication slot.
//!
//! All streams of a tenant share two publications and four event triggers; see `objects`. On an external server,
//! streams poll the catalogs (see `polling`) instead of using event triggers, and `timeline` detects the provider's
//! failovers.
//!
//! After a schema change or an edit of the stream, `outdated` and `resend` send the affected tables again, while the
//! other tables keep streaming.
//!
//! When a tenant moves, `departure` and `arrival` let its streams continue on the target without a gap. `arrival`
//! also starts the streams of a new tenant before its first write.

pub(crate) mod arrival;
pub mod continuity;
mod delivery;
pub(crate) mod departure;
mod progress;
mod resend;
mod runner;
mod sink;
mod snapshot;
mod stream;
mod timeline;

pub use self::runner::Runner;

use std::sync::atomic::Ordering;
use std::time::Duration;

use reeve_client::grpc::Api;
use reeve_proto::v1::SyncStreamsRequest;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use self::continuity::Continuity;
use crate::hosting::Hosting;

const SYNC_EVERY: Duration = Duration::from_secs(1);
/// The sync interval in a group without streams.
const IDLE_SYNC_EVERY: Duration = Duration::from_secs(60);
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

/// How far one stream is behind, for metrics.
#[derive(Clone, Debug)]
pub struct Lag {
    pub stream: String,
    pub tenant: String,
    /// `None` until the snapshot is complete.
    pub bytes: Option<u64>,
    /// `None` while the snapshot is making progress.
    pub seconds: Option<u64>,
    pub is_failing: bool,
}

/// Starts a task that fetches the list of change streams from the registry and runs those streams. The streams run
/// only while this member may send changes.
pub fn start(hosting: impl Into<Hosting>, api: Api, continuity: Continuity) -> watch::Receiver<Vec<Lag>> {
    let (publish, lags) = watch::channel(Vec::new());
    let hosting = hosting.into();
    let tasks = hosting.tasks().clone();
    tasks.spawn("change streams", async move {
        loop {
            let work = sync(&hosting, &api, &continuity, &publish);
            continuity.while_sending(work).await;
            publish.send_replace(Vec::new());
        }
    });
    lags
}

/// Sends the streams' reports to the registry and applies its responses, in an endless loop. Cancelling this future
/// stops the streams.
async fn sync(hosting: &Hosting, api: &Api, continuity: &Continuity, publish: &watch::Sender<Vec<Lag>>) {
    let mut runner = Runner::new(hosting.clone(), continuity.clone());
    let mut synced = None::<Instant>;
    loop {
        let is_due = synced.is_none_or(|at| at.elapsed() >= IDLE_SYNC_EVERY);
        let has_new_streams = hosting.streams().has_new_streams.load(Ordering::SeqCst);
        if is_due || has_new_streams || hosting.has_streams() || !runner.is_idle() {
            synced = Some(Instant::now());
            let request = SyncStreamsRequest { reports: runner.reports().await, epoch: continuity.epoch() };
            publish.send_replace(runner.lags());
            let mut agents = api.agents();
            match timeout(SYNC_TIMEOUT, agents.sync_streams(request)).await {
                Ok(Ok(response)) => runner.apply(response.into_inner()).await,
                failed => debug!(error = ?failed.map(Result::err), "SyncStreams failed"),
            }
        }
        tokio::select! {
            () = sleep(SYNC_EVERY) => {}
            () = runner.has_news() => {}
        }
    }
}
