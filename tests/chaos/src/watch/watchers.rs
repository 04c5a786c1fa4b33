//! Watchers with different behaviours. Each watcher connects to the nodes in turn until it has received every change.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use reeve_client::grpc::Api;
use reeve_client::v1::watch_response::Event;
use reeve_client::v1::{WatchRequest, WatchResponse};
use reeve_local::Fleet;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Change, Stream, StreamMessage};

const BOOKMARK_EVERY: Duration = Duration::from_millis(200);
/// A stream that is silent for this long is abandoned.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The delay before opening the next stream.
const PAUSE: Duration = Duration::from_millis(100);

/// How a watcher reads and reconnects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behaviour {
    /// Reads promptly, and resumes after its last revision.
    Steady,
    /// Sleeps briefly after each message.
    Slow,
    /// Disconnects occasionally, and resumes after its last revision.
    Restless,
    /// Disconnects occasionally, and resumes after a much older revision.
    Forgetful,
    /// Disconnects occasionally, and lists everything again.
    Lister,
}

const TEMPERS: [Behaviour; 5] =
    [Behaviour::Steady, Behaviour::Slow, Behaviour::Restless, Behaviour::Forgetful, Behaviour::Lister];

/// All watchers, and the messages that they have received.
pub struct Watchers {
    tasks: JoinSet<()>,
    streams: Arc<Mutex<Vec<Stream>>>,
    /// The final revision, which every watcher must reach.
    goal: watch::Sender<Option<u64>>,
}

struct Watcher {
    number: usize,
    behaviour: Behaviour,
    nodes: Vec<(u64, Api)>,
    streams: Arc<Mutex<Vec<Stream>>>,
    goal: watch::Receiver<Option<u64>>,
    chance: StdRng,
}

impl Watchers {
    /// Starts `each` watchers for every combination of behaviour and node.
    pub fn begin(fleet: &Fleet, each: usize, seed: u64) -> Watchers {
        let (goal, waited_for) = watch::channel(None);
        let mut watchers = Watchers { tasks: JoinSet::new(), streams: Arc::default(), goal };
        let count = fleet.nodes().len() * TEMPERS.len() * each;
        for number in 0..count {
            let mut nodes: Vec<_> = fleet.nodes().iter().map(|node| (node.id(), node.api())).collect();
            nodes.rotate_left(number % fleet.nodes().len());
            let watcher = Watcher {
                number,
                behaviour: TEMPERS[number / fleet.nodes().len() % TEMPERS.len()],
                nodes,
                streams: watchers.streams.clone(),
                goal: waited_for.clone(),
                chance: StdRng::seed_from_u64(seed.wrapping_add(number as u64)),
            };
            watchers.tasks.spawn(watcher.run());
        }
        watchers
    }

    /// Waits until every watcher has reached this revision, and returns their streams.
    pub async fn end(mut self, revision: u64) -> Vec<Stream> {
        self.goal.send_replace(Some(revision));
        while self.tasks.join_next().await.is_some() {}
        std::mem::take(&mut *self.streams.lock())
    }

    /// Calls `read` with the streams so far.
    pub fn with_streams<T>(&self, read: impl FnOnce(&[Stream]) -> T) -> T {
        read(&self.streams.lock())
    }
}

impl Watcher {
    async fn run(mut self) {
        let mut after = 0;
        for attempt in 0.. {
            let (node, api) = self.nodes[attempt / 2 % self.nodes.len()].clone();
            let stream = Stream { watcher: self.number, node, after, messages: Vec::new() };
            let index = {
                let mut streams = self.streams.lock();
                streams.push(stream);
                streams.len() - 1
            };
            self.listen(&api, after, index).await;
            let (from, to, must_list) = {
                let stream = &self.streams.lock()[index];
                let (from, to) = stream.covers();
                let last = stream.messages.last();
                let must_list = matches!(last, Some(StreamMessage::Compacted(_) | StreamMessage::Lagged(0)));
                (from, to, must_list)
            };
            if self.goal.borrow().is_some_and(|goal| to >= goal) {
                return;
            }
            after = match self.behaviour {
                Behaviour::Lister => 0,
                _ if must_list => 0,
                Behaviour::Forgetful if from > 0 => self.chance.random_range(from..=to),
                _ => to,
            };
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Reads one stream until it breaks, the watcher disconnects, or the final revision arrives.
    async fn listen(&mut self, api: &Api, after: u64, index: usize) {
        let request = WatchRequest {
            after_revision: after,
            bookmark_interval: BOOKMARK_EVERY.try_into().ok(),
            ..Default::default()
        };
        let Ok(Ok(opened)) = tokio::time::timeout(SILENCE_MAX, api.resolver().watch(request)).await else {
            return;
        };
        let mut stream = opened.into_inner();
        let enough = match self.behaviour {
            Behaviour::Steady | Behaviour::Slow => usize::MAX,
            _ => self.chance.random_range(3..40),
        };
        let mut goal = self.goal.clone();
        let mut count = 0;
        while count < enough {
            let has_come = |goal: &Option<u64>| {
                let to = self.streams.lock()[index].covers().1;
                goal.is_some_and(|goal| to >= goal)
            };
            let message = tokio::select! {
                biased;
                message = tokio::time::timeout(SILENCE_MAX, stream.message()) => message,
                _ = goal.wait_for(has_come) => return,
            };
            let Ok(Ok(Some(message))) = message else { return };
            let Some(received) = stream_message(message) else {
                return;
            };
            if matches!(received, StreamMessage::Delta(..)) {
                count += 1;
            }
            self.streams.lock()[index].messages.push(received);
            if self.behaviour == Behaviour::Slow {
                tokio::time::sleep(Duration::from_millis(self.chance.random_range(1..60))).await;
            }
        }
    }
}

fn stream_message(message: WatchResponse) -> Option<StreamMessage> {
    Some(match message.event? {
        Event::Initial(resolution) => StreamMessage::Initial(Box::new(resolution)),
        Event::InitialDone(done) => StreamMessage::InitialDone(done.revision),
        Event::Delta(delta) => {
            let changed = delta.changed.into_iter();
            let mut change: Change = changed.map(|now| (now.tenant_id.clone(), Some(now))).collect();
            change.extend(delta.removed_tenant_ids.into_iter().map(|id| (id, None)));
            StreamMessage::Delta(delta.revision, change)
        }
        Event::Bookmark(bookmark) => StreamMessage::Bookmark(bookmark.freshness?.revision),
        Event::Lagged(lagged) => StreamMessage::Lagged(lagged.resume_after_revision),
        Event::Compacted(compacted) => StreamMessage::Compacted(compacted.oldest_revision),
    })
}
