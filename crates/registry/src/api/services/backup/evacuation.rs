//! Starts, shows and cancels an evacuation, which is a drain, an upgrade or a recovery of a group. Each call can
//! affect all of the group's tenants, so it needs fleet scope.

use std::collections::BTreeMap;

use reeve_convert::{self as convert, BadField};
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::group::CAPACITY_DEFAULT;
use reeve_domain::machine::request::Key;
use reeve_domain::relocation::evacuation::{self, Cancel, Method, Plan, Recovery, Start};
use reeve_domain::relocation::upgrade::{Upgrade, WAVE_SIZE_DEFAULT};
use reeve_domain::relocation::{Command, consequences};
use reeve_domain::tenant::profile::route;
use reeve_domain::values::Name;
use reeve_domain::{State, TenantId};
use reeve_proto::v1;
use tonic::Status;

use super::{accepted, intent, moves, profiles, undoable};
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::request::{lookup, parse};
use crate::api::services::slots;
use crate::api::status;
use crate::controllers;
use crate::policy::{self, Intent};

pub(super) async fn drain(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::DrainGroupRequest,
) -> Result<v1::DrainGroupResponse, Status> {
    let key = ctx.key(call, wire)?;
    let group = parse::name("group", &wire.group)?;
    let to = (!wire.to.is_empty()).then(|| parse::name("to", &wire.to)).transpose()?;
    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let options = convert::online::options_from_wire(wire.options.as_ref())?;
    policy::decide(&state, &call.caller, call.action(), None)?;
    let command = Start {
        options: Some(options),
        measured_bytes: moves::sizes(ctx, &state, &group).await,
        accept_differences: Accept::new(wire.accept_differences, wire.accept_row_differences),
        group: group.clone(),
        plan: Plan::Drain { to },
        tenants: Vec::new(),
    };
    let intent = moving(&state, call, key, command, wire.validate_only);
    let evacuation = propose(ctx, call, &group, intent, wire.validate_only).await?;
    Ok(v1::DrainGroupResponse { evacuation })
}

pub(super) async fn recover(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::RecoverGroupRequest,
) -> Result<v1::RecoverGroupResponse, Status> {
    let key = ctx.key(call, wire)?;
    let group = parse::name("group", &wire.group)?;
    let recovery = recovery(wire)?;
    check_names(&wire.tenants)?;
    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    policy::decide(&state, &call.caller, call.action(), None)?;
    parse::confirmed(&wire.confirm, group.as_str(), "the group", wire.validate_only)?;
    let tenants = find_tenants(&state, &wire.tenants)?;
    let command = Start {
        accept_differences: ctx.load_accepts(call, wire.accept_differences, wire.accept_row_differences),
        group: group.clone(),
        plan: Plan::Recover(recovery),
        options: None,
        measured_bytes: BTreeMap::new(),
        tenants,
    };
    let found = consequences::of_evacuation(&state, &command);
    let intent = intent(Command::Evacuate(command), key).with_consequences(found);
    let evacuation = propose(ctx, call, &group, intent, wire.validate_only).await?;
    Ok(v1::RecoverGroupResponse { evacuation })
}

pub(super) async fn upgrade(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::UpgradeGroupRequest,
) -> Result<v1::UpgradeGroupResponse, Status> {
    let key = ctx.key(call, wire)?;
    let group = parse::name("group", &wire.group)?;
    let plan = Plan::Upgrade(Upgrade {
        to: parse::name("to", &wire.to)?,
        wave_size: if wire.wave_size == 0 { WAVE_SIZE_DEFAULT } else { wire.wave_size },
        trial_only: wire.trial_only,
    });
    check_names(&wire.tenants)?;
    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let options = convert::online::options_from_wire(wire.options.as_ref())?;
    policy::decide(&state, &call.caller, call.action(), None)?;
    if (wire.accept_differences || wire.accept_row_differences) && wire.tenants.len() != 1 {
        let why = "can leave out parts of a database, so an upgrade allows it for only one tenant at a time; \
                   name that tenant";
        let field = if wire.accept_row_differences { "accept_row_differences" } else { "accept_differences" };
        return Err(BadField::new(field, why).into());
    }
    let command = Start {
        accept_differences: Accept::new(wire.accept_differences, wire.accept_row_differences),
        group: group.clone(),
        plan,
        tenants: find_tenants(&state, &wire.tenants)?,
        options: Some(options),
        measured_bytes: moves::sizes(ctx, &state, &group).await,
    };
    let intent = moving(&state, call, key, command, wire.validate_only);
    let evacuation = propose(ctx, call, &group, intent, wire.validate_only).await?;
    Ok(v1::UpgradeGroupResponse { evacuation })
}

/// The intent of a drain or an upgrade, with the consequences of its moves.
fn moving(state: &State, call: &AdmittedCall, key: Key, mut command: Start, validate_only: bool) -> Intent {
    command.options = moves::accepted(state, call, command.options);
    let mut found = consequences::of_evacuation(state, &command);
    if !matches!(&command.plan, Plan::Upgrade(upgrade) if upgrade.trial_only) {
        let mut moved: Vec<TenantId> =
            state.placed.get(&command.group).into_iter().flatten().cloned().collect();
        moved.retain(|id| command.tenants.is_empty() || command.tenants.contains(id));
        found.extend(undoable::lost_by_moving(state, &moved));
    }
    if validate_only {
        command.options = moves::for_dry_run(state, &found, command.options);
    }
    intent(Command::Evacuate(command), key).with_consequences(found)
}

fn check_names(tenants: &[String]) -> Result<(), Status> {
    if tenants.len() > CAPACITY_DEFAULT as usize {
        return Err(BadField::new("tenants", format!("must name at most {CAPACITY_DEFAULT} tenants")).into());
    }
    for (index, text) in tenants.iter().enumerate() {
        lookup::check_short_text(&format!("tenants[{index}]"), text)?;
    }
    Ok(())
}

fn find_tenants(state: &State, names: &[String]) -> Result<Vec<TenantId>, Status> {
    let find = |text: &String| match state.find_tenant(text) {
        Ok(tenant) => Ok(tenant.id.clone()),
        Err(_) => Err(status::no_tenant(text)),
    };
    names.iter().map(find).collect()
}

fn recovery(wire: &v1::RecoverGroupRequest) -> Result<Recovery, Status> {
    let micros = wire.time.as_ref().map(|time| {
        convert::time::micros(time)
            .ok_or_else(|| BadField::new("time", "is not a time between 1970 and 9999"))
    });
    Ok(Recovery {
        to: parse::name("to_group", &wire.to_group)?,
        method: match (wire.from_backups, wire.logical) {
            (true, _) => Method::Backup,
            (false, true) => Method::Archive,
            (false, false) => Method::Server,
        },
        micros: micros.transpose()?,
    })
}

pub(super) async fn get(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::GetEvacuationRequest,
) -> Result<v1::GetEvacuationResponse, Status> {
    let group = parse::name("group", &wire.group)?;
    let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
    let reading = ctx.read(call, level).await?;
    policy::decide(&reading.state, &call.caller, call.action(), None)?;
    let found = evacuation::get(&reading.state, &group).map_err(|refusal| convert::refusal(&refusal))?;
    let grant = policy::authorize_role(&reading.state, &call.caller, call.action())?;
    grant.check_sees_all(found.tenants.iter().map(|entry| &entry.tenant))?;
    Ok(v1::GetEvacuationResponse {
        evacuation: Some(accepted::evacuation(&reading.state, &group, found)),
        freshness: Some(reading.freshness),
    })
}

pub(super) async fn cancel(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::CancelEvacuationRequest,
) -> Result<v1::CancelEvacuationResponse, Status> {
    let key = ctx.key(call, wire)?;
    let group = parse::name("group", &wire.group)?;
    let command = Command::CancelEvacuation(Cancel { group: group.clone() });
    let evacuation = propose(ctx, call, &group, intent(command, key), wire.validate_only).await?;
    Ok(v1::CancelEvacuationResponse { evacuation })
}

/// Proposes an evacuation command. A dry run also shows which of the waiting tenants could be evacuated right away.
async fn propose(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    group: &Name,
    intent: Intent,
    validate_only: bool,
) -> Result<Option<v1::Evacuation>, Status> {
    let is_start = matches!(intent.command(), reeve_domain::Command::Relocation(Command::Evacuate(_)));
    let permit = policy::decide(&ctx.state(), &call.caller, call.action(), None)?;
    let mut intent = slots::add_loss(ctx, call, &permit, intent, validate_only).await;
    if !validate_only {
        intent = moves::try_first(ctx, call, &permit, intent).await?;
    }
    let outcome = ctx.propose_or_dry_run(call, permit, intent, validate_only);
    let state = outcome.await?.state;
    let found = match validate_only {
        true => evacuation::preview(&state, controllers::now(&state), group),
        false => evacuation::get(&state, group).cloned(),
    };
    let found = found.map_err(|refusal| convert::refusal(&refusal))?;
    if validate_only && is_start {
        profiles::review(ctx, call, &state, route::of_evacuation(&state, group, &found)).await?;
    }
    Ok(Some(accepted::evacuation(&state, group, &found)))
}
