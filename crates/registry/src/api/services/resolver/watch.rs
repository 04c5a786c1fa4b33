//! One watcher's stream: `INITIAL* → INITIAL_DONE → DELTA | BOOKMARK`. Changes are sent in revision order, without
//! gaps.
//!
//! ```text
//! caught up ─► permit ─► initial* at r ─► done(r) ─► hub after r: delta | bookmark … ─► lagged | compacted | revoked
//! ```
//! A watcher assumes that the data it receives is current. A node that has no quorum, or has not caught up, therefore
//! refuses to start a stream. The error asks the caller to try another node.
//!
//! A new stream begins with a listing: one `INITIAL` message per tenant. When a node restarts, all its watchers
//! request a listing at once. To limit that load, each listing first waits for a permit from a semaphore.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use prost::Message;
use reeve_domain::tenant::resolve;
use reeve_domain::{Event, Revision, State, TenantId};
use reeve_proto::v1::{WatchRequest, WatchResponse, watch_response};
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::bookmark::{Bookmarks, ViewPosition};
use super::provider_ca::SentCas;
use super::shown;
use super::watch_codec::WatchFrame;
use crate::api::context::HandlerContext;
use crate::api::limits::fair_semaphore::FairPermit;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::parse;
use crate::api::request::read_level::ReadConsistency;
use crate::api::status;
use crate::policy::{self, RoleGrant, Visibility};
use crate::watch::{Batch, Subscription, WatchItem};
use reeve_consensus::mutant::Mutant;

const BOOKMARK_DEFAULT: Duration = Duration::from_secs(1);
const BOOKMARK_MIN: Duration = Duration::from_millis(100);
const BOOKMARK_MAX: Duration = Duration::from_secs(60);
/// The maximum number of messages queued for one watcher. Further changes wait in the watch hub's buffer of recent
/// changes. All watchers share that buffer, so the waiting changes take no extra memory.
const QUEUE_MAX: usize = 64;
/// A listing yields to other tasks each time it has processed this many tenants.
const CHUNK: usize = 256;
/// A listing loses its permit if the watcher reads nothing for this long, or if the listing lasts longer than
/// `LISTING_MAX`.
const LISTING_STALL: Duration = Duration::from_secs(5);
const LISTING_MAX: Duration = Duration::from_secs(120);
/// How long to wait for this node to catch up. The wait is short, because the caller can try another node, which may
/// be up to date already.
const BEHIND_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum total size of providers' CA certificates in one delta. A delta cannot be split, and gRPC clients by
/// default refuse a message over 4 MiB. Without `DELTA_CA_BYTES_MAX`, a client could fail on the same oversized delta
/// each time it resumes.
const DELTA_CA_BYTES_MAX: usize = 2 << 20;

type Sender = mpsc::Sender<Result<WatchFrame, Status>>;

/// The context of one watch stream.
pub(super) struct Watcher {
    ctx: HandlerContext,
    call: AdmittedCall,
    network: String,
    after: Revision,
    bookmark_every: Duration,
    /// The principal's revision when the stream began. If the principal's rights change, the watcher needs a new
    /// listing.
    rev: u64,
    /// The version of the policies that can hide tenants from the watcher. If it changes, a new listing is needed.
    policies: Option<(u64, Option<u64>)>,
    /// The tenants sent to the watcher. They are tracked only if policies can hide tenants from this watcher.
    sent: Mutex<HashSet<TenantId>>,
    cas: Mutex<SentCas>,
}

/// Why the stream ended.
enum StreamEnd {
    /// The watcher disconnected or this node is stopping. No final message is sent.
    Disconnected,
    /// The watcher was too slow. Everything up to this revision was delivered.
    Lagged(Revision),
    /// The watcher must request a new listing. The revision is reported to the watcher as the oldest one available.
    Again(Revision),
    Refused(Status),
}

impl StreamEnd {
    /// The reason why the watcher must resynchronize, as a metric label. `None` if it need not resynchronize.
    fn resyncs(&self) -> Option<&'static str> {
        match self {
            StreamEnd::Disconnected | StreamEnd::Refused(_) => None,
            StreamEnd::Lagged(_) => Some("lagged"),
            StreamEnd::Again(_) => Some("compacted"),
        }
    }

    fn final_frame(self) -> Option<Result<WatchFrame, Status>> {
        let event = match self {
            StreamEnd::Disconnected => return None,
            StreamEnd::Refused(status) => return Some(Err(status)),
            StreamEnd::Lagged(after) => {
                watch_response::Event::Lagged(watch_response::Lagged { resume_after_revision: after.0 })
            }
            StreamEnd::Again(oldest) => {
                watch_response::Event::Compacted(watch_response::Compacted { oldest_revision: oldest.0 })
            }
        };
        Some(Ok(own(event)))
    }
}

impl From<Status> for StreamEnd {
    fn from(status: Status) -> StreamEnd {
        StreamEnd::Refused(status)
    }
}

impl Watcher {
    /// Parses the request and authorizes the caller.
    pub(super) fn begin(
        ctx: HandlerContext,
        call: AdmittedCall,
        wire: WatchRequest,
    ) -> Result<Watcher, Status> {
        let every = wire.bookmark_interval.as_ref();
        let every = parse::length("bookmark_interval", every, BOOKMARK_DEFAULT, BOOKMARK_MAX)?;
        let state = ctx.state();
        let grant = policy::authorize_role(&state, &call.caller, call.action())?;
        let (rev, policies) = (grant.principal().rev, grant.visibility().map(Visibility::version));
        Ok(Watcher {
            network: parse::network(wire.network)?,
            after: Revision(wire.after_revision),
            bookmark_every: every.max(BOOKMARK_MIN),
            rev,
            policies,
            sent: Mutex::default(),
            cas: Mutex::new(SentCas::new(wire.external_ca_once)),
            ctx,
            call,
        })
    }

    /// Runs the stream until the caller disconnects, reads too slowly, or is no longer authorized.
    pub(super) fn spawn(self) -> BoxStream<'static, Result<WatchFrame, Status>> {
        let (send, receive) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(async move {
            let Err(over) = self.run(&send).await;
            if let Some(reason) = over.resyncs() {
                self.ctx.node.metrics.resynced(reason);
            }
            if let Some(last) = over.final_frame() {
                // The send fails only if the watcher has disconnected.
                let _ = send.send(last).await;
            }
        });
        ReceiverStream::new(receive).boxed()
    }

    async fn run(&self, send: &Sender) -> Result<std::convert::Infallible, StreamEnd> {
        let (mut ticks, mut marks) = (ticks(self.bookmark_every), Bookmarks::default());
        let (mut cursor, mut subscription) = match self.after {
            Revision(0) => {
                self.catch_up().await?;
                let permit = self.listing_permit(send, &mut ticks, &mut marks).await?;
                let listed = tokio::time::timeout(LISTING_MAX, self.list(send)).await;
                drop(permit);
                listed.map_err(|_| StreamEnd::Lagged(Revision(0)))??
            }
            after => {
                let subscription = self.subscribe(after)?;
                self.catch_up().await?;
                // Do not resume if policies can hide tenants from the watcher, or if the policies changed after the
                // watcher's revision. In both cases this node cannot tell which tenants the watcher has already
                // received.
                let state = self.ctx.state();
                if self.policies.is_some() || after < state.policies.changed {
                    return Err(StreamEnd::Again(state.revision.next()));
                }
                (after, subscription)
            }
        };
        let mut spoke = Instant::now();
        let began = cursor;
        loop {
            let frame = tokio::select! {
                biased;
                () = send.closed() => return Err(StreamEnd::Disconnected),
                item = subscription.next() => {
                    let batch = batch(item)?;
                    // Authorize against a State at least as new as the change.
                    self.ctx.reach(batch.revision).await;
                    cursor = batch.revision;
                    match self.delta(&batch)? {
                        // The batch has nothing for this watcher. Send a bookmark if one is due, because a steady
                        // flow of such batches would keep the timer branch below from running.
                        None if spoke.elapsed() > self.bookmark_every => {
                            Some(own(self.bookmark(cursor, &mut marks)?))
                        }
                        delta => delta,
                    }
                }
                // The select is biased, so this branch runs only when no batch is pending. The stream has then seen
                // every published change.
                _ = ticks.tick() => Some(own(self.bookmark(cursor, &mut marks)?)),
            };
            // Every resolution includes the root certificates, so a change of roots needs a new listing.
            let roots_changed = self.ctx.state().ca.roots_changed;
            if roots_changed > began {
                return Err(StreamEnd::Again(roots_changed));
            }
            if let Some(frame) = frame {
                send.send(Ok(frame)).await.map_err(|_| StreamEnd::Disconnected)?;
                spoke = Instant::now();
            }
            if marks.is_owed(cursor) {
                put(send, self.bookmark(cursor, &mut marks)?).await?;
            }
        }
    }

    /// Waits for a listing permit. Meanwhile sends bookmarks at revision 0 to show that the stream is alive.
    async fn listing_permit(
        &self,
        send: &Sender,
        ticks: &mut Interval,
        marks: &mut Bookmarks,
    ) -> Result<FairPermit, StreamEnd> {
        let mut permit = std::pin::pin!(self.ctx.listings.take(self.call.caller.id()));
        loop {
            tokio::select! {
                biased;
                () = send.closed() => return Err(StreamEnd::Disconnected),
                permit = &mut permit => return permit.map_err(|_| StreamEnd::Disconnected),
                _ = ticks.tick() => put(send, self.bookmark(Revision(0), marks)?).await?,
            }
        }
    }

    /// Waits until this node has applied everything committed before the call, and has reached the watcher's revision.
    /// A node replays old changes just after it starts. Without this wait, the watcher would mistake those changes for
    /// new ones.
    async fn catch_up(&self) -> Result<(), StreamEnd> {
        let deadline = Instant::now() + BEHIND_TIMEOUT;
        let call = AdmittedCall { deadline, ..self.call.clone() };
        self.ctx.read(&call, ReadConsistency::Linearizable).await?;
        let reached = tokio::time::timeout_at(deadline, self.ctx.reach(self.after)).await;
        reached.map_err(|_| {
            let message = format!("this node has not reached revision {}; try another node", self.after);
            StreamEnd::Refused(status::behind(message))
        })
    }

    /// Lists the current State, and subscribes from its revision. Checks freshness again, because the wait for the
    /// listing permit may have been long.
    async fn list(&self, send: &Sender) -> Result<(Revision, Subscription), StreamEnd> {
        let reading = self.ctx.stale();
        if reading.freshness.stale {
            let message = "this node has had no contact with a quorum for too long; try another node";
            return Err(StreamEnd::Refused(status::behind(message)));
        }
        let state = reading.state;
        let grant = self.authorize_role(&state)?;
        let subscription = self.subscribe(state.revision)?;
        for (number, tenant) in state.tenants.values().enumerate() {
            if number % CHUNK == CHUNK - 1 {
                tokio::task::yield_now().await;
            }
            if grant.can_see(&state, tenant) {
                if self.policies.is_some() {
                    self.sent.lock().insert(tenant.id.clone());
                }
                let resolution = resolve::of(&state, tenant);
                let ca = self.cas.lock().next(&state, &resolution);
                let initial = shown(&resolution, &self.network, ca);
                let initial = watch_response::Event::Initial(initial);
                let taken = tokio::time::timeout(LISTING_STALL, put(send, initial)).await;
                taken.map_err(|_| StreamEnd::Lagged(Revision(0)))??;
            }
        }
        let revision = state.revision;
        let done = watch_response::InitialDone { revision: revision.0 };
        put(send, watch_response::Event::InitialDone(done)).await?;
        Ok((revision, subscription))
    }

    fn subscribe(&self, after: Revision) -> Result<Subscription, StreamEnd> {
        self.ctx.node.hub.watch(after).map_err(|compacted| StreamEnd::Again(compacted.oldest))
    }

    /// The delta that this caller may see. `None` if the batch changes no tenant that the caller may see.
    fn delta(&self, batch: &Arc<Batch>) -> Result<Option<WatchFrame>, StreamEnd> {
        let state = self.ctx.state();
        let grant = self.authorize_role(&state)?;
        // Watchers that may see every tenant normally share one encoded delta. They cannot share a delta that
        // involves an external provider's CA, because some watchers need the CA and others already have it.
        let has_ca =
            |event: &Event| matches!(event, Event::Resolves(one) if one.trust.provider_ca().is_some());
        if self.policies.is_none() && grant.can_see_everything() && !batch.events.iter().any(has_ca) {
            let encode = || Some(self.seen(batch, &state, &grant).ok()??.encode_to_vec().into());
            return Ok(batch.wire(&self.network, encode).map(WatchFrame::Shared));
        }
        let own = self.seen(batch, &state, &grant)?;
        Ok(own.map(|message| WatchFrame::Own(Box::new(message))))
    }

    /// Builds the caller's delta. If providers' CAs would make the delta too large, ends the stream instead. The
    /// watcher must then request a new listing, which sends each tenant in its own message.
    fn seen(
        &self,
        batch: &Batch,
        state: &State,
        grant: &RoleGrant<'_>,
    ) -> Result<Option<WatchResponse>, StreamEnd> {
        let mut ca_bytes = 0;
        let mut delta = watch_response::Delta { revision: batch.revision.0, ..Default::default() };
        for event in &*batch.events {
            match event {
                Event::Resolves(resolution) if grant.can_see_id(&resolution.tenant) => {
                    if self.policies.is_some() {
                        self.sent.lock().insert(resolution.tenant.clone());
                    }
                    let ca = self.cas.lock().next(state, resolution);
                    ca_bytes += resolution.trust.provider_ca().map_or(0, |_| ca.len());
                    if ca_bytes > DELTA_CA_BYTES_MAX {
                        return Err(StreamEnd::Again(batch.revision.next()));
                    }
                    delta.changed.push(shown(resolution, &self.network, ca));
                }
                // The tenant's labels or region changed, and a policy now hides the tenant from this watcher.
                Event::Resolves(resolution) if self.sent.lock().remove(&resolution.tenant) => {
                    delta.removed_tenant_ids.push(resolution.tenant.to_string());
                }
                Event::Gone(tenant) if self.sent.lock().remove(tenant) || grant.can_see_id(tenant) => {
                    delta.removed_tenant_ids.push(tenant.to_string());
                }
                _ => {}
            }
        }
        let is_empty = delta.changed.is_empty() && delta.removed_tenant_ids.is_empty();
        let event = Some(watch_response::Event::Delta(delta));
        Ok((!is_empty).then_some(WatchResponse { event }))
    }

    fn bookmark(&self, cursor: Revision, marks: &mut Bookmarks) -> Result<watch_response::Event, StreamEnd> {
        // Read the clock first, so that a pause between the two reads can only overstate the view's age.
        let now = Instant::now();
        let reading = self.ctx.stale();
        self.authorize_role(&reading.state)?;
        let view = ViewPosition {
            revision: reading.state.revision,
            as_of: reading.staleness.and_then(|age| now.checked_sub(age)),
        };
        // The stream may lag behind the State, and the watcher resumes from the bookmark's revision. So report the
        // stream's own revision (`cursor`) and staleness, not the State's.
        let age = marks.age(cursor, view, Instant::now());
        let mut freshness = self.ctx.freshness(cursor, age);
        if Mutant::BookmarkAhead.is_injected() {
            freshness.revision += 5;
        }
        Ok(watch_response::Event::Bookmark(watch_response::Bookmark { freshness: Some(freshness) }))
    }

    /// Checks the caller's current rights. If they were revoked, the stream ends with an error. If they have changed,
    /// the watcher must request a new listing.
    fn authorize_role<'a>(&'a self, state: &'a State) -> Result<RoleGrant<'a>, StreamEnd> {
        let grant =
            policy::authorize_role(state, &self.call.caller, self.call.action()).map_err(Status::from)?;
        if grant.principal().rev != self.rev || grant.visibility().map(Visibility::version) != self.policies {
            return Err(StreamEnd::Again(state.revision.next()));
        }
        Ok(grant)
    }
}

fn batch(item: Option<WatchItem>) -> Result<Arc<Batch>, StreamEnd> {
    match item {
        Some(WatchItem::Batch(batch)) => Ok(batch),
        Some(WatchItem::Lagged { resume_after }) => Err(StreamEnd::Lagged(resume_after)),
        None => Err(StreamEnd::Disconnected),
    }
}

async fn put(send: &Sender, event: watch_response::Event) -> Result<(), StreamEnd> {
    send.send(Ok(own(event))).await.map_err(|_| StreamEnd::Disconnected)
}

fn own(event: watch_response::Event) -> WatchFrame {
    WatchFrame::Own(Box::new(WatchResponse { event: Some(event) }))
}

fn ticks(every: Duration) -> Interval {
    let mut ticks = tokio::time::interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
