//! In-memory gRPC transport: the real client and the real peer service over the simulated network.
//!
//! A unary call can be delayed, lost, reordered or duplicated. A stream keeps its order, as TCP does, but it can be
//! delayed, stall, be reset, or die silently.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, poll_fn};
use http_body::{Body as _, Frame};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::body::Body;
use tonic::codegen::{Service, StdError, http};
use tonic::transport::Channel;

use super::executor::{TaskOwner, WORLD, here, now_ns};
use super::network::{Delivery, Net, PINGS};
use super::runtime::time::{Sleep, now, sleep, sleep_until};

type Request = http::Request<Body>;
type Response = http::Response<Body>;

/// The transport for calls to peers.
#[derive(Clone)]
pub enum PeerTransport {
    Real(Channel),
    Memory(MemoryChannel),
}

/// A channel from one simulated node to another.
#[derive(Clone)]
pub struct MemoryChannel {
    pub net: Net,
    pub from: u64,
    pub to: u64,
}

impl Service<Request> for PeerTransport {
    type Response = Response;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Response, StdError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        match self {
            PeerTransport::Real(channel) => channel.poll_ready(cx).map_err(Into::into),
            PeerTransport::Memory(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, request: Request) -> Self::Future {
        match self {
            PeerTransport::Real(channel) => {
                channel.call(request).map(|done| done.map_err(Into::into)).boxed()
            }
            PeerTransport::Memory(line) => line.clone().call(request),
        }
    }
}

fn unreachable(why: &str) -> StdError {
    Box::new(tonic::Status::unavailable(why))
}

/// The call's name, and whether either side of it is a stream.
fn name(request: &Request) -> (&'static str, bool) {
    let path = request.uri().path();
    match path.rsplit('/').next().unwrap_or_default() {
        "AppendStream" => ("append stream", true),
        "InstallSnapshot" => ("snapshot", true),
        "FetchArchive" => ("archive", true),
        "Append" => ("append", false),
        "Vote" => ("vote", false),
        "PreVote" => ("pre-vote", false),
        "TransferLeader" => ("transfer", false),
        "ReadIndex" => ("read index", false),
        "Propose" => ("propose", false),
        "Lead" => ("lead", false),
        "SnapshotOffset" => ("offset", false),
        _ => ("another", false),
    }
}

impl MemoryChannel {
    fn call(self, request: Request) -> BoxFuture<'static, Result<Response, StdError>> {
        let Some(core) = here() else {
            return std::future::ready(Err(unreachable("no simulation runs here"))).boxed();
        };
        let (call, streams) = name(&request);
        let (answer, answered) = oneshot::channel();
        let caller = core.current();
        let life = StreamState {
            given_up: CancellationToken::new(),
            ends_in_silence: core.chance.lock().percent(40),
        };
        match streams {
            true => {
                let (parts, body) = request.into_parts();
                let (there, inbound) = pipe(&self, &life, None);
                core.spawn(caller, pump(body, there));
                let request = http::Request::from_parts(parts, inbound);
                core.spawn(WORLD, self.stream(call, request, answer, life.clone()));
            }
            false => core.spawn(WORLD, self.unary(call, request, answer)),
        }
        let calls = life.given_up.clone().drop_guard();
        async move {
            // Move the guard into this future, so that dropping the future cancels the call.
            let calls = calls;
            // A call without a response hangs until its caller gives up.
            match answered.await {
                Ok(answer) => {
                    if streams {
                        // From now on, dropping the response body cancels the call.
                        calls.disarm();
                    }
                    answer
                }
                Err(_) => std::future::pending().await,
            }
        }
        .boxed()
    }

    async fn unary(
        self,
        call: &'static str,
        request: Request,
        answer: oneshot::Sender<Result<Response, StdError>>,
    ) {
        let (parts, body) = request.into_parts();
        let Ok(frames) = collect(body).await else { return };
        let data: Vec<Bytes> = frames.into_iter().filter_map(|frame| frame.into_data().ok()).collect();
        let copy = || http::Request::from_parts(parts.clone(), replay(data.clone()));
        match self.net.carry(self.from, self.to, call).await {
            Delivery::Lost => return,
            Delivery::Refused => return drop(answer.send(Err(unreachable("refused")))),
            Delivery::Arrives => {}
        }
        if self.net.doubles() {
            let (line, twin) = (self.clone(), copy());
            let long = here().map_or(0, |core| core.chance.lock().between(0..300));
            let later = async move {
                sleep(Duration::from_millis(long)).await;
                let _ = line.deliver(twin).await;
            };
            here().inspect(|core| core.spawn(WORLD, later));
        }
        let Some(response) = self.deliver(copy()).await else {
            return self.hang_up(answer);
        };
        let (parts, frames) = response;
        let sent = self.net.carry(self.to, self.from, call).await;
        if sent == Delivery::Arrives {
            // The caller may have given up.
            let _ = answer.send(Ok(http::Response::from_parts(parts, Body::new(Frames(frames)))));
        }
    }

    /// Handles a call to a dead node. The caller gets either a connection reset or no response at all.
    fn hang_up(&self, answer: oneshot::Sender<Result<Response, StdError>>) {
        let hears = here().is_some_and(|core| core.chance.lock().percent(60));
        if hears && self.net.is_open(self.to, self.from) {
            let _ = answer.send(Err(unreachable("the connection was reset")));
        }
    }

    /// Runs the call on the target node. Returns `None` if the node is down, or dies during the call.
    async fn deliver(&self, request: Request) -> Option<(http::response::Parts, VecDeque<Frame<Bytes>>)> {
        let listener = self.net.listener(self.to)?;
        let (sender, receiver) = oneshot::channel();
        let mut service = listener.service;
        here()?.spawn(listener.owner, async move {
            let answered: Result<Response, Infallible> = service.call(request).await;
            let Ok(response) = answered;
            let (parts, body) = response.into_parts();
            if let Ok(frames) = collect(body).await {
                let _ = sender.send((parts, frames));
            }
        });
        receiver.await.ok()
    }

    async fn stream(
        self,
        call: &'static str,
        request: Request,
        answer: oneshot::Sender<Result<Response, StdError>>,
        life: StreamState,
    ) {
        match self.net.carry(self.from, self.to, call).await {
            Delivery::Lost => return notice(answer).await,
            Delivery::Refused => return drop(answer.send(Err(unreachable("refused")))),
            Delivery::Arrives => {}
        }
        let (Some(listener), Some(core)) = (self.net.listener(self.to), here()) else {
            return self.hang_up(answer);
        };
        let (sender, receiver) = oneshot::channel();
        let mut service = listener.service;
        let guard = life.given_up.clone().drop_guard();
        let (there, outbound) = pipe(&self, &life, Some(guard));
        core.spawn(listener.owner, async move {
            let answered: Result<Response, Infallible> = service.call(request).await;
            let Ok(response) = answered;
            let (parts, body) = response.into_parts();
            let _ = sender.send(parts);
            pump(body, there).await;
        });
        let Ok(parts) = receiver.await else {
            return self.hang_up(answer);
        };
        let sent = self.net.carry(self.to, self.from, call).await;
        match sent {
            Delivery::Arrives => drop(answer.send(Ok(http::Response::from_parts(parts, outbound)))),
            _ => notice(answer).await,
        }
    }
}

/// Fails a call on a dead connection after the keepalive timeout. In one case of ten the call hangs instead, as it
/// would behind a proxy that answers the keepalive pings.
async fn notice(answer: oneshot::Sender<Result<Response, StdError>>) {
    let is_noticed = here().is_some_and(|core| core.chance.lock().percent(90));
    if is_noticed {
        sleep(PINGS).await;
        // The caller may have given up.
        let _ = answer.send(Err(unreachable("the connection is dead")));
    }
}

async fn next(body: &mut Body) -> Option<Result<Frame<Bytes>, tonic::Status>> {
    poll_fn(|cx| Pin::new(&mut *body).poll_frame(cx)).await
}

async fn collect(mut body: Body) -> Result<VecDeque<Frame<Bytes>>, tonic::Status> {
    let mut frames = VecDeque::new();
    while let Some(frame) = next(&mut body).await {
        frames.push_back(frame?);
    }
    Ok(frames)
}

fn replay(data: Vec<Bytes>) -> Body {
    Body::new(Frames(data.into_iter().map(Frame::data).collect()))
}

/// A fully buffered body.
struct Frames(VecDeque<Frame<Bytes>>);

impl http_body::Body for Frames {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        Poll::Ready(self.0.pop_front().map(Ok))
    }
}

enum Item {
    Frame(Frame<Bytes>),
    Failed(tonic::Status),
    End,
}

/// The sending end of one direction of a stream.
struct StreamSender {
    net: Net,
    from: u64,
    to: u64,
    /// Whether this is the direction back to the caller.
    is_back: bool,
    last: u64,
    queue: mpsc::UnboundedSender<(u64, Item)>,
    life: StreamState,
}

/// The state that both directions of a stream share.
#[derive(Clone)]
struct StreamState {
    /// This token is cancelled when the caller drops the call.
    given_up: CancellationToken,
    /// What happens when the node at one end dies. If true, the other end notices nothing, as after a power cut. If
    /// false, the other end gets a connection reset, as when a process is killed.
    ends_in_silence: bool,
}

/// Creates one direction of a stream. For the response direction, `back` is a guard that cancels the call when the
/// response body is dropped. For the request direction, `back` is `None`.
fn pipe(line: &MemoryChannel, life: &StreamState, back: Option<DropGuard>) -> (StreamSender, Body) {
    let is_back = back.is_some();
    let (from, to) = match is_back {
        true => (line.to, line.from),
        false => (line.from, line.to),
    };
    let (queue, items) = mpsc::unbounded_channel();
    let here = StreamReceiver {
        net: line.net.clone(),
        from,
        to,
        epoch: line.net.epoch(from, to),
        items,
        head: None,
        sleep: None,
        ended: false,
        ends_in_silence: life.ends_in_silence,
        _back: back,
    };
    let there = StreamSender { net: line.net.clone(), from, to, is_back, last: 0, queue, life: life.clone() };
    (there, Body::new(here))
}

/// Forwards a body's frames until the sending node dies or the receiver hangs up. As in HTTP/2, dropping the response
/// stream does not end the request stream. The caller must end the request stream separately.
async fn pump(mut body: Body, mut there: StreamSender) {
    loop {
        let item = tokio::select! {
            biased;
            () = there.life.given_up.cancelled(), if there.is_back => return,
            () = there.queue.closed(), if !there.life.ends_in_silence => return,
            frame = next(&mut body) => match frame {
                Some(Ok(frame)) => Item::Frame(frame),
                Some(Err(status)) => Item::Failed(status),
                None => Item::End,
            },
        };
        let is_last = !matches!(item, Item::Frame(_));
        there.last = there.net.arrival(there.from, there.to, there.last);
        // Without a reset, the sender does not notice that the receiver is gone.
        let is_delivered = there.queue.send((there.last, item)).is_ok() || there.life.ends_in_silence;
        if is_last || !is_delivered {
            return;
        }
    }
}

/// The receiving end of one direction of a stream.
struct StreamReceiver {
    net: Net,
    from: u64,
    to: u64,
    epoch: u64,
    items: mpsc::UnboundedReceiver<(u64, Item)>,
    head: Option<(u64, Item)>,
    sleep: Option<Sleep>,
    ended: bool,
    ends_in_silence: bool,
    _back: Option<DropGuard>,
}

impl http_body::Body for StreamReceiver {
    type Data = Bytes;
    type Error = tonic::Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tonic::Status>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        loop {
            if self.net.is_dead(self.from, self.to, self.epoch) {
                // The stream is half open: neither data nor an error ever arrives.
                return Poll::Pending;
            }
            if self.head.is_none() {
                self.head = match self.items.poll_recv(cx) {
                    Poll::Pending => return Poll::Pending,
                    Poll::Ready(Some(item)) => Some(item),
                    Poll::Ready(None) => {
                        let reset = Item::Failed(tonic::Status::unavailable("the stream was reset"));
                        match self.ends_in_silence {
                            false => Some((now_ns(), reset)),
                            true => {
                                self.epoch = u64::MAX;
                                return Poll::Pending;
                            }
                        }
                    }
                };
            }
            let at = self.head.as_ref().map_or(0, |(at, _)| *at);
            let late = at.saturating_sub(now_ns());
            let is_open = self.net.is_open(self.from, self.to);
            if late == 0 && is_open {
                break;
            }
            let wait = match late {
                0 => Duration::from_millis(40),
                late => Duration::from_nanos(late),
            };
            let sleep = self.sleep.insert(sleep_until(now() + wait));
            if sleep.poll_unpin(cx).is_pending() {
                return Poll::Pending;
            }
        }
        self.sleep = None;
        match self.head.take() {
            Some((_, Item::Frame(frame))) => Poll::Ready(Some(Ok(frame))),
            Some((_, Item::Failed(status))) => {
                self.ended = true;
                Poll::Ready(Some(Err(status)))
            }
            _ => {
                self.ended = true;
                Poll::Ready(None)
            }
        }
    }
}

/// Spawns a task that belongs to `owner`.
pub fn spawn_as(owner: TaskOwner, future: impl Future<Output = ()> + Send + 'static) {
    here().inspect(|core| core.spawn(owner, future));
}
