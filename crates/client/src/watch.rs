//! Keeps the cache current by following a stream of changes from one node. An interrupted stream can be resumed on any
//! node.
//!
//! ```text
//! list (INITIAL*, INITIAL_DONE) ─► follow (DELTA | BOOKMARK) ─┬─ silent, cut off, broken, LAGGED ─► resume after the last revision
//!                                                             └─ COMPACTED ─► list again, some time later
//! ```
//! When a node restarts, all clients that watch it are disconnected at once, and the node loses its history of
//! changes. If a client can resume from its last revision, it reconnects quickly. If it must list all tenants again,
//! it first waits for a random delay, so that the clients' listings do not all start at the same moment.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use reeve_pki::connector::MESSAGE_BYTES_MAX;
use reeve_proto::backoff;
use reeve_proto::server_ca::ExternalCas;
use reeve_proto::v1::resolver_service_client::ResolverServiceClient;
use reeve_proto::v1::watch_response::Event;
use reeve_proto::v1::{WatchRequest, WatchResponse};
use reeve_types::TenantId;
use tokio::sync::watch::Sender;
use tonic::Code;

use crate::Error;
use crate::cache::Cache;
use crate::cache::responses::vouched;
use crate::pools::Pools;
use crate::rpc::{AnsweredBy, Failover};
use crate::stats::counters::Counters;
use crate::trace::{debug, warn};

const BOOKMARK_EVERY: Duration = Duration::from_secs(1);
/// The watch abandons a stream that sends nothing for this long. Even without changes, a healthy node sends a bookmark
/// (a progress report) every `BOOKMARK_EVERY`. This limit is three times that interval.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The watch switches to another node if its node has had no contact with a quorum for this long. The value is longer
/// than an election takes, and shorter than the time for which cached entries stay valid (`LEASE`).
const STALENESS_MAX: Duration = Duration::from_secs(5);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The maximum random delay before listing again. During the delay, cached entries stay valid until their lease
/// expires.
const RELIST_SPREAD: Duration = Duration::from_secs(2);

/// The watch task, and the state that it updates.
pub(crate) struct Watch {
    pub(crate) channel: Failover,
    pub(crate) cache: Arc<Cache>,
    pub(crate) counts: Arc<Counters>,
    pub(crate) network: String,
    /// Becomes true when the first listing is complete.
    pub(crate) ready: Sender<bool>,
    /// Notified of every change, so that outdated pools are closed.
    pub(crate) pools: Arc<Pools>,
}

/// Why a stream ended.
pub(crate) enum StreamEnd {
    /// Resume from the cache's revision.
    Resume,
    /// Resume after a pause.
    Pause(Error),
}

impl Watch {
    /// Watches until the task is dropped.
    pub(crate) async fn run(self) {
        let mut short_streams: u32 = 0;
        loop {
            let begun = Instant::now();
            let ended = self.follow().await;
            self.counts.watches(false);
            if let StreamEnd::Pause(error) = &ended {
                debug!(%error, "the watch was interrupted and will resume");
            }
            // Always pause before reconnecting, even if there was no error. Otherwise a slow client, which the node
            // disconnects with LAGGED every time, would reconnect in a busy loop. Reset the backoff if the stream
            // lasted a long time.
            short_streams = if begun.elapsed() > PAUSE_MAX { 0 } else { short_streams.saturating_add(1) };
            let pause = backoff::pause(PAUSE_MIN, PAUSE_MAX, short_streams);
            let lists_again = *self.ready.borrow() && self.cache.watched() == 0;
            tokio::time::sleep(away(&ended, lists_again, pause, rand::random())).await;
        }
    }

    async fn follow(&self) -> StreamEnd {
        let after_revision = self.cache.watched();
        let mut client =
            ResolverServiceClient::new(self.channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let request = WatchRequest {
            after_revision,
            network: self.network.clone(),
            bookmark_interval: prost_types::Duration::try_from(BOOKMARK_EVERY).ok(),
            external_ca_once: true,
        };
        let response = match client.watch(request).await {
            Ok(response) => response,
            Err(status) => return StreamEnd::Pause(status.into()),
        };
        self.counts.watches(true);
        let node = response.extensions().get::<AnsweredBy>().copied();
        if after_revision == 0 {
            self.cache.listing_begins();
        }
        let mut stream = response.into_inner();
        let mut abreast = Instant::now();
        let mut external_cas = ExternalCas::default();
        loop {
            let mut message = match tokio::time::timeout(SILENCE_MAX, stream.message()).await {
                Ok(Ok(Some(message))) => message,
                Ok(Ok(None)) => return StreamEnd::Resume,
                Ok(Err(status)) => {
                    if let (Some(node), Code::Unavailable) = (node, status.code()) {
                        // This node is unavailable, so try another one next.
                        self.channel.blame(node);
                    }
                    return StreamEnd::Pause(status.into());
                }
                Err(_) => return self.leave(node, "it stopped responding"),
            };
            external_cas.complete_event(&mut message);
            let now = Instant::now();
            abreast = abreast.max(abreast_at(&message, now).unwrap_or(abreast));
            if let Some(ended) = self.take(message, now) {
                return ended;
            }
            // Do not switch nodes while listing all tenants. A node queues such listings, so this node may only be
            // busy. On another node, the client would have to queue again.
            if now - abreast > STALENESS_MAX && self.cache.watched() > 0 {
                return self.leave(node, "it has been out of contact with a quorum for too long");
            }
        }
    }

    /// Ends the stream, and makes the channel prefer another node for the next stream.
    fn leave(&self, node: Option<AnsweredBy>, why: &str) -> StreamEnd {
        if let Some(node) = node {
            warn!(node = self.channel.addr(node), why, "the watch is switching to another node");
            self.channel.pass_over(node);
            self.channel.blame(node);
        }
        StreamEnd::Resume
    }

    /// Applies one message to the cache. Returns `Some` if the stream must end.
    pub(crate) fn take(&self, message: WatchResponse, now: Instant) -> Option<StreamEnd> {
        match message.event? {
            Event::Initial(resolution) => match self.cache.read(resolution) {
                Ok(resolution) => {
                    self.cache.listed(resolution.clone(), now);
                    self.pools.supersede(&resolution);
                }
                Err(error) => warn!(%error, "a listed tenant cannot be read"),
            },
            Event::InitialDone(done) => {
                let missing = self.cache.listing_ends(done.revision, now);
                missing.iter().for_each(|tenant| self.pools.gone(tenant));
                self.ready.send_replace(true);
            }
            Event::Delta(delta) => {
                let changed = delta.changed.into_iter().map(|one| self.cache.read(one));
                let changed: Result<Vec<_>, Error> = changed.collect();
                let removed = delta.removed_tenant_ids.iter().map(|id| TenantId::parse(id));
                let removed: Result<Vec<_>, _> = removed.collect();
                let (Ok(changed), Ok(removed)) = (changed, removed) else {
                    // Skipping a change that cannot be parsed would leave the cache outdated, so list all tenants
                    // again.
                    self.cache.listing_begins();
                    return Some(StreamEnd::Pause(Error::Answer(format!("change {}", delta.revision))));
                };
                self.cache.changed(delta.revision, &changed, &removed, now);
                changed.iter().for_each(|resolution| self.pools.supersede(resolution));
                removed.iter().for_each(|tenant| self.pools.gone(tenant));
            }
            Event::Bookmark(bookmark) => {
                if let Some((revision, as_of)) = bookmark.freshness.and_then(|f| vouched(&f, now)) {
                    self.cache.confirm(revision, as_of);
                }
            }
            Event::Lagged(_) => return Some(StreamEnd::Resume),
            Event::Compacted(_) => {
                self.cache.listing_begins();
                return Some(StreamEnd::Resume);
            }
        }
        None
    }
}

/// The delay before reconnecting. The backoff is randomized between zero and its full length, so that clients that
/// were disconnected together reconnect at different times.
fn away(ended: &StreamEnd, lists_again: bool, backoff: Duration, chance: f64) -> Duration {
    let retry_after = match ended {
        StreamEnd::Pause(Error::Busy { pause, .. }) => *pause,
        StreamEnd::Pause(_) | StreamEnd::Resume => Duration::ZERO,
    };
    let most = match lists_again {
        true => backoff.max(RELIST_SPREAD),
        false => backoff,
    };
    retry_after + most.mul_f64(chance)
}

/// Returns the time at which the node was last up to date. A bookmark reports that time. For any other message, the
/// result is `now`, because a node that has lost its quorum sends only bookmarks.
fn abreast_at(message: &WatchResponse, now: Instant) -> Option<Instant> {
    match &message.event {
        Some(Event::Bookmark(bookmark)) => Some(vouched(bookmark.freshness.as_ref()?, now)?.1),
        _ => Some(now),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use reeve_proto::error::{self, Reason};

    #[test]
    fn relisting_is_spread_out_and_resuming_is_quick() {
        let soon = |chance| away(&StreamEnd::Resume, false, PAUSE_MIN, chance);
        let late = |chance| away(&StreamEnd::Resume, true, PAUSE_MIN, chance);
        assert_eq!((soon(0.0), late(0.0)), (Duration::ZERO, Duration::ZERO));
        assert_eq!((soon(1.0), late(1.0)), (PAUSE_MIN, RELIST_SPREAD));
        assert_eq!(late(0.25), RELIST_SPREAD / 4);
        assert_eq!(
            away(&StreamEnd::Resume, true, PAUSE_MAX, 1.0),
            PAUSE_MAX,
            "relisting must not shorten a longer backoff"
        );
    }

    #[test]
    fn retry_delay_from_a_node_is_respected() {
        let retry_after = Duration::from_secs(2);
        let busy = StreamEnd::Pause(error::retry(Reason::RateLimited, "full", retry_after).into());
        assert_eq!(away(&busy, false, PAUSE_MIN, 0.0), retry_after);
        assert_eq!(away(&busy, false, PAUSE_MIN, 1.0), retry_after + PAUSE_MIN);
    }
}
