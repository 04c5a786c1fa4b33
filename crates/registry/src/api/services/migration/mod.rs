//! MigrationService: migrates and pins tenants, runs rollouts, and reports versions and drift.

mod consequences;
mod exec;
pub(super) mod rollouts;
mod schema_status;
mod watch;

use reeve_convert::{self as convert, BadField, migration};
use reeve_domain::machine::request::Key;
use reeve_domain::schema::migration::migrate::{self, Migrate};
use reeve_domain::schema::migration::{MigrationCommand, change_channel, drift};
use reeve_domain::{Answer, Command, OperationId};
use reeve_proto::v1;
use reeve_proto::v1::migration_service_server::MigrationService;
use tonic::{Request, Response, Status};

use crate::api::context::HandlerContext;
use crate::api::request::{lookup, parse};
use crate::api::status;
use crate::policy::{self, Intent};

pub(crate) struct MigrationHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl MigrationService for MigrationHandler {
    async fn migrate_tenant(
        &self,
        request: Request<v1::MigrateTenantRequest>,
    ) -> Result<Response<v1::MigrateTenantResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let version = migration::version_from_wire(&wire.version)?;
        let locks = migration::locks_from_wire(wire.locks)?;
        let repair = migration::repair_from_wire(wire.half_applied_action)?;
        let scheduling = convert::scheduling_from_wire(wire.turn.as_ref())?;
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let command = MigrationCommand::Migrate(migrate::Request {
            tenant,
            operation: OperationId::from_random(rand::random()),
            version,
            locks,
            repair,
            turn: scheduling,
            accept_data_loss: false,
        });
        let Some(found) = consequences::find(&self.ctx, &call, &command, wire.validate_only).await? else {
            return self.ctx.at_leader(&call, &wire, |_| false).await.map(Response::new);
        };
        let intent = found.intent(command, key);
        let answered = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        let Answer::Operation { operation, .. } = &answered.answer else {
            return Err(status::unexpected_answer("an operation"));
        };
        let found = self.ctx.find_operation(&answered.state, operation).await?;
        let task = found.as_ref().and_then(|operation| Migrate::of(operation));
        let (from_version, to_version) = task.map_or((0, 0), |task| (task.from, task.target));
        let marks_only = task.is_some_and(|task| task.mark.is_some());
        let liveness = self.ctx.liveness().await;
        Ok(Response::new(v1::MigrateTenantResponse {
            operation: found.map(|operation| liveness.operation(&operation)),
            from_version,
            to_version,
            marks_only,
        }))
    }

    async fn pin_tenant(
        &self,
        request: Request<v1::PinTenantRequest>,
    ) -> Result<Response<v1::PinTenantResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let version = migration::version_from_wire(&wire.version)?;
        if wire.unpin && !version.is_empty() {
            return Err(BadField::new("version", "must be empty when the pin is removed").into());
        }
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let command =
            MigrationCommand::Pin(migrate::Pin { tenant: tenant.clone(), version, unpin: wire.unpin });
        let answered =
            self.ctx.propose_or_dry_run(&call, permit, intent(command, key), wire.validate_only).await?;
        let state = &answered.state;
        Ok(Response::new(v1::PinTenantResponse {
            tenant: state.tenants.get(&tenant).map(|tenant| convert::tenant(state, tenant)),
        }))
    }

    async fn set_tenant_channel(
        &self,
        request: Request<v1::SetTenantChannelRequest>,
    ) -> Result<Response<v1::SetTenantChannelResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let channel = parse::name("channel", &wire.channel)?;
        let (tenant, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
        let command = MigrationCommand::ChangeChannel(change_channel::Request {
            tenant,
            operation: OperationId::from_random(rand::random()),
            channel,
        });
        let answered =
            self.ctx.propose_or_dry_run(&call, permit, intent(command, key), wire.validate_only).await?;
        let Answer::Operation { operation, tenant } = &answered.answer else {
            return Err(status::unexpected_answer("an operation"));
        };
        let state = &answered.state;
        let found = self.ctx.find_operation(state, operation).await?;
        let liveness = self.ctx.liveness().await;
        let tenant = state.tenants.get(tenant);
        Ok(Response::new(v1::SetTenantChannelResponse {
            operation: found.map(|operation| liveness.operation(&operation)),
            schema: tenant.map(|tenant| migration::tenant_schema(state, tenant)),
        }))
    }

    async fn get_schema_status(
        &self,
        request: Request<v1::GetSchemaStatusRequest>,
    ) -> Result<Response<v1::GetSchemaStatusResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        schema_status::get(&self.ctx, &call, wire).await.map(Response::new)
    }

    async fn check_drift(
        &self,
        request: Request<v1::CheckDriftRequest>,
    ) -> Result<Response<v1::CheckDriftResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let channel = parse::name("channel", &wire.channel)?;
        let (request, permit) = if wire.tenant.is_empty() {
            let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
            (drift::Request::Channel(channel), permit)
        } else {
            let (id, permit) = lookup::permit_for(&self.ctx, &call, &key, "tenant", &wire.tenant).await?;
            if let Some(tenant) = self.ctx.state().tenants.get(&id) {
                schema_status::check_channel(tenant, &channel)?;
            }
            (drift::Request::Tenant(id), permit)
        };
        let intent = intent(MigrationCommand::RequestDriftChecks(request), key);
        self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::CheckDriftResponse {}))
    }

    async fn start_rollout(
        &self,
        request: Request<v1::StartRolloutRequest>,
    ) -> Result<Response<v1::StartRolloutResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let Some(rollout) = rollouts::start(&self.ctx, &call, wire.clone()).await? else {
            return self.ctx.at_leader(&call, &wire, |_| false).await.map(Response::new);
        };
        Ok(Response::new(v1::StartRolloutResponse { rollout: Some(rollout) }))
    }

    async fn build_template(
        &self,
        request: Request<v1::BuildTemplateRequest>,
    ) -> Result<Response<v1::BuildTemplateResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        exec::build_template(&self.ctx, &call, wire).await.map(Response::new)
    }

    async fn exec_rollout(
        &self,
        request: Request<v1::ExecRolloutRequest>,
    ) -> Result<Response<v1::ExecRolloutResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let Some(rollout) = exec::start(&self.ctx, &call, wire.clone()).await? else {
            return self.ctx.at_leader(&call, &wire, |_| false).await.map(Response::new);
        };
        Ok(Response::new(v1::ExecRolloutResponse { rollout: Some(rollout) }))
    }

    async fn manage_rollout(
        &self,
        request: Request<v1::ManageRolloutRequest>,
    ) -> Result<Response<v1::ManageRolloutResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let Some(rollout) = rollouts::manage(&self.ctx, &call, wire.clone()).await? else {
            return self.ctx.at_leader(&call, &wire, |_| false).await.map(Response::new);
        };
        Ok(Response::new(v1::ManageRolloutResponse { rollout: Some(rollout) }))
    }

    async fn get_rollout(
        &self,
        request: Request<v1::GetRolloutRequest>,
    ) -> Result<Response<v1::GetRolloutResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        rollouts::get(&self.ctx, &call, wire).await.map(Response::new)
    }

    async fn list_rollouts(
        &self,
        request: Request<v1::ListRolloutsRequest>,
    ) -> Result<Response<v1::ListRolloutsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        rollouts::list(&self.ctx, &call, wire).await.map(Response::new)
    }
}

fn intent(command: MigrationCommand, key: Key) -> Intent {
    Intent::new(Command::Migration(command)).once(key)
}
