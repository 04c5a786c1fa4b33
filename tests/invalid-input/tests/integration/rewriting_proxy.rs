//! A proxy between `reeve` and a node. The proxy adds request fields that no CLI command can send.
//!
//! ```text
//! reeve ─► RewritingProxy: the same call with extra fields ─► the node rejects it ─► reeve prints the error
//! ```

use std::convert::Infallible;
use std::sync::Arc;

use anyhow::{Context, Result};
use http::header::CONTENT_LENGTH;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use reeve_invalid_input::fixture::{Caller, TestFleet};
use reeve_pki::{ClientAuth, ConnectionLimits, incoming, server_config};
use tokio::net::TcpListener;
use tokio::task::AbortHandle;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Bytes;
use tonic::transport::{Channel, Server};
use tower::ServiceExt;

/// The size of a gRPC message's prefix: the compression flag and the length.
const FRAME_HEAD_BYTES: usize = 5;

/// The fields to add to one RPC's requests. Other RPCs pass unchanged.
pub struct ExtraFields {
    pub call: &'static str,
    /// The path of the RPC that the request is forwarded to.
    pub into: &'static str,
    /// Encoded protobuf fields to append. For a field that is not repeated, the appended value wins.
    pub fields: Vec<u8>,
}

/// Listens with a node's certificate, and forwards each call to the target node as the admin.
pub struct RewritingProxy {
    pub address: String,
    task: AbortHandle,
}

impl RewritingProxy {
    pub async fn start(world: &TestFleet, more: ExtraFields) -> Result<RewritingProxy> {
        let (node, more) = (world.channel(Caller::Admin)?, Arc::new(more));
        let service = tower::service_fn(move |request: Request<Body>| {
            let answer = pass(node.clone(), more.clone(), request);
            async move {
                let failed = |error: anyhow::Error| Status::internal(format!("{error:#}")).into_http();
                Ok::<Response<Body>, Infallible>(answer.await.unwrap_or_else(failed))
            }
        });
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let tls = server_config(&world.node, ClientAuth::Optional)?;
        let callers = incoming(listener, tls, &world.node, ConnectionLimits::default());
        let serving = tokio::spawn(Server::builder().serve_with_incoming(service, callers));
        Ok(RewritingProxy { address, task: serving.abort_handle() })
    }
}

impl Drop for RewritingProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn pass(node: Channel, more: Arc<ExtraFields>, request: Request<Body>) -> Result<Response<Body>> {
    let request = if request.uri().path() == more.call { more.added(request).await? } else { request };
    Ok(node.oneshot(request).await?)
}

impl ExtraFields {
    async fn added(&self, request: Request<Body>) -> Result<Request<Body>> {
        let (mut head, body) = request.into_parts();
        head.uri = self.into.parse()?;
        head.headers.remove(CONTENT_LENGTH);
        let bytes = body.collect().await?.to_bytes();
        let own = bytes.get(FRAME_HEAD_BYTES..).context("no message")?;
        let length = u32::try_from(own.len() + self.fields.len())?;
        let mut frame = vec![0];
        frame.extend(length.to_be_bytes());
        frame.extend(own);
        frame.extend(&self.fields);
        let body = Body::new(Full::new(Bytes::from(frame)));
        Ok(Request::from_parts(head, body))
    }
}
