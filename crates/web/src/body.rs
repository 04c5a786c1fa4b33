//! Reads request bodies, with a size limit and a timeout.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http_body::Body as _;
use http_body_util::BodyExt;
use reeve_proto::error;
use tokio::time::{Instant, timeout_at};

use crate::rest::ApiError;

/// The largest body that is read from a caller who is not authenticated yet.
pub(crate) const SMALL_BYTES_MAX: usize = 64 << 10;

/// The limits on a request's body.
#[derive(Clone, Copy, Debug)]
pub struct BodyLimits {
    pub bytes: usize,
    /// How long the body may take to arrive.
    pub timeout: Duration,
}

/// A body that is being read.
pub(crate) struct BodyReader {
    body: Body,
    limits: BodyLimits,
    deadline: Instant,
    received: Vec<u8>,
}

impl BodyReader {
    /// Creates a reader. Fails without reading anything if the body's declared length exceeds the limit.
    pub(crate) fn new(body: Body, limits: BodyLimits) -> Result<BodyReader, ApiError> {
        if body.size_hint().lower() > limits.bytes as u64 {
            return Err(too_large(limits.bytes));
        }
        Ok(BodyReader { body, limits, deadline: Instant::now() + limits.timeout, received: Vec::new() })
    }

    /// Reads until the body ends or its size exceeds `bytes`. Returns true if the body ended first.
    pub(crate) async fn ends_within(&mut self, bytes: usize) -> Result<bool, ApiError> {
        while self.received.len() <= bytes {
            let next = timeout_at(self.deadline, self.body.frame()).await;
            let Some(frame) = next.map_err(|_| too_slow(self.limits.timeout))? else {
                return Ok(true);
            };
            let frame = frame.map_err(|cause| error::field("body", format!("cannot be read: {cause}")))?;
            self.received.extend_from_slice(&frame.into_data().unwrap_or_default());
            if self.received.len() > self.limits.bytes {
                return Err(too_large(self.limits.bytes));
            }
        }
        Ok(false)
    }

    /// Reads the rest of the body, and returns the whole body.
    pub(crate) async fn finish(mut self) -> Result<Vec<u8>, ApiError> {
        self.ends_within(usize::MAX).await?;
        Ok(self.received)
    }
}

/// Middleware for routes that accept only forms. It reads the whole body before the handler runs, and refuses a body
/// that is too large or arrives too slowly.
pub(crate) async fn limit_forms(State(limits): State<BodyLimits>, request: Request, next: Next) -> Response {
    let (head, body) = request.into_parts();
    let limits = BodyLimits { bytes: limits.bytes.min(SMALL_BYTES_MAX), ..limits };
    match async move { BodyReader::new(body, limits)?.finish().await }.await {
        Ok(body) => next.run(Request::from_parts(head, Body::from(body))).await,
        Err(error) => error.into_response(),
    }
}

fn too_large(bytes: usize) -> ApiError {
    let status = error::field("body", format!("is larger than {bytes} bytes; send less at once"));
    ApiError::with_http(StatusCode::PAYLOAD_TOO_LARGE, status)
}

fn too_slow(timeout: Duration) -> ApiError {
    let why = format!("did not arrive within {} ms; send it again", timeout.as_millis());
    ApiError::with_http(StatusCode::REQUEST_TIMEOUT, error::field("body", why))
}
