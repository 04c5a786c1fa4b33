//! CdcService: manages change streams. The leader handles the calls, because only the leader has the agents' reports
//! on the status of each stream.

pub(crate) mod change;
mod orders;
pub(crate) mod read;
mod readiness;
mod rules;
mod secrets;
pub(crate) mod sync;
pub(crate) mod update;

use reeve_convert as convert;
use reeve_convert::BadField;
use reeve_domain::Refusal;
use reeve_domain::ids::StreamId;
use reeve_proto::v1;
use reeve_proto::v1::cdc_service_server::CdcService;
use tonic::{Request, Response, Status};

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::policy;

pub(crate) struct CdcHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl CdcService for CdcHandler {
    async fn create_stream(
        &self,
        request: Request<v1::CreateStreamRequest>,
    ) -> Result<Response<v1::CreateStreamResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        change::create(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn get_stream(
        &self,
        request: Request<v1::GetStreamRequest>,
    ) -> Result<Response<v1::GetStreamResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        read::get(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn list_streams(
        &self,
        request: Request<v1::ListStreamsRequest>,
    ) -> Result<Response<v1::ListStreamsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        read::list(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn update_stream(
        &self,
        request: Request<v1::UpdateStreamRequest>,
    ) -> Result<Response<v1::UpdateStreamResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        update::update(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn pause_stream(
        &self,
        request: Request<v1::PauseStreamRequest>,
    ) -> Result<Response<v1::PauseStreamResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let stream = change::manage(&self.ctx, &call, &wire).await?.stream;
        Ok(Response::new(v1::PauseStreamResponse { stream }))
    }

    async fn resume_stream(
        &self,
        request: Request<v1::ResumeStreamRequest>,
    ) -> Result<Response<v1::ResumeStreamResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let wire = v1::PauseStreamRequest {
            request_id: wire.request_id,
            stream: wire.stream,
            validate_only: wire.validate_only,
        };
        let stream = change::manage(&self.ctx, &call, &wire).await?.stream;
        Ok(Response::new(v1::ResumeStreamResponse { stream }))
    }

    async fn resnapshot_stream(
        &self,
        request: Request<v1::ResnapshotStreamRequest>,
    ) -> Result<Response<v1::ResnapshotStreamResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let wire = v1::PauseStreamRequest {
            request_id: wire.request_id,
            stream: wire.stream,
            validate_only: wire.validate_only,
        };
        let stream = change::manage(&self.ctx, &call, &wire).await?.stream;
        Ok(Response::new(v1::ResnapshotStreamResponse { stream }))
    }

    async fn delete_stream(
        &self,
        request: Request<v1::DeleteStreamRequest>,
    ) -> Result<Response<v1::DeleteStreamResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let wire = v1::PauseStreamRequest {
            request_id: wire.request_id,
            stream: wire.stream,
            validate_only: wire.validate_only,
        };
        change::manage(&self.ctx, &call, &wire).await?;
        Ok(Response::new(v1::DeleteStreamResponse {}))
    }
}

/// Checks the caller's role, and returns whether the call must be forwarded to the leader.
fn is_for_leader(ctx: &HandlerContext, call: &AdmittedCall) -> Result<bool, Status> {
    let state = ctx.state();
    policy::authorize_role(&state, &call.caller, call.action())?;
    Ok(!ctx.node.consensus.is_leader())
}

fn stream_id(field: &str, text: &str) -> Result<StreamId, BadField> {
    StreamId::parse(text)
        .map_err(|_| BadField::new(field, "must be an id such as cdc_0123456789ab from `reeve cdc ls`"))
}

/// The error for a stream that does not exist, or that the caller may not see.
fn not_found(id: &StreamId) -> Status {
    convert::refusal(&Refusal::StreamNotFound(id.to_string()))
}
