//! Asks the acting agent of an external group about the server's databases and old logins. These calls run on the
//! leader, because agents fetch their questions there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use reeve_convert::{BadField, adoption as convert};
use reeve_domain::consequence::Consequence;
use reeve_domain::group::Group;
use reeve_domain::tenant::adoption::adopt;
use reeve_domain::tenant::adoption::watch::{self, Sighting};
use reeve_domain::values::Name;
use reeve_domain::{State, Tenant, TenantId, digest, schema};
use reeve_proto::error::{self, Reason};
use reeve_proto::{Rpc, v1};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::{lookup, parse};
use crate::api::services::usage::state_if_leader;
use crate::controllers;
use crate::policy::{self, RoleGrant};

/// The wait must end within five seconds, which is the timeout of a call forwarded to the leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// The wait for an agent ends this long before the call's deadline, so that the response reaches the caller in time.
const MARGIN: Duration = Duration::from_millis(300);
const LATE: &str = "its agent did not answer in time";

pub(in crate::api::services) async fn list_databases(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::ListServerDatabasesRequest,
) -> Result<v1::ListServerDatabasesResponse, Status> {
    let name = parse::name("group", &wire.group)?;
    let Some(state) = state_if_leader(ctx, call).await? else {
        return ctx.at_leader(call, wire, |_| false).await;
    };
    let state: &State = &state;
    let (grant, group) = authorize(state, call, &name)?;
    let question = v1::AdoptionQuestion { list_databases: true, ..Default::default() };
    let answer = ask(ctx, call, state, group, question).await.unwrap_or_else(|| Err(LATE.to_owned()));
    let mut databases = answer.map_err(|why| unavailable(group, &why))?.databases;

    // The agent does not know the adoptions that are still queued.
    for database in &mut databases {
        if let Some(tenant) = state.adopter_of(&name, &database.name) {
            database.tenant_id = tenant.id.to_string();
        }
    }
    databases
        .retain(|database| TenantId::parse(&database.tenant_id).ok().is_none_or(|id| grant.can_see_id(&id)));
    databases.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(v1::ListServerDatabasesResponse { databases })
}

pub(in crate::api::services) async fn plans(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::GetAdoptionPlansRequest,
) -> Result<v1::GetAdoptionPlansResponse, Status> {
    let name = parse::name("group", &wire.group)?;
    let channel = parse::name_or_none("channel", &wire.channel)?;
    convert::check_names(&wire.databases)?;
    let Some(state) = state_if_leader(ctx, call).await? else {
        return ctx.at_leader(call, wire, |_| false).await;
    };
    let state: &State = &state;
    let (grant, group) = authorize(state, call, &name)?;
    for tenant in wire.databases.iter().filter_map(|database| state.adopter_of(&name, database)) {
        grant.check_sees_all([&tenant.id])?;
    }
    let check_id = match wire.check_id {
        0 => rand::random::<u32>().max(1),
        known => known,
    };
    // The check's name includes the request, so that an id alone never opens another check's result.
    let request = digest::of(&(&wire.databases, &wire.channel, wire.schema_version));
    let mut databases = wire.databases.clone();
    databases.retain(|database| adopt::obstacle(state, &name, database).is_none());
    let question = v1::AdoptionQuestion {
        check: format!("{check_id} {}", digest::hex(&request)),
        databases,
        schema_version: wire.schema_version,
        ..about_channel(state, channel.as_ref(), wire.schema_version)?
    };
    let answer = match question.databases.is_empty() {
        true => Some(Ok(v1::AdoptionAnswer::default())),
        false => ask(ctx, call, state, group, question).await,
    };
    let answer = match answer {
        Some(answer) => answer.map_err(|why| unavailable(group, &why))?,
        // One late answer does not end a check that may have run for minutes.
        None if wire.check_id != 0 => v1::AdoptionAnswer { running: true, ..Default::default() },
        None => return Err(unavailable(group, LATE)),
    };
    let plans: Vec<v1::AdoptionPlan> = match answer.running {
        true => Vec::new(),
        false => wire.databases.iter().map(|database| plan(state, &name, database, &answer)).collect(),
    };
    let checked_count = if answer.running { answer.checked_count } else { plans.len() as u32 };
    Ok(v1::GetAdoptionPlansResponse { plans, running: answer.running, check_id, checked_count })
}

fn about_channel(
    state: &State,
    channel: Option<&Name>,
    version: Option<u32>,
) -> Result<v1::AdoptionQuestion, Status> {
    let Some(channel) = channel else {
        return Ok(v1::AdoptionQuestion::default());
    };
    if !schema::channel_names(state).contains(channel) {
        return Err(BadField::new("channel", schema::unknown_channel(state, channel)).into());
    }
    adopt::check_version(state, channel, version).map_err(|refusal| reeve_convert::refusal(&refusal))?;
    Ok(convert::question_about(state, channel))
}

/// The agent's plan for a database, unless the registry itself would refuse the adoption.
fn plan(state: &State, group: &Name, database: &str, answer: &v1::AdoptionAnswer) -> v1::AdoptionPlan {
    let refused = |why: String| v1::AdoptionPlan {
        database: database.to_owned(),
        obstacles: vec![why],
        ..Default::default()
    };
    let found = answer.plans.iter().find(|plan| plan.database == database);
    match (adopt::obstacle(state, group, database), found) {
        (Some(why), _) => refused(why),
        (None, Some(plan)) => plan.clone(),
        (None, None) => refused("it was not checked; repeat the check".to_owned()),
    }
}

pub(in crate::api::services) async fn old_logins(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::ListOldLoginsRequest,
) -> Result<v1::ListOldLoginsResponse, Status> {
    if !wire.tenant.is_empty() {
        lookup::check_short_text("tenant", &wire.tenant)?;
    }
    let Some(state) = state_if_leader(ctx, call).await? else {
        return ctx.at_leader(call, wire, |_| false).await;
    };
    let state: &State = &state;
    let mut answers = Vec::new();
    for (name, tenants) in unsealed_by_group(state, call, &wire.tenant)? {
        let group = state.group(name).map_err(|refusal| reeve_convert::refusal(&refusal))?;
        let only = tenants.first().copied().filter(|_| tenants.len() == 1);
        let tenant_id = only.unwrap_or_default().to_owned();
        let question = v1::AdoptionQuestion { list_old_logins: true, tenant_id, ..Default::default() };
        answers.push(async move { (name, tenants, ask(ctx, call, state, group, question).await) });
    }
    let mut response = v1::ListOldLoginsResponse::default();
    for (name, tenants, answer) in join_all(answers).await {
        match answer.unwrap_or_else(|| Err(LATE.to_owned())) {
            Ok(mut answer) => {
                answer.old_logins.retain(|login| tenants.contains(login.tenant_id.as_str()));
                response.old_logins.append(&mut answer.old_logins);
                if !wire.tenant.is_empty() {
                    response.sealing_obstacles = answer.sealing_obstacles;
                }
            }
            Err(why) => {
                response.groups_not_checked.insert(name.to_string(), why);
            }
        }
    }
    Ok(response)
}

/// What sealing this tenant would risk. A dry run fails if the agent would refuse it. The agent checks both again when
/// it seals the database.
pub(super) async fn sealing_consequence(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    tenant: &TenantId,
    is_dry_run: bool,
) -> Result<Option<Consequence>, Status> {
    // Only the question goes to the leader, so a leader of release 0.4 can answer it.
    let listing = AdmittedCall { rpc: Rpc::TenantListOldLogins, message: None, ..call.clone() };
    let request = v1::ListOldLoginsRequest { tenant: tenant.to_string() };
    let (logins, not_checked) = match old_logins(ctx, &listing, &request).await {
        Ok(list) if is_dry_run && !list.sealing_obstacles.is_empty() => {
            return Err(error::status(Reason::WrongState, list.sealing_obstacles.join(". "), &[]));
        }
        Ok(list) => (list.old_logins, list.groups_not_checked.into_values().next()),
        Err(status) => (Vec::new(), Some(status.message().to_owned())),
    };
    let logins: Vec<Sighting> = logins.iter().map(convert::sighting_from_wire).collect();
    let logins = not_checked.as_deref().map_or(Ok(logins.as_slice()), Err);
    let state = ctx.state();
    let tenant = state.tenant(tenant).ok().filter(|tenant| state.is_unsealed(tenant));
    Ok(tenant.and_then(|tenant| watch::consequence(tenant.slug.as_str(), logins, controllers::now(&state))))
}

/// The ids of the unsealed tenants that the caller may see. If `named` is not empty, only that tenant counts.
fn unsealed_by_group<'a>(
    state: &'a State,
    call: &AdmittedCall,
    named: &str,
) -> Result<BTreeMap<&'a Name, BTreeSet<&'a str>>, Status> {
    let grant = policy::authorize_role(state, &call.caller, call.action())?;
    let tenants: Vec<&Tenant> = match named {
        "" => state.adoptions.keys().filter_map(|id| state.tenant(id).ok()).collect(),
        _ => vec![lookup::tenant(state, &grant, "tenant", named)?],
    };
    let mut by_group: BTreeMap<&Name, BTreeSet<&str>> = BTreeMap::new();
    for tenant in
        tenants.into_iter().filter(|tenant| state.is_unsealed(tenant) && grant.can_see(state, tenant))
    {
        by_group.entry(&tenant.placement.group).or_default().insert(tenant.id.as_str());
    }
    Ok(by_group)
}

/// Checks that the caller may adopt databases on this group, and that the group supports adoption.
fn authorize<'a>(
    state: &'a State,
    call: &'a AdmittedCall,
    name: &Name,
) -> Result<(RoleGrant<'a>, &'a Group), Status> {
    let grant = policy::authorize_role(state, &call.caller, call.action())?;
    let permit = grant.clone().permit(state, None)?;
    let group = adopt::capable_group(state, name).map_err(|refusal| reeve_convert::refusal(&refusal))?;
    permit.check_preparation(state, call.rpc, &group.region)?;
    Ok((grant, group))
}

/// The acting agent's answer, or the reason why it has none. `None` if the agent did not answer in time.
async fn ask(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    state: &State,
    group: &Group,
    question: v1::AdoptionQuestion,
) -> Option<Result<v1::AdoptionAnswer, String>> {
    if state.is_silent(&group.primary) {
        return Some(Err("its agent does not report".to_owned()));
    }
    let question = v1::ActivityQuestion { adoption: Some(question), ..Default::default() };
    let until = (Instant::now() + ANSWER_TIMEOUT).min(call.deadline - MARGIN);
    let answer = timeout_at(until, ctx.node.usage.ask(group.primary.clone(), question)).await.ok()?.ok()?;
    Some(answer.adoption.map(convert::answer_from_wire).ok_or(answer.error))
}

fn unavailable(group: &Group, why: &str) -> Status {
    error::status(Reason::AgentUnavailable, format!("group {}: {why}", group.name), &[])
}
