//! BenchService: an empty call, used to measure the overhead that all calls share.

use std::sync::Arc;

use reeve_proto::{Rpc, v1};
use tonic::{Request, Response, Status};

use crate::api::context::HandlerContext;
use crate::api::unary::UnaryHandler;
use crate::policy;

pub(crate) struct BenchHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl UnaryHandler for BenchHandler {
    const RPC: Rpc = Rpc::BenchEmpty;
    type RequestMessage = v1::EmptyRequest;
    type Answer = v1::EmptyResponse;

    /// Returns an empty response. The call is routed, admitted and authorized like Resolve.
    async fn answer(
        self: Arc<Self>,
        request: Request<v1::EmptyRequest>,
    ) -> Result<Response<v1::EmptyResponse>, Status> {
        let (call, _) = self.ctx.admit(request)?;
        policy::authorize_role(&self.ctx.state(), &call.caller, call.action())?;
        Ok(Response::new(v1::EmptyResponse {}))
    }
}
