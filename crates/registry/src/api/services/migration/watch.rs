//! Adds the default watch to the order that starts a rollout.

use std::time::Duration;

use reeve_domain::schema::migration::MigrationCommand;
use tonic::Status;

use super::rollouts::WATCH_MAX;
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::ReadConsistency;
use crate::controllers;

/// How long a wave with traffic is watched if the request has no soak time.
const WATCH_DEFAULT_MS: u64 = 30_000;
/// The wait for agents ends this long before the call's deadline, to leave time for the proposal.
const MARGIN: Duration = Duration::from_millis(1_500);

/// Asks the agents which tenants have traffic, and adds them to the order. Returns `None` if the call must be
/// forwarded, because only the leader can ask.
pub(super) async fn add(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    mut command: MigrationCommand,
    has_soak: bool,
) -> Result<Option<MigrationCommand>, Status> {
    let start = match &mut command {
        MigrationCommand::StartRollout(start) => &mut **start,
        MigrationCommand::ExecRollout(exec) => &mut exec.start,
        _ => return Ok(Some(command)),
    };
    let watch_ms = match start.soak_ms {
        0 if has_soak => return Ok(Some(command)),
        0 => WATCH_DEFAULT_MS,
        soak_ms => soak_ms.min(WATCH_MAX.as_millis() as u64),
    };
    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let tenants = start.watchable(&state);
    if tenants.is_empty() {
        return Ok(Some(command));
    }
    if !ctx.node.consensus.is_leader() {
        return Ok(None);
    }
    start.watch =
        controllers::plan_watch(&ctx.node, &state, &tenants, watch_ms, call.deadline - MARGIN).await;
    Ok(Some(command))
}
