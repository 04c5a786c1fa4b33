//! Ends long-lived streams at shutdown, with a status that asks the caller to retry on another node.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::HeaderMap;
use axum::response::Response;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use reeve_proto::Rpc;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::api::status;

/// Whether the call waits for events, and so must be ended at shutdown. Other calls run to completion.
///
/// `AuditTailRecords` is not listed, because it waits for events only if `follow` is set. Its handler checks for
/// shutdown itself.
pub(crate) fn is_open_ended(rpc: Rpc) -> bool {
    matches!(
        rpc,
        Rpc::AgentSession | Rpc::ResolverWatch | Rpc::OperationWatchOperation | Rpc::OperationWaitOperation
    )
}

/// Runs an open-ended call until this node begins to shut down.
pub(crate) async fn run_until_shutdown(
    run: impl Future<Output = Response>,
    shutdown: &CancellationToken,
) -> Response {
    tokio::select! {
        biased;
        response = run => response.map(|body| {
            let shutdown = Some(Box::pin(shutdown.clone().cancelled_owned()));
            Body::new(DrainingBody { body, shutdown })
        }),
        () = shutdown.cancelled() => status::stopping().into_http(),
    }
}

/// A stream that ends with a final status at shutdown.
struct DrainingBody {
    body: Body,
    /// `None` once the final status was sent.
    shutdown: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
}

impl http_body::Body for DrainingBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        // If a frame is ready, send it before checking for shutdown.
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) {
            return Poll::Ready(frame);
        }
        let is_shutting_down =
            |shutdown: &mut Pin<Box<WaitForCancellationFutureOwned>>| shutdown.as_mut().poll(cx).is_ready();
        if !self.shutdown.as_mut().is_some_and(is_shutting_down) {
            return Poll::Pending;
        }
        self.shutdown = None;
        self.body = Body::empty();
        let mut trailers = HeaderMap::new();
        match status::stopping().add_header(&mut trailers) {
            Ok(()) => Poll::Ready(Some(Ok(Frame::trailers(trailers)))),
            Err(_) => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
