//! Measures the delay from a change's acknowledgement to its delivery at each watcher.
//!
//! ```text
//! writer ── UpdateTenant ──► called at, acknowledged at (revision) ─┐
//! watchers ◄── DELTA ── received at (revision) ─────────────────────┴─► settle ─► WatchLatencies
//! ```

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use reeve_client::grpc::v1::resolver_service_client::ResolverServiceClient;
use reeve_client::grpc::v1::tenant_service_client::TenantServiceClient;
use reeve_client::v1::watch_response::Event;
use reeve_client::{Error, v1};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::driver::{CALL_TIMEOUT, NO_ANSWER};
use crate::tally::Tally;
use crate::target::reason_of;
use crate::write;

/// The number of streams that are opened concurrently.
const OPENING: usize = 64;
/// The error reason for a change that did not reach a watcher. After its last change, the run waits up to
/// `HEAR_TIMEOUT` for outstanding deliveries.
const NOT_RECEIVED: &str = "NOT_HEARD";
const HEAR_TIMEOUT: Duration = Duration::from_secs(10);

/// The size and duration of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub watchers: usize,
    /// The number of changes per second.
    pub rate: NonZeroU32,
    pub warm_up: Duration,
    pub measured: Duration,
}

/// An event from one watcher.
#[derive(Debug)]
pub enum WatcherEvent {
    Change {
        revision: u64,
        at: Instant,
    },
    /// The watcher's stream ended, for this reason.
    Ended(String),
}

/// When a change was sent, and when it was acknowledged.
#[derive(Clone, Copy, Debug)]
struct ChangeTimes {
    called: Instant,
    acknowledged: Instant,
}

/// The delays until watchers received the changes.
#[derive(Debug, Default)]
pub struct WatchLatencies {
    /// Measured from the acknowledgement. If a watcher receives a change before the writer receives the
    /// acknowledgement, the delay is zero.
    pub from_ack: Tally,
    /// Measured from the start of the call, so that a late acknowledgement cannot hide a delay.
    pub from_call: Tally,
}

/// Opens the watch streams, makes changes, and waits until every watcher has received every change. `tenants` must not
/// be empty.
pub async fn measure(
    channels: &[Channel],
    tenants: Vec<v1::Tenant>,
    plan: &Plan,
) -> Result<WatchLatencies, Error> {
    let after = revision(&channels[0], &tenants[0]).await?;
    let (tell, hear) = mpsc::unbounded_channel();
    // The watchers stop when this set is dropped at the end of the function.
    let mut watchers = JoinSet::new();
    for stream in open(channels, plan.watchers, after).await? {
        watchers.spawn(watch(stream, tell.clone()));
    }
    let changes = write::changes(tenants);
    let client = TenantServiceClient::new(channels[0].clone());
    let change = async |number| {
        let answered = client.clone().update_tenant(write::nth(&changes, number)).await;
        let tenant = answered.map_err(|status| reason_of(&status))?.into_inner().tenant;
        Ok(tenant.unwrap_or_default().mod_revision)
    };
    Ok(follow(plan, hear, change).await)
}

/// Makes changes at a fixed rate, and expects every watcher to receive every change.
/// The `change` callback makes one change and returns the revision of that change.
pub async fn follow(
    plan: &Plan,
    mut hear: mpsc::UnboundedReceiver<WatcherEvent>,
    change: impl AsyncFnMut(u64) -> Result<u64, String>,
) -> WatchLatencies {
    let begun = Instant::now();
    let mut watched = WatchLatencies::default();
    let made = make(change, plan, &mut watched.from_ack).await;
    let expected = made.len() * plan.watchers;
    let until = Instant::now() + HEAR_TIMEOUT;
    let (mut received, mut ended) = (Vec::new(), 0);
    while received.len() < expected && ended < plan.watchers {
        match tokio::time::timeout_at(until, hear.recv()).await {
            Ok(Some(WatcherEvent::Change { revision, at })) if made.contains_key(&revision) => {
                received.push((revision, at));
            }
            Ok(Some(WatcherEvent::Change { .. })) => {}
            Ok(Some(WatcherEvent::Ended(reason))) => {
                ended += 1;
                watched.from_ack.failed(&reason, 1);
            }
            Ok(None) | Err(_) => break,
        }
    }
    settle(&mut watched, begun, &made, &received, plan.watchers);
    watched
}

/// Returns the registry's current revision. Watchers start after this revision, so they skip the initial listing.
async fn revision(channel: &Channel, tenant: &v1::Tenant) -> Result<u64, Error> {
    let request = v1::GetTenantRequest { tenant: tenant.id.clone(), ..Default::default() };
    let answer = TenantServiceClient::new(channel.clone()).get_tenant(request).await?;
    Ok(answer.into_inner().freshness.unwrap_or_default().revision)
}

async fn open(
    channels: &[Channel],
    count: usize,
    after_revision: u64,
) -> Result<Vec<Streaming<v1::WatchResponse>>, Error> {
    let request = v1::WatchRequest { after_revision, ..Default::default() };
    let opening = channels.iter().cycle().take(count).map(|channel| {
        let (mut client, request) = (ResolverServiceClient::new(channel.clone()), request.clone());
        async move {
            let opened = tokio::time::timeout(CALL_TIMEOUT, client.watch(request)).await;
            let silent = |_| Status::deadline_exceeded("the watch was not opened in time");
            Ok::<_, Error>(opened.map_err(silent)??.into_inner())
        }
    });
    stream::iter(opening).buffer_unordered(OPENING).try_collect().await
}

async fn watch(mut stream: Streaming<v1::WatchResponse>, tell: mpsc::UnboundedSender<WatcherEvent>) {
    let over = loop {
        let received = match stream.message().await {
            Ok(Some(received)) => received,
            Ok(None) => break "ENDED".to_owned(),
            Err(status) => break reason_of(&status),
        };
        let at = Instant::now();
        let change = match received.event {
            Some(Event::Delta(delta)) => tell.send(WatcherEvent::Change { revision: delta.revision, at }),
            Some(Event::Lagged(_)) => break "LAGGED".to_owned(),
            Some(Event::Compacted(_)) => break "COMPACTED".to_owned(),
            _ => Ok(()),
        };
        if change.is_err() {
            return;
        }
    };
    // Ignore a failed send, because the receiver is dropped when the run is over.
    let _ = tell.send(WatcherEvent::Ended(over));
}

/// Makes changes one at a time. Returns the times of each change made after the warm-up, keyed by revision.
async fn make(
    mut change: impl AsyncFnMut(u64) -> Result<u64, String>,
    plan: &Plan,
    tally: &mut Tally,
) -> BTreeMap<u64, ChangeTimes> {
    let begun = Instant::now();
    let mut clock = tokio::time::interval(Duration::from_secs(1) / plan.rate.get());
    let mut made = BTreeMap::new();
    for number in 0.. {
        clock.tick().await;
        let now = begun.elapsed();
        if now >= plan.warm_up + plan.measured {
            break;
        }
        let called = Instant::now();
        let answered = tokio::time::timeout(CALL_TIMEOUT, change(number)).await;
        let acknowledged = Instant::now();
        match answered.unwrap_or_else(|_| Err(NO_ANSWER.to_owned())) {
            Ok(revision) if now >= plan.warm_up => {
                let times = ChangeTimes { called, acknowledged };
                made.insert(revision, times);
            }
            Ok(_) => {}
            Err(reason) => tally.failed(&reason, 1),
        }
    }
    made
}

/// Matches the received events with the changes, and records the latencies and the missing deliveries.
fn settle(
    watched: &mut WatchLatencies,
    begun: Instant,
    made: &BTreeMap<u64, ChangeTimes>,
    received: &[(u64, Instant)],
    watchers: usize,
) {
    for (revision, at) in received {
        let Some(made) = made.get(revision) else {
            continue;
        };
        let ended = at.saturating_duration_since(begun);
        let since = |from| at.saturating_duration_since(from);
        watched.from_ack.note(ended, since(made.acknowledged), Ok(()));
        watched.from_call.note(ended, since(made.called), Ok(()));
    }
    if let Some(first) = made.values().map(|made| made.called).min() {
        watched.from_ack.begin_at(first.saturating_duration_since(begun));
    }
    let missing = ((made.len() * watchers) as u64).saturating_sub(watched.from_ack.count());
    if missing > 0 {
        watched.from_ack.failed(NOT_RECEIVED, missing);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_watcher_must_receive_every_change() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let made = |called, acknowledged| ChangeTimes { called: at(called), acknowledged: at(acknowledged) };
        let made = BTreeMap::from([(7, made(980, 1_000)), (9, made(1_990, 2_000))]);
        // One delivery is early, two are late and one is missing. Revision 8 is an unrelated change.
        let received = [(7, at(990)), (7, at(1_040)), (8, at(1_500)), (9, at(2_010))];
        let mut watched = WatchLatencies::default();
        settle(&mut watched, begun, &made, &received, 2);
        let WatchLatencies { from_ack: tally, from_call } = watched;
        assert_eq!((tally.count(), tally.errors()[NOT_RECEIVED]), (3, 1));
        assert!((39.9..40.1).contains(&tally.max_ms()), "{}", tally.max_ms());
        assert!(tally.quantile_ms(0.3) < 1.0);
        assert!((9.9..10.1).contains(&from_call.quantile_ms(0.3)), "{from_call:?}");
        assert!((59.9..60.1).contains(&from_call.max_ms()), "{from_call:?}");
    }
}
