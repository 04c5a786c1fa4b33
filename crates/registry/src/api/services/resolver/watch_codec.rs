//! The route and codec of the Watch call. A message for many watchers is encoded once, and the watchers share the
//! bytes.
//!
//! ```text
//! batch ─► wire(network): the first watcher encodes ─► WatchFrame::Shared in every queue (Own: listings, bookmarks)
//! ```
//! Watch needs its own route and codec, because tonic's generated service would encode each message again for each
//! caller.

use axum::Router;
use axum::extract::Request;
use axum::routing::post;
use bytes::{BufMut, Bytes};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use prost::Message;
use reeve_proto::v1::{WatchRequest, WatchResponse};
use reeve_proto::{Rpc, codec};
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic::server::{Grpc, ServerStreamingService};
use tonic::{Response, Status};
use tonic_prost::ProstDecoder;

use super::watch::Watcher;
use crate::api::context::HandlerContext;

/// One message to a watcher.
pub(super) enum WatchFrame {
    Own(Box<WatchResponse>),
    /// A `WatchResponse`, encoded.
    Shared(Bytes),
}

/// Serves watches in place of the generated service.
pub(in crate::api) fn route(router: Router, ctx: HandlerContext, request_bytes: usize) -> Router {
    let serve = move |request: Request| async move {
        let mut grpc = Grpc::new(FrameCodec).apply_max_message_size_config(Some(request_bytes), None);
        grpc.server_streaming(WatchRoute { ctx }, request).await
    };
    router.route(Rpc::ResolverWatch.path(), post(serve))
}

struct WatchRoute {
    ctx: HandlerContext,
}

impl ServerStreamingService<WatchRequest> for WatchRoute {
    type Response = WatchFrame;
    type ResponseStream = BoxStream<'static, Result<WatchFrame, Status>>;
    type Future = BoxFuture<'static, Result<Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<WatchRequest>) -> Self::Future {
        let ctx = self.ctx.clone();
        Box::pin(async move {
            let (call, wire) = ctx.admit(request)?;
            let watcher = Watcher::begin(ctx, call, wire)?;
            Ok(Response::new(watcher.spawn()))
        })
    }
}

struct FrameCodec;

impl Codec for FrameCodec {
    type Encode = WatchFrame;
    type Decode = WatchRequest;
    type Encoder = FrameCodec;
    type Decoder = ProstDecoder<WatchRequest>;

    fn encoder(&mut self) -> FrameCodec {
        FrameCodec
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(codec::buffers())
    }
}

impl Encoder for FrameCodec {
    type Item = WatchFrame;
    type Error = Status;

    fn encode(&mut self, frame: WatchFrame, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        match frame {
            WatchFrame::Own(message) => {
                message.encode(buffer).map_err(|error| Status::internal(error.to_string()))
            }
            WatchFrame::Shared(bytes) => {
                buffer.put(bytes);
                Ok(())
            }
        }
    }

    fn buffer_settings(&self) -> BufferSettings {
        codec::buffers()
    }
}
