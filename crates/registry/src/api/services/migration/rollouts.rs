//! Starts, manages and shows rollouts.

use std::cmp::Reverse;
use std::time::Duration;

use futures::future::try_join;
use reeve_convert::{self as convert, BadField, migration};
use reeve_domain::cluster::version::RELEASE_0_5;
use reeve_domain::group::liveness::AgentLiveness;
use reeve_domain::ids::RolloutId;
use reeve_domain::machine::request::Key;
use reeve_domain::schema;
use reeve_domain::schema::migration::MigrationCommand;
use reeve_domain::schema::migration::migrate::half_applied_advice;
use reeve_domain::schema::migration::plan::Decision;
use reeve_domain::schema::migration::rollout::{self, Action, Budget, Canary, Rollout, Selection, Stage};
use reeve_domain::values::Name;
use reeve_domain::{Answer, Command, State, Tenant};
use reeve_proto::v1::manage_rollout_request::Action as WireAction;
use reeve_proto::{Rpc, v1};
use tonic::Status;

use super::{consequences, watch};
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::request::{lookup, parse};
use crate::api::status;
use crate::{controllers, policy};

const PER_INSTANCE_DEFAULT: u32 = 4;
const SOAK_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The default soak time of a rollout that has a threshold of errors.
const WATCH_DEFAULT: Duration = Duration::from_secs(60);
/// The longest soak time of such a rollout. The agents must keep the errors of this time, of the wave before it, and
/// of an equally long time before the wave.
pub(super) const WATCH_MAX: Duration = Duration::from_secs(6 * 3_600);
/// The maximum length of a request's list of regions, and of its list of canary tenants.
const NAMED_MAX: usize = 256;
const TENANTS_SHOWN_MAX: usize = 200;

pub(super) async fn start(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::StartRolloutRequest,
) -> Result<Option<v1::Rollout>, Status> {
    let key = ctx.key(call, &wire)?;
    let command = parse_start(ctx, call, &wire).await?;
    let command = MigrationCommand::StartRollout(Box::new(command));
    match &wire.after_push {
        None => propose(ctx, call, command, wire.soak.is_some(), key, wire.validate_only).await,
        Some(push) if wire.validate_only && push.channel == wire.channel => {
            Box::pin(check_after_push(ctx, call, command, convert::push_from_wire(push)?, key)).await
        }
        Some(_) => Err(BadField::new("after_push", "needs validate_only, and the same channel").into()),
    }
}

/// The dry run of a rollout whose files are not pushed yet. Returns `None` if the call must be forwarded to the leader.
async fn check_after_push(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    command: MigrationCommand,
    push: schema::Push,
    key: Key,
) -> Result<Option<v1::Rollout>, Status> {
    let mut state = State::clone(&ctx.read(call, ReadConsistency::Linearizable).await?.state);
    let permit = policy::decide(&state, &call.caller, call.action(), None)?;
    // The answer says which columns hold values, so the caller must be able to push such files.
    let mut pusher = policy::decide(&state, &call.caller, policy::action(Rpc::SchemaPushSchema), None)?;
    let abort = rollout::open(&state, &push.channel).map(|open| {
        Command::Migration(MigrationCommand::ManageRollout(rollout::Manage {
            rollout: open.id.to_string(),
            action: Action::Abort,
            reason: String::new(),
            accept_data_loss: false,
        }))
    });
    let push = Command::PushSchema(push);
    pusher.check_intent(&state, Rpc::SchemaPushSchema, &policy::Intent::new(push.clone()))?;
    for earlier in abort.into_iter().chain([push]) {
        let (after, applied) = policy::dry_run(pusher.clone(), policy::Intent::new(earlier), &state);
        applied.outcome.map_err(|refusal| convert::refusal(&refusal))?;
        state = after;
    }
    let purpose = consequences::Purpose::BeforePush;
    let Some(found) = consequences::find_in(state.clone(), ctx, call, &command, purpose).await? else {
        return Ok(None);
    };
    let answered = ctx.dry_run_on(&state, call, permit, found.intent(command, key)).await?;
    let Answer::Rollout(id) = &answered.answer else {
        return Err(status::unexpected_answer("a rollout"));
    };
    detailed(ctx, call, &answered.state, id.as_str()).await.map(Some)
}

pub(super) async fn parse_start(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::StartRolloutRequest,
) -> Result<rollout::Start, Status> {
    for (field, count) in [("regions", wire.regions.len()), ("canary_tenants", wire.canary_tenants.len())] {
        if count > NAMED_MAX {
            return Err(BadField::new(field, format!("has {count}; at most {NAMED_MAX} are allowed")).into());
        }
    }
    let per_instance = match wire.per_instance {
        0 => PER_INSTANCE_DEFAULT,
        given if rollout::PER_INSTANCE.contains(&given) => given,
        _ => return Err(BadField::new("per_instance", "must be 1 to 64").into()),
    };
    let soak = wire.soak.as_ref().map_or(Some(Duration::ZERO), convert::time::length);
    let soak =
        soak.filter(|soak| *soak <= SOAK_MAX).ok_or_else(|| BadField::new("soak", "must be 0 to 30 days"))?;
    let soak = if wire.max_errors.is_some() && soak.is_zero() { WATCH_DEFAULT } else { soak };
    if wire.max_errors.is_some() && soak > WATCH_MAX {
        let why = "must be at most 6 hours with a threshold of errors, because agents keep the counts for only a day";
        return Err(BadField::new("soak", why).into());
    }
    let regions =
        wire.regions.iter().enumerate().map(|(at, name)| parse::name(&format!("regions[{at}]"), name));
    Ok(rollout::Start {
        id: RolloutId::from_random(rand::random()),
        channel: parse::name("channel", &wire.channel)?,
        version: migration::version_from_wire(&wire.version)?,
        accept_data_loss: false,
        selection: Selection {
            regions: regions.collect::<Result<_, _>>()?,
            labels: convert::labels_from_wire("labels", &wire.labels)?,
        },
        waves: migration::waves_from_wire(&wire.waves)?,
        per_instance,
        max_failures: migration::budget_from_wire(&wire.max_failures)?.unwrap_or(Budget::Count(0)),
        soak_ms: soak.as_millis() as u64,
        max_errors: wire.max_errors,
        watch: None,
        locks: migration::locks_from_wire(wire.locks)?,
        canary: canary(ctx, call, wire).await?,
    })
}

async fn canary(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::StartRolloutRequest,
) -> Result<Canary, Status> {
    let named = &wire.canary_tenants;
    if named.is_empty() {
        return Ok(Canary::Count(wire.canary_count.unwrap_or(1)));
    }
    if wire.canary_count.is_some() {
        return Err(BadField::new("canary_count", "must be unset when canary tenants are named").into());
    }
    let has_all = |state: &State| named.iter().all(|text| state.find_tenant(text).is_ok());
    let state = ctx.state_with(call, has_all).await?;
    let grant = policy::authorize_role(&state, &call.caller, call.action())?;
    let mut ids = Vec::new();
    for (at, text) in named.iter().enumerate() {
        ids.push(lookup::tenant(&state, &grant, &format!("canary_tenants[{at}]"), text)?.id.clone());
    }
    Ok(Canary::Tenants(ids))
}

pub(super) async fn manage(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::ManageRolloutRequest,
) -> Result<Option<v1::Rollout>, Status> {
    let key = ctx.key(call, &wire)?;
    check_name(&wire.rollout)?;
    let (skip_failed, max_failures) = (wire.skip_failed, migration::budget_from_wire(&wire.max_failures)?);
    let action = match wire.action() {
        WireAction::Unspecified => {
            return Err(BadField::new("action", "must be pause, resume, abort or rollback").into());
        }
        WireAction::Resume => Action::Resume { skip_failed, max_failures },
        _ if skip_failed => return Err(BadField::new("skip_failed", "is only for a resume").into()),
        _ if max_failures.is_some() => {
            return Err(BadField::new("max_failures", "is only for a resume").into());
        }
        WireAction::Pause => Action::Pause,
        WireAction::Abort => Action::Abort,
        WireAction::Rollback => Action::Rollback,
    };
    let keeps_reason = action == Action::Pause && ctx.state().cluster.version >= RELEASE_0_5;
    let reason = if keeps_reason { call.reason.clone() } else { String::new() };
    let command = MigrationCommand::ManageRollout(rollout::Manage {
        rollout: wire.rollout,
        action,
        reason,
        accept_data_loss: false,
    });
    propose(ctx, call, command, false, key, wire.validate_only).await
}

/// Returns `None` if the call must be forwarded to the leader.
pub(super) async fn propose(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    command: MigrationCommand,
    has_soak: bool,
    key: Key,
    validate_only: bool,
) -> Result<Option<v1::Rollout>, Status> {
    let permit = policy::decide(&ctx.state(), &call.caller, call.action(), None)?;
    // Both may wait for agents. One after the other, they would not fit into the timeout of a forwarded call.
    let watched = watch::add(ctx, call, command.clone(), has_soak);
    let found = consequences::find(ctx, call, &command, validate_only);
    let (Some(command), Some(found)) = try_join(watched, found).await? else {
        return Ok(None);
    };
    let intent = found.intent(command, key);
    let answered = ctx.propose_or_dry_run(call, permit, intent, validate_only).await?;
    let Answer::Rollout(id) = &answered.answer else {
        return Err(status::unexpected_answer("a rollout"));
    };
    let mut shown = detailed(ctx, call, &answered.state, id.as_str()).await?;
    if validate_only && shown.rolling_back && shown.state() == v1::rollout::State::Running {
        let (state, id, numbers) = (State::clone(&answered.state), id.clone(), shown.down_versions.clone());
        let plan = tokio::task::spawn_blocking(move || {
            let channel = state.schemas.get(&state.migrations.rollouts.get(&id)?.channel)?;
            Some(consequences::down_plan(&state, channel, &numbers))
        });
        shown.down_plan = plan.await.map_err(|error| status::internal("reading the down scripts", &error))?;
    }
    Ok(Some(shown))
}

pub(super) async fn get(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::GetRolloutRequest,
) -> Result<v1::GetRolloutResponse, Status> {
    let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
    check_name(&wire.rollout)?;
    let reading = ctx.read(call, level).await?;
    Ok(v1::GetRolloutResponse {
        rollout: Some(detailed(ctx, call, &reading.state, &wire.rollout).await?),
        freshness: Some(reading.freshness),
    })
}

pub(super) async fn list(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::ListRolloutsRequest,
) -> Result<v1::ListRolloutsResponse, Status> {
    let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
    let channel = parse::name_or_none("channel", &wire.channel)?;
    let reading = ctx.read(call, level).await?;
    let state = &reading.state;
    policy::decide(state, &call.caller, call.action(), None)?;
    let is_wanted = |one: &&Rollout| channel.as_ref().is_none_or(|channel| one.channel == *channel);
    let grant = policy::authorize_role(state, &call.caller, call.action())?;
    let is_visible = |one: &&Rollout| check_visible(state, &grant, one).is_ok();
    let mut rollouts: Vec<&Rollout> = rollout::all(state).filter(is_wanted).filter(is_visible).collect();
    rollouts.sort_by_key(|one| Reverse(one.started));
    Ok(v1::ListRolloutsResponse {
        rollouts: rollouts.into_iter().map(|one| marked(state, one)).collect(),
        freshness: Some(reading.freshness),
    })
}

fn marked(state: &State, rollout: &Rollout) -> v1::Rollout {
    v1::Rollout {
        drops_data: policy::data_loss::of_rollout(state, rollout).into_iter().collect(),
        ..migration::rollout(state, rollout)
    }
}

/// Denies access to a rollout if a policy hides any of the rollout's tenants from the caller.
fn check_visible(
    state: &State,
    grant: &policy::RoleGrant<'_>,
    rollout: &Rollout,
) -> Result<(), policy::Denied> {
    match grant.visibility() {
        Some(_) => grant.check_sees_all(&policy::rollout_tenants(state, rollout)),
        None => Ok(()),
    }
}

/// Finds a rollout. The caller must be allowed to see every tenant of the rollout.
pub(in crate::api::services) fn find_visible<'a>(
    state: &'a State,
    call: &AdmittedCall,
    name: &str,
) -> Result<&'a Rollout, Status> {
    policy::decide(state, &call.caller, call.action(), None)?;
    let found = rollout::find(state, name).map_err(|refusal| convert::refusal(&refusal))?;
    check_visible(state, &policy::authorize_role(state, &call.caller, call.action())?, found)?;
    Ok(found)
}

pub(in crate::api::services) fn check_name(text: &str) -> Result<(), BadField> {
    match RolloutId::parse(text).is_ok() || Name::parse(text).is_ok() {
        true => Ok(()),
        false => Err(BadField::new("rollout", "must be a rollout's id or a channel's name")),
    }
}

/// Returns a rollout, and lists the tenants whose migration is running or has failed. If the rollout is waiting, the
/// result also gives the reason. The caller must be allowed to see every tenant of the rollout.
async fn detailed(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    state: &State,
    name: &str,
) -> Result<v1::Rollout, Status> {
    let found = find_visible(state, call, name)?;
    let liveness = ctx.liveness().await.liveness;
    let mut shown = marked(state, found);
    if found.status == rollout::Status::Running
        && let Decision::Wait(reason) =
            schema::migration::plan::plan(state, found, &liveness, controllers::now(state))
    {
        shown.detail = reason.to_string();
    }
    let running = found.tenants(state).filter(|(.., stage)| *stage == Stage::Running);
    let running = running.map(|(tenant, ..)| running_tenant(state, &liveness, tenant));
    let failed = found.failures.iter().filter_map(|(id, failure)| {
        let tenant = state.tenants.get(id)?;
        let is_current = !found.is_open() || found.stage(state, tenant) == Some(Stage::Failed);
        let half_applied = state.migrations.half_applied(id).filter(|_| failure.operation.is_some());
        let advice = half_applied.map(|half| format!(". {}", half_applied_advice(tenant, half)));
        is_current.then(|| v1::RolloutTenant {
            operation_id: failure.operation.as_ref().map(ToString::to_string).unwrap_or_default(),
            failed: true,
            code: failure.code.clone(),
            detail: format!("{}{}", failure.detail, advice.unwrap_or_default()),
            ..named(state, tenant)
        })
    });
    // `reeve rollout exec` needs the complete list of tenants that are being migrated, so reserve space for them.
    // There are at most `JOBS.end()` such tenants.
    let reserved = found.jobs.map_or(0, |_| *rollout::JOBS.end() as usize);
    let failed = failed.take(TENANTS_SHOWN_MAX - reserved);
    shown.tenants = failed.chain(running).take(TENANTS_SHOWN_MAX).collect();
    Ok(shown)
}

fn running_tenant(state: &State, liveness: &AgentLiveness, tenant: &Tenant) -> v1::RolloutTenant {
    use reeve_domain::machine::operation::plan::{OperationDecision, decide_next};
    let Some(operation) = state.holder(&tenant.id) else {
        return named(state, tenant);
    };
    let detail = match decide_next(state, operation, liveness, controllers::now(state)) {
        Some(OperationDecision::Wait(reason)) => format!("waiting for {reason}"),
        _ => liveness.progress_of(operation).map(|progress| progress.note.clone()).unwrap_or_default(),
    };
    v1::RolloutTenant { operation_id: operation.id.to_string(), detail, ..named(state, tenant) }
}

fn named(state: &State, tenant: &Tenant) -> v1::RolloutTenant {
    v1::RolloutTenant {
        tenant_id: tenant.id.to_string(),
        slug: tenant.slug.to_string(),
        version: tenant.schema.applied,
        version_name: reeve_domain::schema::migration::versions::name(
            state,
            &tenant.schema.channel,
            tenant.schema.applied,
        )
        .to_owned(),
        ..Default::default()
    }
}
