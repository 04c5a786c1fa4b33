//! The calls that adopt, seal and release databases.

mod inspect;

use reeve_convert as convert;
use reeve_domain::consequence::Kind;
use reeve_domain::tenant::adoption::{self, AdoptionCommand};
use reeve_domain::{Command, OperationId};
use reeve_proto::v1;
use tonic::Status;

pub(super) use self::inspect::{list_databases, old_logins, plans};
use super::tenant::{TenantHandler, operation_of, shown};
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::ReadConsistency;
use crate::api::request::{lookup, parse};
use crate::api::{generate, status};
use crate::policy::{self, Intent};

pub(super) async fn adopt(
    handler: &TenantHandler,
    call: &AdmittedCall,
    wire: &v1::AdoptTenantRequest,
) -> Result<v1::AdoptTenantResponse, Status> {
    let ctx = &handler.ctx;
    let key = ctx.key(call, wire)?;
    let group = parse::name("group", &wire.group)?;
    let mut wanted = convert::adoption::wanted_from_wire(wire)?;
    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let permit = policy::decide(&state, &call.caller, call.action(), None)?;
    let home = state.group(&group).map_err(|refusal| convert::refusal(&refusal))?.region.clone();
    wanted.regions.retain(|region| *region != home);
    wanted.regions.insert(0, home);
    let command = adoption::adopt::Start {
        create: generate::tenant(&ctx.node.authority, wanted)?,
        group,
        database: wire.database.clone(),
        schema_version: wire.schema_version,
    };
    let intent = Intent::new(Command::Adoption(AdoptionCommand::Adopt(Box::new(command)))).once(key);
    let answered = ctx
        .propose_or_dry_run(call, permit, intent, wire.validate_only)
        .await
        .map_err(|refused| status::slug_first(refused, &ctx.state(), &wire.slug))?;
    let (operation, tenant) = operation_of(&answered)?;
    Ok(v1::AdoptTenantResponse {
        operation: handler.shown_operation(&answered.state, &operation).await?,
        tenant: shown(&answered.state, &tenant),
    })
}

pub(super) async fn seal(
    handler: &TenantHandler,
    call: &AdmittedCall,
    wire: &v1::SealTenantRequest,
) -> Result<v1::SealTenantResponse, Status> {
    let ctx = &handler.ctx;
    let key = ctx.key(call, wire)?;
    let turn = convert::scheduling_from_wire(wire.turn.as_ref())?;
    let (tenant, permit) = lookup::permit_for(ctx, call, &key, "tenant", &wire.tenant).await?;
    let force = call.accepts(Kind::OldLoginInUse);
    // A forced call does not wait for the agent's answer, which could not change the result.
    let found = match force && !wire.validate_only {
        true => None,
        false => inspect::sealing_consequence(ctx, call, &tenant, wire.validate_only).await?,
    };
    let operation = OperationId::from_random(rand::random());
    let command = adoption::seal::Start { tenant, operation, force, turn };
    let intent =
        Intent::new(Command::Adoption(AdoptionCommand::Seal(command))).once(key).with_consequences(found);
    let answered = ctx.propose_or_dry_run(call, permit, intent, wire.validate_only).await?;
    let (operation, _) = operation_of(&answered)?;
    Ok(v1::SealTenantResponse { operation: handler.shown_operation(&answered.state, &operation).await? })
}

pub(super) async fn release(
    handler: &TenantHandler,
    call: &AdmittedCall,
    wire: &v1::ReleaseTenantRequest,
) -> Result<v1::ReleaseTenantResponse, Status> {
    let ctx = &handler.ctx;
    let key = ctx.key(call, wire)?;
    let turn = convert::scheduling_from_wire(wire.turn.as_ref())?;
    let (tenant, permit) = lookup::permit_for(ctx, call, &key, "tenant", &wire.tenant).await?;
    let command =
        adoption::release::Start { tenant, operation: OperationId::from_random(rand::random()), turn };
    let intent = Intent::new(Command::Adoption(AdoptionCommand::Release(command))).once(key);
    let answered = ctx.propose_or_dry_run(call, permit, intent, wire.validate_only).await?;
    let (operation, _) = operation_of(&answered)?;
    Ok(v1::ReleaseTenantResponse { operation: handler.shown_operation(&answered.state, &operation).await? })
}
