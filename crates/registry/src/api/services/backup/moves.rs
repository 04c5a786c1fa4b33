//! Starts and plans a tenant's move. Also handles calls from the agent that replicates the tenant's changes during an
//! online move.

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_convert::{self as convert, BadField};
use reeve_domain::backup::Command;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::machine::operation::Goal;
use reeve_domain::relocation::online::{self, plan, switch};
use reeve_domain::relocation::{consequences, move_tenant};
use reeve_domain::values::Name;
use reeve_domain::{State, TenantId};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use tokio::time::Instant;
use tonic::Status;

use super::{intent, new_operation};
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::ReadConsistency;
use crate::api::request::{lookup, parse};
use crate::api::services::tenant::operation_of;
use crate::controllers;
use crate::policy::{self, Intent};

/// The time limit for fetching the sizes of all databases in a group. A follower asks the leader for each size
/// separately. If a size is not fetched in time, it is estimated from the tenant's backups.
const SIZES_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn start(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::MoveTenantRequest,
) -> Result<v1::MoveTenantResponse, Status> {
    let key = ctx.key(call, wire)?;
    let to = (!wire.to.is_empty()).then(|| parse::name("to", &wire.to)).transpose()?;
    let scheduling = convert::scheduling_from_wire(wire.turn.as_ref())?;
    let options = convert::online::options_from_wire(&ctx.state(), wire.options.as_ref())?;
    if wire.plan && !wire.validate_only {
        return Err(BadField::new("plan", "needs validate_only").into());
    }
    let (tenant, permit) = lookup::permit_for(ctx, call, &key, "tenant", &wire.tenant).await?;
    let measured_bytes = size(ctx, &tenant).await;
    let mut order = move_tenant::Start {
        tenant: tenant.clone(),
        operation: new_operation(),
        to,
        turn: scheduling,
        accept_differences: Accept::new(wire.accept_differences, wire.accept_row_differences),
        options,
        measured_bytes: options.and(measured_bytes),
    };
    if wire.validate_only {
        allow_consequences(&ctx.state(), &mut order);
    }
    let command = intent(Command::Move(order.clone()), key);
    let outcome = ctx.propose_or_dry_run(call, permit.clone(), command, wire.validate_only).await?;
    let (id, _) = operation_of(&outcome)?;
    let Some(operation) = ctx.find_operation(&outcome.state, &id).await? else {
        return Ok(v1::MoveTenantResponse::default());
    };
    let mut response = v1::MoveTenantResponse {
        operation: Some(ctx.liveness().await.operation(&operation)),
        expected_offline_pause_ms: plan::offline_pause_ms(&outcome.state, &tenant, measured_bytes),
        ..Default::default()
    };
    let Some((from, to)) = online::groups(&operation) else {
        return Ok(response);
    };
    (response.from_group, response.to_group) = (from.to_string(), to.to_string());
    if let Some((source, target)) = outcome.state.groups.get(from).zip(outcome.state.groups.get(to)) {
        let found = consequences::of(&outcome.state, source, target, options.unwrap_or_default());
        response.warnings = found.iter().map(ToString::to_string).collect();
    }
    if !wire.options.as_ref().is_some_and(|options| options.offline) {
        response.obstacles = plan::obstacles(&outcome.state, from, to);
    }
    if wire.plan && operation.step(Goal::PlanMove).is_some() {
        (order.operation, order.to) = (new_operation(), Some(to.clone()));
        // Propose the operation that plans the move. Omit the request id, so that the caller can still use that id
        // for the move itself.
        let command = Intent::new(reeve_domain::Command::Backup(Command::PlanMove(order)));
        let (id, _) = operation_of(&ctx.propose(call, permit, command).await?)?;
        response.plan_operation = id.to_string();
    }
    Ok(response)
}

/// Lets a dry run to a named group go on whatever its consequences, as other dry runs need no confirmation. The
/// operator then sees the whole plan, with a warning for each option that the real move needs.
fn allow_consequences(state: &State, order: &mut move_tenant::Start) {
    let names_group = order.to.as_ref().is_some_and(|to| state.groups.contains_key(to));
    if let Some(options) = order.options.as_mut().filter(|_| names_group && consequences::are_checked(state))
    {
        (options.allow_major_upgrade, options.allow_no_pitr) = (true, true);
    }
}

async fn size(ctx: &HandlerContext, tenant: &TenantId) -> Option<u64> {
    ctx.node.database_stats.read(tenant).await?.as_of(controllers::wall()).size_bytes
}

/// The sizes of a group's databases. Databases that have not been measured are left out.
pub(super) async fn sizes(ctx: &HandlerContext, state: &State, group: &Name) -> BTreeMap<TenantId, u64> {
    let tenants: Vec<TenantId> = state.placed.get(group).into_iter().flatten().cloned().collect();
    let (mut found, deadline) = (BTreeMap::new(), Instant::now() + SIZES_TIMEOUT);
    for tenant in tenants {
        if Instant::now() >= deadline {
            break;
        }
        if let Some(bytes) = size(ctx, &tenant).await {
            found.insert(tenant, bytes);
        }
    }
    found
}

pub(crate) async fn sync(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::SyncMoveRequest,
) -> Result<v1::SyncMoveResponse, Status> {
    let Some(agent) = call.caller.agent() else {
        return Err(error::status(Reason::PermissionDenied, "only an agent makes this call", &[]));
    };
    let order = convert::online::hold_from_wire(agent, wire)?;
    // Read linearizably. The tenant's writes are paused during the switch to the new group. A stale State could still
    // show that pause after the writes have resumed.
    let mut state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let permit = policy::decide(&state, &call.caller, call.action(), None)?;
    let operation = switch::followed(&state, &order).map_err(|refusal| convert::refusal(&refusal))?;
    if switch::changes_hold(&state, operation, order.hold, controllers::now(&state)) {
        let command = reeve_domain::Command::Backup(Command::SetMoveHold(order.clone()));
        state = ctx.propose(call, permit, Intent::new(command)).await?.state;
    }
    let operation = switch::followed(&state, &order).map_err(|refusal| convert::refusal(&refusal))?;
    Ok(convert::online::sync_response(&state, operation, controllers::now(&state)))
}
