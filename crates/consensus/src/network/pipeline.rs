//! Pipelined replication over one bidirectional stream, with responses in request order.
//!
//! ```text
//! openraft's requests ─► taken only while its answers are asked for ─► the other node
//! openraft ◄─ each answer, unless it would pass for that of a later request ◄─┘
//! ```
//! One task takes the requests and hands on the answers, so openraft makes no request between our look at what is owed
//! and its own, and a stream that is dropped takes no request from the next one. See docs/decisions/0001.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use reeve_proto::internal::v1 as wire;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::channels::{Client, PeerChannels, pack, unpack};
use super::client::{IDLE_MAX, RpcResult, failed};
use crate::mutant::Mutant;
use crate::runtime::time;
use crate::types::{C, LogId};

/// Requests that wait for HTTP/2 to take them. What comes while they wait goes into one.
const QUEUE: usize = 1;
/// So many requests of one stream that lack the entries they should bring show that its log is purged. One or two are
/// usual: they only tell what is committed.
const HOLLOW_MAX: u32 = 8;

type Request = AppendEntriesRequest<C>;
type AppendResult = RpcResult<StreamAppendResult<C>>;

/// Opens a stream to one node, and gives its answers.
pub(crate) async fn open<'s, S>(
    links: PeerChannels,
    target: u64,
    mut client: Client,
    input: S,
) -> RpcResult<BoxStream<'s, AppendResult>>
where
    S: Stream<Item = Request> + Send + Unpin + 'static,
{
    let (queue, queued) = mpsc::channel(QUEUE);
    let mut outbound = Outbound {
        links,
        target,
        open: Some((input, queue)),
        ledger: PendingQueue::new(time::now()),
    };
    // openraft backs off before it makes a request. Without one in hand a dead node would be dialled without a pause.
    outbound.send().await?;
    if outbound.open.is_none() {
        return Ok(Box::pin(futures::stream::empty()));
    }
    let opening = client.append_stream(ReceiverStream::new(queued));
    let mut opening = pin!(time::timeout(IDLE_MAX, opening));
    // What follows does not wait for the other node's first word; nor does the end of a stream of one request.
    let opened = loop {
        tokio::select! {
            biased;
            opened = &mut opening => break opened.map_err(|_| unreachable("opening a replication stream timed out"))?,
            sent = outbound.send() => sent?,
        }
    };
    let inbound = opened.map_err(|status| failed(&status))?.into_inner();
    // It has been heard of just now.
    outbound.ledger.since = time::now();
    let answers = futures::stream::unfold(Some((outbound, inbound)), |both| async {
        let (mut outbound, mut inbound) = both?;
        let answer = outbound.until_answered(&mut inbound).await?;
        let goes_on = matches!(answer, Ok(Ok(_)));
        Some((answer, goes_on.then_some((outbound, inbound))))
    });
    Ok(Box::pin(answers))
}

fn unreachable(why: &str) -> RPCError<C> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

/// The way to the other node.
struct Outbound<S> {
    links: PeerChannels,
    target: u64,
    /// Where requests come from and go to. None when there are no more: the other node then ends its side, too.
    open: Option<(S, mpsc::Sender<wire::AppendStreamRequest>)>,
    ledger: PendingQueue,
}

impl<S: Stream<Item = Request> + Unpin> Outbound<S> {
    /// Sends the next request once there is room for it, or the stream's end. Dropped before that, it has taken none.
    async fn send(&mut self) -> RpcResult<()> {
        let Some((input, queue)) = &mut self.open else {
            return std::future::pending().await;
        };
        if let Ok(permit) = queue.reserve().await
            && let Some(request) = input.next().await
        {
            let body = pack(&request).map_err(|status| failed(&status))?;
            let envelope = Some(self.links.envelope_of(self.target, body));
            permit.send(wire::AppendStreamRequest { envelope });
            self.ledger.sent(&request, time::now());
            return Ok(());
        }
        self.open = None;
        self.ledger.ended(time::now());
        Ok(())
    }

    /// Sends until there is an answer that openraft may hear; none when the stream has ended.
    async fn until_answered(
        &mut self,
        inbound: &mut Streaming<wire::AppendStreamResponse>,
    ) -> Option<AppendResult> {
        while !self.ledger.is_hollow() {
            let time_left = self.ledger.time_left(time::now());
            tokio::select! {
                biased;
                received = inbound.message() => {
                    let answer = received.transpose()?.and_then(|answer| unpack(&answer.body));
                    let answer: AppendResult = answer.map_err(|status| failed(&status));
                    let is_unmistakable = self.ledger.answered(time::now());
                    if is_unmistakable || !matches!(answer, Ok(Ok(_))) {
                        return Some(answer);
                    }
                }
                // Before more is sent: a node that takes all and says nothing must be noticed, too.
                () = pass(time_left) => return Some(Err(unreachable("the replication stream timed out"))),
                sent = self.send() => {
                    if let Err(error) = sent {
                        return Some(Err(error));
                    }
                }
            }
        }
        let why = "the next entries have been purged, so this stream cannot deliver them";
        Some(Err(RPCError::Network(NetworkError::from_string(why))))
    }
}

async fn pass(time: Option<Duration>) {
    match time {
        Some(time) => time::sleep(time).await,
        None => std::future::pending().await,
    }
}

/// What the other node has still to answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PendingResponse {
    Entries,
    /// A request without any.
    Word,
    /// The stream's end, with its own.
    End,
}

/// What was sent and not yet answered.
struct PendingQueue {
    owed: VecDeque<PendingResponse>,
    /// Since when an answer is waited for.
    since: Instant,
    hollow_in_a_row: u32,
}

impl PendingQueue {
    fn new(now: Instant) -> PendingQueue {
        PendingQueue {
            owed: VecDeque::new(),
            since: now,
            hollow_in_a_row: 0,
        }
    }

    fn owe(&mut self, owed: PendingResponse, now: Instant) {
        if self.owed.is_empty() && !Mutant::SilenceFromAnswer.is_planted() {
            self.since = now;
        }
        self.owed.push_back(owed);
    }

    fn ended(&mut self, now: Instant) {
        self.owe(PendingResponse::End, now);
    }

    fn sent(&mut self, request: &Request, now: Instant) {
        match request.entries.is_empty() {
            true => self.owe(PendingResponse::Word, now),
            false => self.owe(PendingResponse::Entries, now),
        }
        let index = |id: &Option<LogId>| id.as_ref().map_or(0, |id| id.index);
        let lacks = request.entries.is_empty() && index(&request.prev_log_id) < index(&request.leader_commit);
        self.hollow_in_a_row = if lacks { self.hollow_in_a_row + 1 } else { 0 };
    }

    /// Whether openraft may hear this answer. It knows an answer by the last entry in it, and a request without entries
    /// ends where the one before it does: it would take the answer for that of the later one, and believe that it is
    /// followed at a time at which nobody has said so. The later answer says the same, and is waited for.
    fn answered(&mut self, now: Instant) -> bool {
        self.since = now;
        self.owed.pop_front();
        self.owed.front() != Some(&PendingResponse::Word) || Mutant::EveryAnswer.is_planted()
    }

    /// How much longer the other node may say nothing; for ever while it owes nothing.
    fn time_left(&self, now: Instant) -> Option<Duration> {
        (!self.owed.is_empty()).then(|| IDLE_MAX.saturating_sub(now - self.since))
    }

    /// Whether the next entries are gone. openraft reads on where it stands, finds nothing, takes that for nothing to
    /// do, and never looks whether it was told to send a snapshot instead: the other node would stay behind for as long
    /// as this one leads.
    fn is_hollow(&self) -> bool {
        self.hollow_in_a_row >= HOLLOW_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Entry, Payload, Vote, log_id};

    fn request(prev: u64, entries: u64, committed: u64) -> Request {
        let id = |index| log_id(1, 1, index);
        let entry = |index| Entry {
            log_id: id(index),
            payload: openraft::EntryPayload::Normal(Payload(Default::default())),
        };
        Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(prev)),
            entries: (prev + 1..=prev + entries).map(entry).collect(),
            leader_commit: Some(id(committed)),
        }
    }

    #[test]
    fn a_stream_that_brings_nothing_although_there_is_more_is_noticed() {
        let now = Instant::now();
        let mut ledger = PendingQueue::new(now);
        for _ in 0..3 {
            // What is committed is told without entries, too.
            (0..HOLLOW_MAX - 1).for_each(|_| ledger.sent(&request(47, 0, 89), now));
            assert!(!ledger.is_hollow());
            ledger.sent(&request(47, 2, 89), now);
        }
        (0..2 * HOLLOW_MAX).for_each(|_| ledger.sent(&request(89, 0, 89), now));
        assert!(!ledger.is_hollow(), "it has all there is");
        (0..HOLLOW_MAX).for_each(|_| ledger.sent(&request(47, 0, 89), now));
        assert!(ledger.is_hollow());
    }

    #[test]
    fn of_the_answers_that_name_one_entry_only_the_last_is_heard() {
        let now = Instant::now();
        let mut ledger = PendingQueue::new(now);
        for (prev, entries) in [(0, 2), (2, 1), (3, 0), (3, 0), (3, 1)] {
            ledger.sent(&request(prev, entries, 0), now);
        }
        let received = [(); 5].map(|()| ledger.answered(now));
        assert_eq!(received, [true, false, false, true, true]);
    }

    #[test]
    fn silence_counts_from_when_an_answer_is_owed() {
        let start = Instant::now();
        let (ms, at) = (Duration::from_millis, |ms| start + Duration::from_millis(ms));
        let mut ledger = PendingQueue::new(start);
        assert_eq!(ledger.time_left(at(9_000)), None);
        ledger.sent(&request(0, 1, 0), at(9_000));
        ledger.sent(&request(1, 1, 0), at(9_100));
        assert_eq!(ledger.time_left(at(9_200)), Some(IDLE_MAX - ms(200)));
        ledger.answered(at(9_300));
        assert_eq!(ledger.time_left(at(9_300)), Some(IDLE_MAX));
        assert_eq!(ledger.time_left(at(20_000)), Some(Duration::ZERO));
        ledger.answered(at(20_000));
        assert_eq!(ledger.time_left(at(30_000)), None);
        ledger.ended(at(30_000));
        assert_eq!(ledger.time_left(at(30_100)), Some(IDLE_MAX - ms(100)));
    }
}
