//! Runs a task for each change stream that the registry assigns to this agent, and drops the slots and objects of
//! removed streams. The registry describes each stream in an "order" (a `StreamOrder`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::cdc::polling::{self, Poller};
use reeve_database::cdc::{RESEND_SUFFIX, objects, slots};
use reeve_host::stream_cleanup;
use reeve_proto::v1::{StreamOrder, StreamReport, StreamRules, StreamState, SyncStreamsResponse};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{Instrument, info_span, warn};

use super::continuity::{Continuity, FELL_BEHIND};
use super::progress::Progress;
use super::sink::Sink;
use super::{Lag, arrival, stream};
use crate::hosting::Hosting;

/// The maximum number of concurrent snapshots. A stream can be defined for a whole migration channel. It then starts
/// for all of the channel's tenants at once, and each tenant needs a snapshot.
pub(super) const SNAPSHOTS_MAX: usize = 4;
/// How often the runner looks for the slots and objects of deleted streams. This sweep is periodic because a restore
/// can bring back a database that still has such objects.
const SWEEP_EVERY: Duration = Duration::from_secs(30);

/// Runs the streams of one primary. Dropping the runner stops the streams.
pub struct Runner {
    context: Arc<Context>,
    streams: BTreeMap<String, Running>,
    allowed_hosts: Vec<String>,
    /// When the last sweep succeeded. `None`: a sweep is due.
    swept: Option<Instant>,
    /// Maps each stream's slot name to the stream's database. The isolation check gets a copy of this map, and does
    /// not report the slots in it.
    registered: BTreeMap<String, String>,
    /// Releases the WAL that is retained for the streams of tenants that are being moved or imported here.
    release: JoinSet<()>,
}

/// The state that all stream tasks share.
pub(super) struct Context {
    pub hosting: Hosting,
    pub continuity: Continuity,
    pub snapshots: Semaphore,
    /// Notified when a report should be sent before the next scheduled sync.
    pub news: Notify,
}

/// A stream's table and masking rules. They are large, so the registry includes them in an order only when they have
/// changed.
pub(super) struct Rules {
    pub current: StreamRules,
    pub earlier: Vec<StreamRules>,
    pub proposed: Option<StreamRules>,
    hash: u64,
}

#[derive(Default)]
struct Running {
    /// The latest order, without its rules.
    order: StreamOrder,
    /// `None`: the registry has not sent the stream's rules yet.
    rules: Option<Arc<Rules>>,
    progress: Progress,
    task: JoinSet<()>,
    /// Checks the rules of a proposed edit.
    check: JoinSet<()>,
    /// Polls the tenant's catalogs for schema changes while the stream is not in the `Streaming` state.
    poll: JoinSet<()>,
}

impl Context {
    /// Drops a slot if it exists, and ends the session that uses it.
    pub(super) async fn drop_slot(&self, name: &str) -> Result<(), Error> {
        match self.hosting.own() {
            Some(host) => stream_cleanup::drop_slot(host, name).await,
            None => slots::remove(self.hosting.server(), name).await.map(drop),
        }
    }
}

impl Runner {
    pub fn new(hosting: impl Into<Hosting>, continuity: Continuity) -> Runner {
        let context = Context {
            hosting: hosting.into(),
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
            release: JoinSet::new(),
        }
    }

    /// Starts, updates and stops streams to match the response.
    pub async fn apply(&mut self, response: SyncStreamsResponse) {
        let wanted = response.streams.iter().filter(|order| order.end_reason.is_empty());
        let database = |order: &StreamOrder| self.context.hosting.server().database_of(&order.tenant_id);
        let mut wanted: BTreeMap<_, _> = wanted.map(|order| (slots::name(order), database(order))).collect();
        let arriving: Vec<String> = response.arriving.iter().map(arrival::slot_of).collect();
        for (slot, stream) in arriving.iter().zip(&response.arriving) {
            wanted.insert(slot.clone(), self.context.hosting.server().database_of(&stream.tenant_id));
        }
        if wanted != self.registered {
            self.swept = None;
            self.registered.extend(wanted.clone());
            // Do not pass `registered` to the isolation check before the first sweep. Until that sweep, the map lacks
            // any slots left over from an earlier run of the agent, and the check would report those slots.
            let is_listed = self.context.hosting.streams().registered.lock().is_some();
            if is_listed {
                self.context.continuity.register(self.registered.clone());
            }
        }
        let has_same_hosts = self.allowed_hosts == response.allowed_hosts;
        self.allowed_hosts = response.allowed_hosts;

        let mut former = std::mem::take(&mut self.streams);
        for order in response.streams {
            let mut running = former.remove(&order.stream_id).unwrap_or_default();
            self.update(&mut running, order, has_same_hosts).await;
            self.streams.insert(running.order.stream_id.clone(), running);
        }
        for running in former.values_mut() {
            running.task.shutdown().await;
        }

        if self.swept.is_none_or(|at| at.elapsed() >= SWEEP_EVERY) {
            self.poll_for_idle_streams();
            self.release_wal_of(arriving);
            if let Err(error) = self.limit_wal().await {
                warn!(%error, "cannot yet drop a slot that holds too much WAL");
            }
            match self.sweep(wanted).await {
                Ok(()) => self.swept = Some(Instant::now()),
                Err(error) => warn!(%error, "cannot yet remove a former stream's slot or publications"),
            }
        }
    }

    /// Returns a report for each stream, with its current lag.
    pub async fn reports(&self) -> Vec<StreamReport> {
        if self.streams.is_empty() {
            return Vec::new();
        }
        let end = slots::flushed_lsn(self.context.hosting.server()).await.ok();
        let report = |running: &Running| StreamReport {
            rules_hash: running.rules.as_ref().map_or(0, |rules| rules.hash),
            ..running.progress.lock().measure(end)
        };
        self.streams.values().map(report).collect()
    }

    /// Each stream's lag as of the last [`Runner::reports`].
    pub(super) fn lags(&self) -> Vec<Lag> {
        use StreamState::Failing;
        use StreamState::Paused;
        use StreamState::Refused;
        use StreamState::Streaming;
        let lag = |running: &Running| {
            let achieved = running.progress.lock();
            let report = &achieved.report;
            let is_measured = report.position > 0 && matches!(report.state(), Streaming | Failing | Paused);
            Lag {
                stream: running.order.stream_id.clone(),
                tenant: running.order.tenant_id.clone(),
                bytes: is_measured.then_some(report.lag_bytes),
                seconds: (is_measured || report.lag_seconds > 0).then_some(report.lag_seconds),
                is_failing: matches!(report.state(), Failing | Refused) || achieved.is_resend_stuck(),
            }
        };
        self.streams.values().map(lag).collect()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.registered.is_empty() && self.streams.is_empty()
    }

    pub(super) async fn has_news(&self) {
        self.context.news.notified().await;
    }

    /// Applies a new order. Restarts the stream's task only if necessary, because a restart interrupts any snapshot.
    async fn update(&self, running: &mut Running, mut order: StreamOrder, has_same_hosts: bool) {
        let rules = Rules::take(&mut order, running.rules.as_ref());
        let has_same_rules = (running.rules.as_ref().zip(rules.as_ref()))
            .is_some_and(|(old, new)| Arc::ptr_eq(old, new) || old.current == new.current);
        let is_same = has_same_hosts
            && has_same_rules
            && work_of(&running.order) == work_of(&order)
            && self.pass_secrets(running, &order);
        let needs_check = !is_same || running.order.proposal != order.proposal;
        if !is_same {
            running.task.shutdown().await;
            if running.order.generation != order.generation {
                running.progress = Progress::default();
            }
        }
        (running.order, running.rules) = (order, rules);
        if !is_same {
            self.start(running);
        }
        if needs_check {
            running.check.shutdown().await;
            if let Some(rules) = running.rules.clone().filter(|rules| rules.proposed.is_some()) {
                let (order, progress) = (running.order.clone(), running.progress.clone());
                let check = stream::check_proposal(self.context.clone(), order, rules, progress);
                running.check.spawn(check);
            }
        }
    }

    /// If the order has new secrets, passes them to the running task. Returns whether the task can continue without a
    /// restart.
    fn pass_secrets(&self, running: &mut Running, order: &StreamOrder) -> bool {
        let old = &running.order;
        if old.signing_secret == order.signing_secret
            && old.previous_signing_secret == order.previous_signing_secret
            && old.credentials == order.credentials
        {
            return true;
        }
        let has_ended = running.task.try_join_next().is_some();
        let mut achieved = running.progress.lock();
        achieved.new_sink = Sink::new(order, &self.allowed_hosts).ok();
        achieved.new_sink.is_some() && !has_ended
    }

    fn start(&self, running: &mut Running) {
        let (order, progress) = (&running.order, &running.progress);
        {
            let mut achieved = progress.lock();
            achieved.report.stream_id.clone_from(&order.stream_id);
            achieved.report.generation = order.generation;
            achieved.report.accepted |= order.accepted || order.position > 0;
            achieved.report.position = achieved.report.position.max(order.position);
            (achieved.new_sink, achieved.resend_error) = (None, None);
            achieved.report.resending.clear();
            achieved.delivered = Some(Instant::now());
        }
        if order.paused {
            return progress.set(StreamState::Paused, None);
        }
        progress.set(StreamState::Pending, None);
        if let Some(rules) = running.rules.clone() {
            let hosts = self.allowed_hosts.clone();
            let work = stream::run(self.context.clone(), order.clone(), rules, hosts, progress.clone());
            let span = info_span!("stream", id = %order.stream_id);
            running.task.spawn(work.instrument(span));
        }
    }

    /// Polls the catalogs for schema changes, on behalf of streams that are not in the `Streaming` state. Without
    /// these polls, a tenant's writes could fail: if a published table loses its key, PostgreSQL refuses to update the
    /// table until a poll removes the table from the publication.
    fn poll_for_idle_streams(&mut self) {
        if !polling::is_used(self.context.hosting.server()) {
            return;
        }
        for running in self.streams.values_mut() {
            while running.poll.try_join_next().is_some() {}
            let achieved = running.progress.lock();
            let is_polling = achieved.report.state() == StreamState::Streaming;
            let has_tables = achieved.report.position > 0 && running.order.end_reason.is_empty();
            if has_tables && !is_polling && running.poll.is_empty() {
                let (context, tenant) = (self.context.clone(), running.order.tenant_id.clone());
                running.poll.spawn(async move {
                    let database = context.hosting.server().database_of(&tenant);
                    if let Err(error) = Poller::new(context.hosting.server(), &database).poll().await {
                        warn!(tenant, %error, "cannot poll the tables of a stream");
                    }
                });
            }
        }
    }

    /// Keeps the slots of arriving streams from retaining WAL while a move waits for its switch.
    fn release_wal_of(&mut self, arriving: Vec<String>) {
        while self.release.try_join_next().is_some() {}
        if !arriving.is_empty() && self.release.is_empty() {
            let context = self.context.clone();
            self.release.spawn(async move {
                if let Err(error) = arrival::release_wal(context.hosting.server(), &arriving).await {
                    warn!(%error, "cannot advance the slot of a stream whose tenant is moving here");
                }
            });
        }
    }

    /// On a shared server, drops the slots that retain too much WAL. The agent must enforce this limit itself,
    /// because `max_slot_wal_keep_size` would apply to other programs' slots too.
    async fn limit_wal(&mut self) -> Result<(), Error> {
        if !self.context.hosting.server().is_shared() || self.streams.is_empty() {
            return Ok(());
        }
        let behind = slots::too_far_behind(self.context.hosting.server()).await?;
        for running in self.streams.values_mut() {
            let slot = slots::name(&running.order);
            if behind.contains(&slot) {
                running.task.shutdown().await;
                FELL_BEHIND.clone_into(&mut running.progress.lock().report.gap);
                self.context.drop_slot(&slot).await?;
            }
        }
        Ok(())
    }

    /// Cleans up after streams that are not in `wanted`: drops their slots, and their objects in tenants' databases.
    async fn sweep(&mut self, wanted: BTreeMap<String, String>) -> Result<(), Error> {
        let context = self.context.clone();
        let server = context.hosting.server();
        context.hosting.streams().first_snapshots.lock().retain(|slot, _| wanted.contains_key(slot));
        let mut slots = slots::list(server).await?;
        slots.retain(|slot| !wanted.contains_key(&slot.name));
        let mut tenants = objects::installed(server).await?;
        let streamed: BTreeSet<&String> = wanted.values().collect();
        tenants.retain(|tenant| !streamed.contains(&server.database(tenant)));

        // Register the leftovers, so that the isolation check does not report them while they are being removed.
        for slot in &slots {
            self.registered.insert(slot.name.clone(), slot.database.clone());
        }
        for tenant in &tenants {
            self.registered.insert(tenant.to_string(), server.database(tenant));
        }
        context.continuity.register(self.registered.clone());

        let mut result = Ok(());
        for slot in &slots {
            result = result.and(slots::release(server, &format!("{}{RESEND_SUFFIX}", slot.name)).await);
            result = result.and(context.drop_slot(&slot.name).await);
        }
        for tenant in &tenants {
            result = result.and(objects::uninstall(server, tenant).await);
        }
        result?;
        context.continuity.register(wanted.clone());
        self.registered = wanted;
        Ok(())
    }
}

impl Rules {
    /// Moves the rules out of an order. `known` holds the rules of the stream's previous order.
    fn take(order: &mut StreamOrder, known: Option<&Arc<Rules>>) -> Option<Arc<Rules>> {
        if order.rules_omitted {
            return known.filter(|known| known.hash == order.rules_hash).cloned();
        }
        Some(Arc::new(Rules {
            current: StreamRules { tables: std::mem::take(&mut order.tables), mask: order.mask.take() },
            earlier: std::mem::take(&mut order.earlier_rules),
            proposed: order.proposed_rules.take(),
            hash: order.rules_hash,
        }))
    }
}

/// Copies `order`, and clears the fields that can change without a restart of the task.
fn work_of(order: &StreamOrder) -> StreamOrder {
    StreamOrder {
        position: 0,
        accepted: false,
        signing_secret: String::new(),
        previous_signing_secret: String::new(),
        credentials: None,
        proposal: 0,
        rules_hash: 0,
        rules_omitted: false,
        ..order.clone()
    }
}
