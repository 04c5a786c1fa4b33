//! A call of one message each way on a route of its own, for a handler that no generated service can stand for.

use std::sync::Arc;

use axum::Router;
use axum::routing::post;
use futures::future::BoxFuture;
use prost::Message;
use reeve_proto::Rpc;
use reeve_proto::codec::Protobuf;
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};

/// What answers one call.
#[tonic::async_trait]
pub(super) trait Unary: Send + Sync + 'static {
    const RPC: Rpc;
    type Asked: Message + Default + 'static;
    /// On the wire it is the call's response.
    type Answer: Message + 'static;

    async fn answer(self: Arc<Self>, request: Request<Self::Asked>)
    -> Result<Response<Self::Answer>, Status>;
}

/// Serves it, before any generated service.
pub(super) fn route<U: Unary>(router: Router, handler: Arc<U>, request_bytes: usize) -> Router {
    let serve = move |request: axum::extract::Request| async move {
        let mut grpc =
            Grpc::new(Protobuf::default()).apply_max_message_size_config(Some(request_bytes), None);
        grpc.unary(Serving(handler), request).await
    };
    router.route(U::RPC.path(), post(serve))
}

struct Serving<U>(Arc<U>);

impl<U: Unary> UnaryService<U::Asked> for Serving<U> {
    type Response = U::Answer;
    type Future = BoxFuture<'static, Result<Response<U::Answer>, Status>>;

    fn call(&mut self, request: Request<U::Asked>) -> Self::Future {
        self.0.clone().answer(request)
    }
}
