//! Starts and stops a task for each stream that the registry orders, and removes what no stream needs any more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use reeve_proto::v1::{StreamOrder, StreamReport, StreamState, SyncStreamsResponse};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{Instrument, info_span, warn};

use super::continuity::Continuity;
use super::{Lag, envelope, objects, slots, stream};
use crate::postgres::{Error, Instance};

/// A channel's stream starts for all its tenants at once.
const SNAPSHOTS_MAX: usize = 4;
/// A restore can bring back a database with the objects of a stream that is gone.
const SWEEP_EVERY: Duration = Duration::from_secs(30);

/// The streams of one primary. Dropping it stops them.
pub struct Runner {
    context: Arc<Context>,
    streams: BTreeMap<String, Running>,
    allowed_hosts: Vec<String>,
    /// When nothing was left over. `None`: something may be.
    swept: Option<Instant>,
    /// Databases by slot, as the isolation check knows them.
    registered: BTreeMap<String, String>,
}

/// What the tasks share.
pub(super) struct Context {
    pub host: Instance,
    pub continuity: Continuity,
    pub snapshots: Semaphore,
    /// A report should not wait for the next sync.
    pub news: Notify,
}

struct Running {
    /// As the task got it.
    order: StreamOrder,
    progress: Progress,
    task: JoinSet<()>,
}

/// What a stream's task has achieved. It outlives a pause.
#[derive(Clone, Default)]
pub(super) struct Progress(Arc<Mutex<Achieved>>);

#[derive(Default)]
pub(super) struct Achieved {
    pub report: StreamReport,
    /// Since when the sink lacks something, in microseconds since 1970.
    pub waiting_since: Option<i64>,
    /// The tables that were asked for and are left out, with the reasons.
    pub not_streamed: Option<String>,
}

impl Achieved {
    /// The report, whose error also names the tables that are left out.
    fn full_report(&self) -> StreamReport {
        let mut report = self.report.clone();
        if let Some(tables) = &self.not_streamed {
            let separator = if report.error.is_empty() { "" } else { "; " };
            report.error += &format!("{separator}not streamed: {tables}");
        }
        report
    }
}

impl Progress {
    pub(super) fn lock(&self) -> MutexGuard<'_, Achieved> {
        self.0.lock()
    }

    pub(super) fn position(&self) -> u64 {
        self.lock().report.position
    }

    pub(super) fn set(&self, state: StreamState, error: Option<&Error>) {
        let mut achieved = self.lock();
        achieved.report.set_state(state);
        achieved.report.error = error.map(Error::to_string).unwrap_or_default();
        if matches!(state, StreamState::Failing | StreamState::Paused) {
            achieved.waiting_since.get_or_insert_with(envelope::now);
        }
    }
}

impl Runner {
    pub fn new(host: Instance, continuity: Continuity) -> Runner {
        let context = Context {
            host,
            continuity,
            snapshots: Semaphore::new(SNAPSHOTS_MAX),
            news: Notify::new(),
        };
        Runner {
            context: Arc::new(context),
            streams: BTreeMap::new(),
            allowed_hosts: Vec::new(),
            swept: None,
            registered: BTreeMap::new(),
        }
    }

    /// Makes the running streams those of the response.
    pub async fn apply(&mut self, response: SyncStreamsResponse) {
        let wanted = response.streams.iter();
        let wanted: BTreeMap<_, _> = wanted
            .map(|order| (slots::name(order), order.tenant_id.clone()))
            .collect();
        if wanted != self.registered {
            self.swept = None;
            self.registered.extend(wanted.clone());
            // Before the first sweep, what an earlier run left is not listed yet.
            let is_listed = self.context.host.streams().registered.lock().is_some();
            if is_listed {
                self.context.continuity.register(self.registered.clone());
            }
        }
        let has_same_hosts = self.allowed_hosts == response.allowed_hosts;
        self.allowed_hosts = response.allowed_hosts;

        let mut former = std::mem::take(&mut self.streams);
        for order in response.streams {
            let (id, mut progress) = (order.stream_id.clone(), Progress::default());
            match former.remove(&id) {
                Some(running) if has_same_hosts && is_same_work(&running.order, &order) => {
                    self.streams.insert(id, running);
                    continue;
                }
                Some(mut running) => {
                    running.task.shutdown().await;
                    if running.order.generation == order.generation {
                        progress = running.progress;
                    }
                }
                None => {}
            }
            let running = self.start(order, progress);
            self.streams.insert(id, running);
        }
        for running in former.values_mut() {
            running.task.shutdown().await;
        }

        if self.swept.is_none_or(|at| at.elapsed() >= SWEEP_EVERY) {
            match self.sweep(wanted).await {
                Ok(()) => self.swept = Some(Instant::now()),
                Err(error) => warn!(%error, "cannot remove a former stream's slot or publications yet"),
            }
        }
    }

    /// One for each stream, with its present lag.
    pub async fn reports(&self) -> Vec<StreamReport> {
        if self.streams.is_empty() {
            return Vec::new();
        }
        let end = slots::flushed_lsn(&self.context.host).await.ok();
        let report = |running: &Running| {
            let mut achieved = running.progress.lock();
            let waited = achieved.waiting_since.map_or(0, |since| envelope::now() - since);
            achieved.report.lag_seconds = u64::try_from(waited / 1_000_000).unwrap_or_default();
            if let Some(end) = end.filter(|_| achieved.report.position > 0) {
                achieved.report.lag_bytes = end.saturating_sub(achieved.report.position);
            }
            achieved.full_report()
        };
        self.streams.values().map(report).collect()
    }

    /// As of the last [`Runner::reports`].
    pub(super) fn lags(&self) -> Vec<Lag> {
        let lag = |running: &Running| {
            let achieved = running.progress.lock();
            let is_measured = achieved.report.position > 0
                && matches!(
                    achieved.report.state(),
                    StreamState::Streaming | StreamState::Failing | StreamState::Paused
                );
            Lag {
                stream: running.order.stream_id.clone(),
                tenant: running.order.tenant_id.clone(),
                bytes: is_measured.then_some(achieved.report.lag_bytes),
                seconds: is_measured.then_some(achieved.report.lag_seconds),
                is_failing: matches!(
                    achieved.report.state(),
                    StreamState::Failing | StreamState::Refused
                ),
            }
        };
        self.streams.values().map(lag).collect()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.registered.is_empty()
    }

    pub(super) async fn has_news(&self) {
        self.context.news.notified().await;
    }

    fn start(&self, order: StreamOrder, progress: Progress) -> Running {
        {
            let mut achieved = progress.lock();
            achieved.report.stream_id.clone_from(&order.stream_id);
            achieved.report.generation = order.generation;
            achieved.report.accepted |= order.accepted || order.position > 0;
            achieved.report.position = achieved.report.position.max(order.position);
        }
        let mut task = JoinSet::new();
        if order.paused {
            progress.set(StreamState::Paused, None);
        } else {
            progress.set(StreamState::Pending, None);
            let hosts = self.allowed_hosts.clone();
            let work = stream::run(self.context.clone(), order.clone(), hosts, progress.clone());
            task.spawn(work.instrument(info_span!("stream", id = %order.stream_id)));
        }
        Running {
            order,
            progress,
            task,
        }
    }

    /// Drops the slots, and the objects in tenants' databases, of streams that are not in `wanted`.
    async fn sweep(&mut self, wanted: BTreeMap<String, String>) -> Result<(), Error> {
        let context = self.context.clone();
        let host = &context.host;
        let mut slots = slots::list(host).await?;
        slots.retain(|slot| !wanted.contains_key(&slot.name));
        let mut tenants = objects::installed(host).await?;
        tenants.retain(|tenant| !wanted.values().any(|own| own == tenant.as_str()));

        // They are no findings while they are being removed.
        for slot in &slots {
            self.registered.insert(slot.name.clone(), slot.database.clone());
        }
        for tenant in &tenants {
            self.registered.insert(tenant.to_string(), tenant.to_string());
        }
        context.continuity.register(self.registered.clone());

        let mut result = Ok(());
        for slot in &slots {
            result = result.and(slots::remove(host, &slot.name).await);
        }
        for tenant in &tenants {
            result = result.and(objects::uninstall(host, tenant).await);
        }
        result?;
        context.continuity.register(wanted.clone());
        self.registered = wanted;
        Ok(())
    }
}

/// Whether two orders differ only in what the task has reported itself.
fn is_same_work(running: &StreamOrder, latest: &StreamOrder) -> bool {
    let without_progress = |order: &StreamOrder| StreamOrder {
        position: 0,
        accepted: false,
        ..order.clone()
    };
    without_progress(running) == without_progress(latest)
}
