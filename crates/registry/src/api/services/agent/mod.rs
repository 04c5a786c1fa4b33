//! AgentService: serves the agents on the database hosts. An agent can connect to any node.

mod facts;
mod hostnames;
pub(crate) mod records;
mod session;
mod side_queue;

use futures::stream::BoxStream;
use reeve_domain::access::principal::JoinKind;
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use reeve_proto::v1::agent_service_server::AgentService;
use tonic::{Request, Response, Status, Streaming};

use crate::api::context::HandlerContext;
use crate::api::enrollment::certificate;
use crate::api::enrollment::join::{self, PresentedToken};
use crate::api::request::parse;
use crate::api::services::{backup, replication, wal_position};
use crate::policy;

pub(crate) struct AgentHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl AgentService for AgentHandler {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        parse::csr("csr_pem", &wire.csr_pem)?;
        parse::csr("postgres_csr_pem", &wire.postgres_csr_pem)?;
        let hosts = hostnames::parse(wire.postgres_hosts)?;
        let named = hosts.join(",");
        let server = wire.take_over.as_ref().map(reeve_convert::taken_over::from_wire).transpose()?;
        let mut request_parts =
            vec![wire.csr_pem.as_bytes(), wire.postgres_csr_pem.as_bytes(), named.as_bytes()];
        // A request that names another server or CA is no retry, and must not look as if it had been stored.
        if let Some(server) = &wire.take_over {
            request_parts.extend([server.system_identifier.as_bytes(), server.server_ca_pem.as_bytes()]);
        }
        let shown =
            PresentedToken::parse(&wire.token_id, &wire.token_secret, &request_parts, JoinKind::Agent)?
                .external(wire.external)
                .taking_over(server);
        // Check the host names before redeeming the token, so that a refused name does not use up the token.
        let state = self.ctx.state();
        if let Some((name, group)) = shown.is_for(&state) {
            hostnames::check_free(&state, name.as_str(), Some(group), &hosts)?;
        }
        let joined = join::redeem(&self.ctx, &call, shown).await?;
        let (who, ctx) = (joined.redeemed.principal.as_str(), &self.ctx);
        let (name, group) = (&joined.redeemed.name, joined.redeemed.group.as_ref());
        hostnames::check_free(&joined.state, name.as_str(), group, &hosts)?;
        let certificate_chain_pem = certificate::client(ctx, &call, who, &wire.csr_pem).await?;
        let postgres_certificate_chain_pem =
            certificate::postgres(ctx, &call, who, &wire.postgres_csr_pem, hosts).await?;
        let text = |name: Option<reeve_domain::values::Name>| name.map(String::from).unwrap_or_default();
        Ok(Response::new(v1::JoinResponse {
            agent: joined.redeemed.name.to_string(),
            region: text(joined.redeemed.region),
            group: text(joined.redeemed.group),
            cluster: joined.state.cluster.name.clone(),
            certificate_chain_pem,
            postgres_certificate_chain_pem,
        }))
    }

    type SessionStream = BoxStream<'static, Result<v1::SessionResponse, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (call, inbound) = self.ctx.admit(request)?;
        let session = session::Session::begin(self.ctx.clone(), call)?;
        Ok(Response::new(session.spawn(inbound)))
    }

    async fn sync_replication(
        &self,
        request: Request<v1::SyncReplicationRequest>,
    ) -> Result<Response<v1::SyncReplicationResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        replication::sync(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn sync_audit_log(
        &self,
        request: Request<v1::SyncAuditLogRequest>,
    ) -> Result<Response<v1::SyncAuditLogResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        super::audit_search::sync(&self.ctx, &call, wire).await.map(Response::new)
    }

    async fn get_admission(
        &self,
        request: Request<v1::GetAdmissionRequest>,
    ) -> Result<Response<v1::GetAdmissionResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        replication::admission(&self.ctx, &call, wire).await.map(Response::new)
    }

    async fn get_backup_store(
        &self,
        request: Request<v1::GetBackupStoreRequest>,
    ) -> Result<Response<v1::GetBackupStoreResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        backup::access::store(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn get_backup_key(
        &self,
        request: Request<v1::GetBackupKeyRequest>,
    ) -> Result<Response<v1::GetBackupKeyResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        backup::access::key(&self.ctx, &call, wire).await.map(Response::new)
    }

    async fn sync_stores(
        &self,
        request: Request<v1::SyncStoresRequest>,
    ) -> Result<Response<v1::SyncStoresResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        backup::stores::sync(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn sync_streams(
        &self,
        request: Request<v1::SyncStreamsRequest>,
    ) -> Result<Response<v1::SyncStreamsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        super::cdc::sync::sync(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn sync_wal_archive(
        &self,
        request: Request<v1::SyncWalArchiveRequest>,
    ) -> Result<Response<v1::SyncWalArchiveResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        backup::wal_archive::sync(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn sync_wal_position(
        &self,
        request: Request<v1::SyncWalPositionRequest>,
    ) -> Result<Response<v1::SyncWalPositionResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        wal_position::sync(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn sync_move(
        &self,
        request: Request<v1::SyncMoveRequest>,
    ) -> Result<Response<v1::SyncMoveResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        backup::moves::sync(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn get_wal_repository(
        &self,
        request: Request<v1::GetWalRepositoryRequest>,
    ) -> Result<Response<v1::GetWalRepositoryResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        backup::wal_archive::get(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::RenewResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        parse::csr("csr_pem", &wire.csr_pem)?;
        parse::csr("postgres_csr_pem", &wire.postgres_csr_pem)?;
        let hosts = hostnames::parse(wire.postgres_hosts)?;
        policy::authorize_role(&self.ctx.state(), &call.caller, call.action())?;
        let Some(agent) = call.caller.agent() else {
            return Err(error::status(Reason::PermissionDenied, "only an agent can make this call", &[]));
        };
        let state = self.ctx.state();
        let group = state.group_of_agent(&agent).map(|group| &group.name);
        hostnames::check_free(&state, agent.as_str(), group, &hosts)?;
        let (who, ctx) = (call.caller.id().to_string(), &self.ctx);
        Ok(Response::new(v1::RenewResponse {
            certificate_chain_pem: certificate::client(ctx, &call, &who, &wire.csr_pem).await?,
            postgres_certificate_chain_pem: certificate::postgres(
                ctx,
                &call,
                &who,
                &wire.postgres_csr_pem,
                hosts,
            )
            .await?,
        }))
    }
}
