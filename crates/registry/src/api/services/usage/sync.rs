//! Records an agent's usage report, and the agent's answers to the leader's questions about sessions, errors and load.
//! The response contains the limits of the agent's tenants, and any new questions.

use std::time::Duration;

use reeve_convert::usage as convert;
use reeve_domain::group::Group;
use reeve_domain::machine::operation::Task;
use reeve_domain::values::Name;
use reeve_domain::{Refusal, State, TenantId};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::ReadConsistency;
use crate::policy;

/// Short, because a node that stops waits for its calls, and an agent must soon find a new leader.
const QUESTION_WAIT: Duration = Duration::from_secs(1);

pub(super) async fn sync(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::SyncUsageRequest,
) -> Result<v1::SyncUsageResponse, Status> {
    let denied = || error::status(Reason::PermissionDenied, "only an agent makes this call", &[]);
    policy::authorize_role(&ctx.state(), &call.caller, call.action())?;
    let agent = call.caller.agent().ok_or_else(denied)?;
    if !ctx.node.consensus.is_leader() {
        return ctx.at_leader_once(call, &wire).await;
    }
    let mut response = v1::SyncUsageResponse::default();
    if let Some(report) = &wire.report {
        // Read linearizably. A stale State could make the agent go back to an outdated limit.
        let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
        let removed = || reeve_convert::refusal(&Refusal::GroupNotFound(format!("of agent {agent}")));
        let group = state.group_of_agent(&agent).ok_or_else(removed)?;
        response.orders = Some(orders(&state, group));
        let is_deleted = |id: &&String| TenantId::parse(id).is_ok_and(|id| !state.tenants.contains_key(&id));
        response.deleted_tenants = wire.absent_tenants.iter().filter(is_deleted).cloned().collect();
        let report = convert::report_from_wire(report);
        if group.primary == agent {
            let placed = state.placed.get(&group.name).into_iter().flatten();
            let loads = placed.filter_map(|id| report.databases.get_key_value(id));
            ctx.node.database_stats.note_growth(loads);
        }
        ctx.node.usage.record(&state, group, agent.clone(), report);
        if let Some(failing) = &wire.failing {
            record_failing(ctx, &state, group, &agent, failing);
        }
    }
    if wire.wait_for_question {
        tokio::select! {
            () = ctx.node.usage.wait_for_question(&agent) => {}
            () = tokio::time::sleep(QUESTION_WAIT) => {}
            () = ctx.shutdown.cancelled() => {}
        }
    }
    response.questions = ctx.node.usage.exchange(&agent, wire.answers);
    Ok(response)
}

/// Records a member's failing tenants for the alert, and updates the health of the group's tenants.
fn record_failing(
    ctx: &HandlerContext,
    state: &State,
    group: &Group,
    agent: &Name,
    wire: &v1::FailingTenants,
) {
    let now = crate::controllers::wall();
    let checks: Vec<_> = ctx.node.usage.with_failing(|reports| {
        reports.insert(agent.clone(), reeve_convert::errors::failing_from_wire(wire), now);
        let placed = state.placed.get(&group.name).into_iter().flatten();
        let tenants = placed.filter_map(|id| state.tenants.get(id));
        tenants.map(|tenant| (&tenant.id, reports.check(group, tenant, now))).collect()
    });
    ctx.node.database_stats.note_errors(checks);
}

fn orders(state: &State, group: &Group) -> v1::UsageOrders {
    let stores = state.backup_stores.values().filter(|store| {
        let original = state.store_copies.get(&store.name).and_then(|copy| state.backup_stores.get(&copy.of));
        original.unwrap_or(*store).region == group.region
    });
    let folders = stores.filter_map(|store| {
        let path = store.url.strip_prefix("file://")?;
        Some((store.name.to_string(), path.to_owned()))
    });
    let placed = state.placed.get(&group.name).into_iter().flatten();
    let limits = placed.filter_map(|id| {
        let limits = v1::TenantLimits {
            quota: state.tenant_limits.get(id)?.quota.map(convert::quota),
            connections: state.tenants.get(id)?.connections_max,
        };
        Some((id.to_string(), limits))
    });
    let moves = state
        .open_operations()
        .filter(|open| matches!(open.task.as_deref(), Some(Task::Move(task)) if task.from == group.name));
    v1::UsageOrders {
        slow_statement_ms: state.slow_statement_ms(&group.name).unwrap_or_default(),
        open_moves: moves.map(|open| open.id.to_string()).collect(),
        store_folders: folders.collect(),
        limits: limits.collect(),
    }
}
