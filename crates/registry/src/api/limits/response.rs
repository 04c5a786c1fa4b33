//! Holds a call's permits until the response is sent, and disconnects a caller that does not read the response.
//!
//! ```text
//! admit  ─► handler ─► large? reserve its bytes  ─► HTTP/2 holds it ─► wire ─► both permits are released
//!                             └ RESOURCE_EXHAUSTED         └ not sent in time: the connection is closed
//! ```
//! HTTP/2 buffers an entire response, however small the caller's flow-control window is. A response can therefore stay
//! in memory after its call has finished. For that reason, the response's buffer owns the permits, and releases them
//! when it is dropped.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::http::HeaderMap;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use reeve_pki::keyed_semaphore::{KeyedPermit, KeyedSemaphore, LimitReached};
use reeve_pki::{ConnectionHandle, Peer, StallMonitor};
use tonic::Status;

use super::concurrency::{CALL_PAUSE, refuse};

/// A response up to this size does not count against the limit on unsent response bytes. If a call may have a large
/// response, this many bytes are reserved until the actual size is known.
pub(crate) const SMALL_BYTES_MAX: usize = 16 << 10;

/// The bytes reserved for a large response, and the connection that carries it.
pub(crate) struct ResponseLimits {
    bytes_permit: KeyedPermit<Arc<str>>,
    timeout: Duration,
    line: Option<ConnectionHandle>,
}

impl ResponseLimits {
    /// Reserves `bytes` in advance, so that a caller with too many unread responses is rejected before any work is
    /// done.
    pub(crate) fn begin(
        semaphore: &KeyedSemaphore<Arc<str>>,
        who: &Arc<str>,
        bytes: usize,
        timeout: Duration,
    ) -> Result<ResponseLimits, LimitReached> {
        let mut bytes_permit = semaphore.none(who.clone());
        bytes_permit.resize(bytes)?;
        Ok(ResponseLimits { bytes_permit, timeout, line: None })
    }

    /// Records the connection that carries the response.
    pub(crate) fn leaves_by(&mut self, peer: Option<&Peer>) {
        self.line = peer.map(|peer| peer.line.clone());
    }

    /// Ties the call's permit to the response's bytes, and counts the bytes once the size is known.
    pub(crate) fn count(self, body: Body, call_permit: KeyedPermit<Arc<str>>) -> Body {
        Body::new(CountedBody { body, answer: Some((self, call_permit)) })
    }

    /// Wraps the bytes so that the permits are released only when the last byte is dropped.
    fn hold_permits(mut self, bytes: Bytes, call_permit: KeyedPermit<Arc<str>>) -> Result<Bytes, Status> {
        let size = match bytes.len() {
            small if small <= SMALL_BYTES_MAX => 0,
            large => large,
        };
        let resized = self.bytes_permit.resize(size);
        resized.map_err(|full| refuse(full, CALL_PAUSE))?;
        let in_flight = self.line.map(|line| {
            if let Some(watch) = line.watch() {
                tokio::spawn(watch_for_stall(watch, self.timeout, call_permit.holder().clone()));
            }
            line.in_flight()
        });
        Ok(tie(bytes, (call_permit, self.bytes_permit, in_flight)))
    }
}

/// A task that closes a connection if the client reads a response too slowly or not at all. Each connection has one
/// such task, which ends with the connection. There is no task per response, because spawning a task often costs more
/// than sending a response.
async fn watch_for_stall(watch: StallMonitor, timeout: Duration, who: Arc<str>) {
    loop {
        tokio::time::sleep(timeout).await;
        let Some(line) = watch.line() else { return };
        if line.check_stalled() {
            if line.cut() {
                tracing::warn!(client = %who, "the client did not read a response in time; closing its connection");
            }
            return;
        }
    }
}

/// Wraps `bytes` so that `held` is dropped together with them: after they are sent, or when the call is cancelled.
pub(crate) fn tie<T: Send + 'static>(bytes: Bytes, held: T) -> Bytes {
    Bytes::from_owner(GuardedBytes { bytes, _held: held })
}

struct GuardedBytes<T> {
    bytes: Bytes,
    _held: T,
}

impl<T> AsRef<[u8]> for GuardedBytes<T> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The body of a response that has a single message. The inner body yields that message as one chunk.
struct CountedBody {
    body: Body,
    answer: Option<(ResponseLimits, KeyedPermit<Arc<str>>)>,
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) => frame,
            end => return Poll::Ready(end),
        };
        let bytes = match (frame.into_data(), self.answer.take()) {
            (Ok(bytes), Some((answer, call_permit))) => answer.hold_permits(bytes, call_permit),
            (Ok(bytes), None) => Ok(bytes),
            (Err(trailers), _) => return Poll::Ready(Some(Ok(trailers))),
        };
        let frame = bytes.map(Frame::data).or_else(|refused| {
            self.body = Body::empty();
            let mut error_trailers = HeaderMap::new();
            refused.add_header(&mut error_trailers).map_err(axum::Error::new)?;
            Ok(Frame::trailers(error_trailers))
        });
        Poll::Ready(Some(frame))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
