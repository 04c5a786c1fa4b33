//! Routes a unary RPC to a dedicated handler instead of tonic's generated service. Unlike a generated method, such a
//! handler can choose its response type.

use std::sync::Arc;

use axum::Router;
use axum::routing::post;
use futures::future::BoxFuture;
use prost::Message;
use reeve_proto::Rpc;
use reeve_proto::codec::Protobuf;
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};

/// The handler of one unary RPC.
#[tonic::async_trait]
pub(super) trait UnaryHandler: Send + Sync + 'static {
    const RPC: Rpc;
    type RequestMessage: Message + Default + 'static;
    /// The response type. It must have the same wire format as the RPC's response message.
    type Answer: Message + 'static;

    async fn answer(
        self: Arc<Self>,
        request: Request<Self::RequestMessage>,
    ) -> Result<Response<Self::Answer>, Status>;
}

/// Adds the handler's route, which takes precedence over the generated service.
pub(super) fn route<U: UnaryHandler>(router: Router, handler: Arc<U>, request_bytes: usize) -> Router {
    let serve = move |request: axum::extract::Request| async move {
        let mut grpc =
            Grpc::new(Protobuf::default()).apply_max_message_size_config(Some(request_bytes), None);
        grpc.unary(UnaryAdapter(handler), request).await
    };
    router.route(U::RPC.path(), post(serve))
}

struct UnaryAdapter<U>(Arc<U>);

impl<U: UnaryHandler> UnaryService<U::RequestMessage> for UnaryAdapter<U> {
    type Response = U::Answer;
    type Future = BoxFuture<'static, Result<Response<U::Answer>, Status>>;

    fn call(&mut self, request: Request<U::RequestMessage>) -> Self::Future {
        self.0.clone().answer(request)
    }
}
