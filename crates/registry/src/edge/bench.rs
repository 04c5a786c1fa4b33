//! BenchService: the yardstick. What a call costs here, every other call costs too.

use std::sync::Arc;

use reeve_proto::{Rpc, v1};
use tonic::{Request, Response, Status};

use crate::edge::desk::Desk;
use crate::edge::unary::Unary;
use crate::policy;

pub(super) struct Bench {
    pub desk: Desk,
}

#[tonic::async_trait]
impl Unary for Bench {
    const RPC: Rpc = Rpc::BenchEmpty;
    type Asked = v1::EmptyRequest;
    type Answer = v1::EmptyResponse;

    /// Routed, admitted and permitted as a Resolve is, and then answered.
    async fn answer(
        self: Arc<Self>,
        request: Request<v1::EmptyRequest>,
    ) -> Result<Response<v1::EmptyResponse>, Status> {
        let (call, _) = self.desk.admit(request)?;
        policy::standing(&self.desk.state(), &call.caller, call.action())?;
        Ok(Response::new(v1::EmptyResponse {}))
    }
}
