//! Pipelined replication over one bidirectional stream, with responses in request order.
//!
//! A single task takes the requests from openraft and delivers the responses. If a separate task took the requests, it
//! could outlive a dropped stream and consume a request that is meant for the next stream.

use std::pin::pin;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendResult, StreamAppendResult};
use reeve_proto::internal::v1 as wire;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::channels::{Client, PeerChannels, pack, unpack};
use super::client::{IDLE_MAX, RpcResult, failed};
use crate::mutant::Mutant;
use crate::runtime::time;
use crate::types::C;

/// How many requests may wait for the HTTP/2 connection to take them. Entries that arrive while this queue is full are
/// batched into the next request.
const QUEUE: usize = 1;

type Request = AppendEntriesRequest<C>;
type Response = RpcResult<AppendResult<C>>;

/// Opens a stream to one peer, and returns the stream of its responses.
pub(crate) async fn open<'s, S>(
    links: PeerChannels,
    target: u64,
    mut client: Client,
    input: S,
) -> RpcResult<BoxStream<'s, Response>>
where
    S: Stream<Item = Request> + Send + Unpin + 'static,
{
    let (queue, queued) = mpsc::channel(QUEUE);
    let mut outbound =
        Outbound { links, target, open: Some((input, queue)), pending: PendingResponses::new(time::now()) };
    let opening = client.append_stream(ReceiverStream::new(queued));
    let mut opening = pin!(time::timeout(IDLE_MAX, opening));
    // Keep sending while the call is being opened. Otherwise further requests, and the end of the stream, would have
    // to wait until the peer accepts the call.
    let opened = loop {
        tokio::select! {
            biased;
            opened = &mut opening => break opened.map_err(|_| unreachable("opening a replication stream timed out"))?,
            sent = outbound.send() => sent?,
        }
    };
    let inbound = opened.map_err(|status| failed(&status))?.into_inner();
    // The peer has just responded, so restart the timeout.
    outbound.pending.since = time::now();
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

/// The sending side of a stream.
struct Outbound<S> {
    links: PeerChannels,
    target: u64,
    /// The source of the requests, and the queue that they are sent to. After the last request, this field is set to
    /// `None` to close this side of the stream. The peer then closes its side too.
    open: Option<(S, mpsc::Sender<wire::AppendStreamRequest>)>,
    pending: PendingResponses,
}

impl<S: Stream<Item = Request> + Unpin> Outbound<S> {
    /// Sends the next request, or the end of the stream, once the queue has space. Cancel-safe: no request is lost.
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
            self.pending.sent(time::now());
            return Ok(());
        }
        self.open = None;
        // The end of the stream counts as a pending request, because the peer responds to it by closing its own side.
        self.pending.sent(time::now());
        Ok(())
    }

    /// Sends requests until a response arrives. Returns `None` if the stream has ended.
    async fn until_answered(
        &mut self,
        inbound: &mut Streaming<wire::AppendStreamResponse>,
    ) -> Option<Response> {
        loop {
            let time_left = self.pending.time_left(time::now());
            tokio::select! {
                biased;
                received = inbound.message() => {
                    let answer = received.transpose()?.and_then(|answer| unpack::<StreamAppendResult<C>>(&answer.body));
                    self.pending.answered(time::now());
                    return Some(answer.map(|answer| answer.map_err(Into::into)).map_err(|status| failed(&status)));
                }
                // Check the timeout before sending more, to detect a peer that accepts requests but never responds.
                () = pass(time_left) => return Some(Err(unreachable("the replication stream timed out"))),
                sent = self.send() => {
                    if let Err(error) = sent {
                        return Some(Err(error));
                    }
                }
            }
        }
    }
}

async fn pass(time: Option<Duration>) {
    match time {
        Some(time) => time::sleep(time).await,
        None => std::future::pending().await,
    }
}

/// Counts the requests without a response.
struct PendingResponses {
    count: usize,
    /// When the current wait for a response began.
    since: Instant,
}

impl PendingResponses {
    fn new(now: Instant) -> PendingResponses {
        PendingResponses { count: 0, since: now }
    }

    fn sent(&mut self, now: Instant) {
        if self.count == 0 && !Mutant::SilenceFromAnswer.is_injected() {
            self.since = now;
        }
        self.count += 1;
    }

    fn answered(&mut self, now: Instant) {
        self.since = now;
        self.count = self.count.saturating_sub(1);
    }

    /// The time left until the timeout. There is no limit while no response is pending.
    fn time_left(&self, now: Instant) -> Option<Duration> {
        (self.count > 0).then(|| IDLE_MAX.saturating_sub(now - self.since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_runs_only_while_a_response_is_pending() {
        let start = Instant::now();
        let (ms, at) = (Duration::from_millis, |ms| start + Duration::from_millis(ms));
        let mut pending = PendingResponses::new(start);
        assert_eq!(pending.time_left(at(9_000)), None);
        pending.sent(at(9_000));
        pending.sent(at(9_100));
        assert_eq!(pending.time_left(at(9_200)), Some(IDLE_MAX - ms(200)));
        pending.answered(at(9_300));
        assert_eq!(pending.time_left(at(9_300)), Some(IDLE_MAX));
        assert_eq!(pending.time_left(at(20_000)), Some(Duration::ZERO));
        pending.answered(at(20_000));
        assert_eq!(pending.time_left(at(30_000)), None);
        pending.sent(at(30_000));
        assert_eq!(pending.time_left(at(30_100)), Some(IDLE_MAX - ms(100)));
    }
}
