//! Enforces three limits on a request body: the bytes in flight, the size of each message, and the time that the body
//! takes to arrive.
//!
//! ```text
//! network ─► LimitedBody: declared too long? ─► bytes within the limit? ─► in time? ─► tonic ─► handler
//! ```
//! A request's bytes count as in flight until the request is answered. In a stream, a message's bytes count only until
//! the message has fully arrived.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use reeve_pki::keyed_semaphore::{KeyedPermit, PermitLimit};
use reeve_proto::error::{self, Reason};
use tokio::time::{Instant, Sleep};
use tonic::Status;

use super::concurrency::{CALL_PAUSE, refuse};

/// The prefix of each message: a flag and a four-byte length.
const HEAD_BYTES: usize = 5;

/// Reserves a request's bytes until the last clone of this permit is dropped.
pub(crate) type BytesPermit = Arc<Mutex<KeyedPermit<Arc<str>>>>;

/// The limits on one request body.
#[derive(Clone)]
pub(crate) struct BodyLimits {
    /// The maximum size of one message.
    pub message: PermitLimit,
    /// How long the whole body may take to arrive. `None` for an open-ended stream.
    pub timeout: Option<PermitLimit>,
    /// Counts the body's bytes against the limit on bytes in flight. `None` if calls of this kind are so few and so
    /// small that they need not be counted.
    pub weight: Option<BytesPermit>,
}

impl BodyLimits {
    /// Whether the body is a single message.
    fn is_one(&self) -> bool {
        self.timeout.is_some()
    }

    /// Wraps the body so that these limits are enforced as it is read.
    pub(crate) fn hold(self, body: Body) -> Body {
        let until = self.timeout.map(|timeout| Instant::now() + Duration::from_millis(timeout.most as u64));
        Body::new(LimitedBody {
            body,
            terms: self,
            messages: MessageFraming::default(),
            seen: 0,
            until,
            alarm: None,
        })
    }

    fn too_long(&self) -> Status {
        let PermitLimit { setting, most } = self.message;
        error::field("request", format!("is larger than {most} bytes ({setting}); send less at once"))
    }

    fn too_slow(&self) -> Status {
        let (setting, most) = self.timeout.map_or(("", 0), |timeout| (timeout.setting, timeout.most));
        let message =
            format!("the request was not fully received within {most} ms ({setting}); send it again");
        let most = most.to_string();
        let metadata = [("limit", setting), ("most", most.as_str())];
        error::retry_with(Reason::RateLimited, message, CALL_PAUSE, &metadata)
    }
}

struct LimitedBody {
    body: Body,
    terms: BodyLimits,
    messages: MessageFraming,
    seen: usize,
    until: Option<Instant>,
    /// The timer for `until`. It is created only when the body first has to wait for data.
    alarm: Option<Pin<Box<Sleep>>>,
}

impl LimitedBody {
    /// Counts a received chunk against the limits.
    fn take(&mut self, chunk: &[u8]) -> Result<(), Status> {
        let most = self.terms.message.most;
        self.seen += chunk.len();
        let is_short = self.messages.take(chunk, most);
        if !is_short || (self.terms.is_one() && self.seen > most + HEAD_BYTES) {
            return Err(self.terms.too_long());
        }
        let Some(weight) = &self.terms.weight else {
            return Ok(());
        };
        let size = match self.terms.is_one() {
            true => self.seen,
            false => self.messages.held,
        };
        weight.lock().resize(size).map_err(|full| refuse(full, CALL_PAUSE))
    }

    /// Whether the timeout has expired. If the body has never had to wait for data, returns false without reading the
    /// clock.
    fn is_late(&self) -> bool {
        self.alarm.is_some() && self.until.is_some_and(|until| Instant::now() >= until)
    }

    /// Polls the timeout while waiting for more of the body.
    fn poll_late(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(until) = self.until else {
            return Poll::Pending;
        };
        let alarm = self.alarm.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(until)));
        alarm.as_mut().poll(cx)
    }
}

impl http_body::Body for LimitedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Ready(None) => return Poll::Ready(None),
            Poll::Ready(Some(_)) if self.is_late() => return Poll::Ready(Some(Err(self.terms.too_slow()))),
            Poll::Ready(Some(frame)) => frame,
            Poll::Pending => {
                return self.poll_late(cx).map(|()| Some(Err(self.terms.too_slow())));
            }
        };
        let frame = frame.map_err(|error| Status::from_error(error.into()))?;
        if let Some(chunk) = frame.data_ref() {
            self.take(chunk)?;
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Tracks message boundaries in the incoming bytes.
#[derive(Default)]
struct MessageFraming {
    /// How many bytes of the current message have arrived so far, including its prefix.
    held: usize,
    length: usize,
}

impl MessageFraming {
    /// Consumes the next bytes. Returns false if a length prefix declares a message longer than `most` bytes.
    fn take(&mut self, mut chunk: &[u8], most: usize) -> bool {
        while let Some(first) = chunk.first() {
            if self.held < HEAD_BYTES {
                // The first byte of the prefix is the flag.
                self.length = match self.held {
                    0 => 0,
                    _ => (self.length << 8) | usize::from(*first),
                };
                self.held += 1;
                chunk = &chunk[1..];
                if self.held == HEAD_BYTES && self.length > most {
                    return false;
                }
            }
            if self.held >= HEAD_BYTES {
                let whole = HEAD_BYTES + self.length;
                let taken = chunk.len().min(whole - self.held);
                self.held += taken;
                chunk = &chunk[taken..];
                if self.held == whole {
                    *self = MessageFraming::default();
                }
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(length: usize) -> Vec<u8> {
        let mut bytes = vec![0];
        bytes.extend((length as u32).to_be_bytes());
        bytes.resize(HEAD_BYTES + length, 7);
        bytes
    }

    #[test]
    fn bytes_of_the_incomplete_message_are_counted_for_any_chunk_size() {
        let sent = [message(3), message(0), message(300)].concat();
        for size in 1..sent.len() {
            let (mut messages, mut seen) = (MessageFraming::default(), 0);
            for chunk in sent.chunks(size) {
                assert!(messages.take(chunk, 300));
                seen += chunk.len();
                let begun = [0, 8, 13, 318].into_iter().rfind(|begin| *begin <= seen).unwrap();
                assert_eq!(messages.held, seen - begun, "{size} at {seen}");
            }
            assert_eq!(messages.held, 0);
        }
    }

    #[test]
    fn an_oversized_message_is_detected_from_its_length_prefix() {
        let head = &message(301)[..HEAD_BYTES];
        assert!(!MessageFraming::default().take(head, 300));
        let mut messages = MessageFraming::default();
        assert!(messages.take(&message(300), 300) && messages.take(&head[..4], 300));
        assert!(!messages.take(&head[4..], 300));
    }
}
