//! A gRPC channel over all nodes that fails over when a node is down, frozen or not ready.
//!
//! ```text
//! generated client ─► Failover ─┬─► node 1   lazy channel, health
//!                               ├─► node 2
//!                               └─► node 3
//! ```
//! If a request is safe to repeat, it is buffered and retried unchanged until it succeeds or its deadline passes.
//!
//! A `Resolve` call that is slower than usual is *hedged*: it is also sent to a second node, and the first successful
//! response is used.
//!
//! tonic's balanced channel is not used, because it counts dead endpoints as ready.

mod deadline;
mod health;
mod hedge;
mod method;

use std::{
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::future::{Either, select};
use http_body_util::{BodyExt, Full, Limited};
use parking_lot::Mutex;
use reeve_pki::{Connector, Tuning};
use reeve_proto::backoff::{Backoff, jittered};
use reeve_proto::error::info;
use tonic::{
    Code, ConnectError, Status,
    body::Body,
    codegen::http::{Request, Response, request::Parts},
    transport::Channel,
};
use tower::{Service, ServiceExt};

use self::deadline::Deadline;
use self::health::Health;
use self::hedge::Hedge;
use self::method::{Method, StreamKind};
use crate::{Error, trace::debug};

const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The delay between two rounds over all nodes. It doubles after each round, up to the maximum.
const ROUND_PAUSE_MIN: Duration = Duration::from_millis(50);
const ROUND_PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long hedging is suspended when a node returns RESOURCE_EXHAUSTED and does not specify a retry delay.
const PEACE: Duration = Duration::from_secs(1);

/// A cloneable `tower::Service` that fails over between nodes, for use with any generated client.
#[derive(Clone)]
pub struct Failover {
    nodes: Arc<Nodes>,
}

struct Nodes {
    list: Vec<Node>,
    /// The node to try first. It is normally the node that answered most recently.
    preferred: AtomicUsize,
    hedge: Mutex<Hedge>,
    /// The number of hedged calls. `hedges_won` counts the hedged calls that the second node answered.
    hedged: AtomicU64,
    hedges_won: AtomicU64,
}

struct Node {
    addr: String,
    channel: Channel,
    health: Mutex<Health>,
}

/// Identifies the node that answered a call. Every response carries this value in its extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AnsweredBy(usize);

/// A buffered request that can be sent to any node.
struct BufferedRequest<'a> {
    head: &'a Parts,
    body: &'a Bytes,
    method: Method,
    deadline: Deadline,
}

/// The error status that a node returned, stored in the response's extensions.
#[derive(Clone)]
struct NodeError(Status);

/// A failed attempt to call one node.
struct FailedAttempt {
    status: Status,
    /// Whether the request was certainly not sent to the node.
    unsent: bool,
}

impl Failover {
    /// Creates a channel to each address. Connections are opened on first use.
    pub fn new(addrs: &[String], connector: &Connector, tuning: &Tuning) -> Result<Failover, Error> {
        if addrs.is_empty() {
            return Err(Error::Invalid { what: "nodes", why: "name at least one host:port".to_owned() });
        }
        let node = |addr: &String| {
            let channel = reeve_pki::channel(addr, connector.clone(), tuning)
                .map_err(|_| Error::Invalid { what: "nodes", why: format!("{addr:?} is not host:port") })?;
            Ok(Node { addr: addr.clone(), channel, health: Mutex::default() })
        };
        let list = addrs.iter().map(node).collect::<Result<Vec<_>, Error>>()?;
        // Start at a random node, so that clients that start together do not all call the same node.
        let preferred = AtomicUsize::new(rand::random_range(0..list.len()));
        Ok(Failover {
            nodes: Arc::new(Nodes {
                list,
                preferred,
                hedge: Mutex::default(),
                hedged: AtomicU64::default(),
                hedges_won: AtomicU64::default(),
            }),
        })
    }

    /// A channel without any node.
    #[cfg(feature = "mock")]
    pub(crate) fn nowhere() -> Failover {
        Failover {
            nodes: Arc::new(Nodes {
                list: Vec::new(),
                preferred: AtomicUsize::default(),
                hedge: Mutex::default(),
                hedged: AtomicU64::default(),
                hedges_won: AtomicU64::default(),
            }),
        }
    }

    /// Avoids a node for a while, after a failure that only the caller can see, such as a stalled stream.
    pub fn blame(&self, node: AnsweredBy) {
        self.nodes.failed(node.0);
    }

    /// Makes later calls try the next node in the list first. Use this when `node` works but its data may be stale.
    /// Unlike [`Failover::blame`], this does not put `node` in backoff.
    pub(crate) fn pass_over(&self, node: AnsweredBy) {
        let next = (node.0 + 1) % self.nodes.list.len().max(1);
        self.nodes.preferred.store(next, Ordering::Relaxed);
    }

    /// The number of hedged calls, and how many of them the second node answered.
    #[cfg(feature = "metrics")]
    pub(crate) fn hedges(&self) -> [u64; 2] {
        [&self.nodes.hedged, &self.nodes.hedges_won].map(|count| count.load(Ordering::Relaxed))
    }

    /// The address of the node that answered.
    pub fn addr(&self, node: AnsweredBy) -> &str {
        self.nodes.list.get(node.0).map_or("", |node| node.addr.as_str())
    }
}

impl Nodes {
    fn order(&self) -> Vec<usize> {
        let healths: Vec<Health> = self.list.iter().map(|node| *node.health.lock()).collect();
        health::order(&healths, self.preferred.load(Ordering::Relaxed), Instant::now())
    }

    fn succeeded(&self, node: usize) {
        self.preferred.store(node, Ordering::Relaxed);
        self.list[node].health.lock().succeeded();
    }

    fn failed(&self, node: usize) {
        if let Some(node) = self.list.get(node) {
            node.health.lock().failed(Instant::now(), rand::random());
        }
    }

    async fn carry(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        #[cfg(feature = "mock")]
        if self.list.is_empty() {
            return Err(Status::unavailable("this fleet has no registry"));
        }
        let method = Method::of(request.uri().path());
        if method.shape == StreamKind::ClientStream {
            return self.carry_once(request, &method).await;
        }
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(|e| Status::internal(e.to_string()))?.to_bytes();
        let may_repeat = method.may_repeat(&body);
        let deadline = Deadline::of(&head.headers, Instant::now());
        let mut question = BufferedRequest { head: &head, body: &body, method, deadline };
        if method.is_hedged
            && let [one, two, ..] = self.order()[..]
            && let Ok(response) = self.first_of(one, two, &question).await
        {
            return Ok(response);
        }
        let mut backoff = Backoff::between(ROUND_PAUSE_MIN, ROUND_PAUSE_MAX);
        let mut last = Status::deadline_exceeded("the deadline passed before any node was asked");
        loop {
            let began = Instant::now();
            for node in self.order() {
                if deadline.left(Instant::now()).is_zero() {
                    return Err(last);
                }
                match self.try_node(node, &question).await {
                    Ok(response) => return Ok(response),
                    Err(failed) if failed.unsent || may_repeat => last = failed.status,
                    Err(failed) => return Err(failed.status),
                }
            }
            // No node has answered in time. The nodes may be slow rather than dead, so double the timeout.
            if let Some(timeout) = question.method.timeout.as_mut()
                && began.elapsed() > *timeout / 2
            {
                *timeout *= 2;
            }
            let pause = jittered(backoff.next_pause(), rand::random());
            tokio::time::sleep(pause.min(deadline.left(Instant::now()))).await;
        }
    }

    /// Calls node `one`. If that node is slow, also calls node `two`. If this returns an error, `carry` continues with
    /// its normal retry loop.
    async fn first_of(
        &self,
        one: usize,
        two: usize,
        question: &BufferedRequest<'_>,
    ) -> Result<Response<Body>, FailedAttempt> {
        let begun = Instant::now();
        let hedge_delay = self.hedge.lock().begins();
        let mut first = pin!(self.try_node(one, question));
        let answer = match tokio::time::timeout(hedge_delay, first.as_mut()).await {
            Ok(answer) => answer,
            Err(_) if !self.hedge.lock().may_ask(Instant::now()) => first.await,
            Err(_) => {
                debug!(node = %self.list[two].addr, "also sending the call to a second node");
                self.hedged.fetch_add(1, Ordering::Relaxed);
                let answer = match select(first, pin!(self.try_node(two, question))).await {
                    Either::Left((Err(_), second)) => second.await,
                    Either::Left((answer, _)) => answer,
                    Either::Right((Ok(answer), _)) if is_good(&answer) => Ok(answer),
                    // The second node returned an error, but the first may still succeed.
                    Either::Right((other, first)) => first.await.or(other),
                };
                let by = answer.as_ref().ok().and_then(|answer| answer.extensions().get());
                if by == Some(&AnsweredBy(two)) {
                    self.hedges_won.fetch_add(1, Ordering::Relaxed);
                }
                answer
            }
        };
        if answer.is_ok() {
            self.hedge.lock().answered(begun.elapsed());
        }
        answer
    }

    /// Makes one attempt on one node. UNAVAILABLE counts as a failure, like a broken connection.
    async fn try_node(
        &self,
        node: usize,
        question: &BufferedRequest<'_>,
    ) -> Result<Response<Body>, FailedAttempt> {
        let (head, body, method) = (question.head, question.body, question.method);
        let (shape, left) = (method.shape, question.deadline.left(Instant::now()));
        let attempt_timeout = method.timeout.unwrap_or(left).min(left);
        let mut request = Request::new(Body::new(Full::new(body.clone())));
        *request.uri_mut() = head.uri.clone();
        *request.method_mut() = head.method.clone();
        *request.headers_mut() = head.headers.clone();
        if shape == StreamKind::Unary {
            deadline::announce(request.headers_mut(), attempt_timeout);
        }
        let answered = async {
            let response = self.ask(node, request).await?;
            match shape {
                StreamKind::Unary => whole(response).await,
                _ => turned_away(response.headers()).map_or(Ok(response), Err),
            }
        };
        let result = tokio::time::timeout(attempt_timeout, answered).await.unwrap_or_else(|_| Err(frozen()));
        self.check_response(node, result)
    }

    /// Sends a client-streaming call to the first healthy node, without retries.
    async fn carry_once(&self, request: Request<Body>, method: &Method) -> Result<Response<Body>, Status> {
        let deadline = match method.timeout {
            Some(_) => Deadline::NEVER,
            None => Deadline::of(request.headers(), Instant::now()),
        };
        let attempt_timeout = method.timeout.unwrap_or(deadline.left(Instant::now()));
        let node = self.order().first().copied().unwrap_or_default();
        let result = tokio::time::timeout(attempt_timeout, self.ask(node, request)).await;
        self.check_response(node, result.unwrap_or_else(|_| Err(frozen()))).map_err(|failed| failed.status)
    }

    async fn ask(&self, node: usize, request: Request<Body>) -> Result<Response<Body>, FailedAttempt> {
        let mut channel = self.list[node].channel.clone();
        let ready = channel.ready().await.map_err(|e| failed_transport(&e))?;
        ready.call(request).await.map_err(|e| failed_transport(&e))
    }

    fn check_response(
        &self,
        node: usize,
        result: Result<Response<Body>, FailedAttempt>,
    ) -> Result<Response<Body>, FailedAttempt> {
        match result {
            Ok(mut response) => {
                self.succeeded(node);
                if let Some(NodeError(status)) = response.extensions().get() {
                    self.listen(status);
                }
                response.extensions_mut().insert(AnsweredBy(node));
                Ok(response)
            }
            Err(failed) => {
                debug!(node = %self.list[node].addr, error = %failed.status, "a call to a node failed");
                self.failed(node);
                self.listen(&failed.status);
                Err(failed)
            }
        }
    }

    /// Suspends hedging if the node has asked clients to back off.
    fn listen(&self, status: &Status) {
        let retry_after = info(status).retry_after;
        let full = (status.code() == Code::ResourceExhausted).then_some(PEACE);
        if let Some(pause) = retry_after.or(full) {
            self.hedge.lock().pushed_back(Instant::now(), pause);
        }
    }
}

impl Service<Request<Body>> for Failover {
    type Response = Response<Body>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Status>> + Send>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let nodes = self.nodes.clone();
        Box::pin(async move { nodes.carry(request).await })
    }
}

/// Reads the complete response body, so that the attempt fails if the node dies in the middle of its response.
async fn whole(response: Response<Body>) -> Result<Response<Body>, FailedAttempt> {
    let (mut head, body) = response.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX)
        .collect()
        .await
        .map_err(|error| FailedAttempt { status: Status::from_error(error), unsent: false })?;
    let refused = turned_away(&head.headers).or_else(|| body.trailers().and_then(turned_away));
    let status = Status::from_header_map(&head.headers)
        .or_else(|| Status::from_header_map(body.trailers()?))
        .filter(|status| status.code() != Code::Ok);
    if let Some(status) = status {
        head.extensions.insert(NodeError(status));
    }
    refused.map_or(Ok(Response::from_parts(head, Body::new(body))), Err)
}

fn is_good(answer: &Response<Body>) -> bool {
    answer.extensions().get::<NodeError>().is_none()
}

/// Treats UNAVAILABLE as a failed attempt, so that another node is tried.
fn turned_away(headers: &tonic::codegen::http::HeaderMap) -> Option<FailedAttempt> {
    let status = Status::from_header_map(headers)?;
    (status.code() == Code::Unavailable).then_some(FailedAttempt { status, unsent: false })
}

fn failed_transport(error: &tonic::transport::Error) -> FailedAttempt {
    let mut story = error.to_string();
    let mut unsent = false;
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        unsent |= cause.is::<ConnectError>();
        let cause_text = cause.to_string();
        // An error's message often already ends with the message of its source.
        if !story.ends_with(&cause_text) {
            story = format!("{story}: {cause_text}");
        }
        source = cause.source();
    }
    FailedAttempt { status: Status::unavailable(story), unsent }
}

fn frozen() -> FailedAttempt {
    FailedAttempt { status: Status::deadline_exceeded("the node did not answer in time"), unsent: false }
}
