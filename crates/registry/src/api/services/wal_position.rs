//! Records the WAL position that a primary's agent reports, and responds with the newest position known before that
//! report. The agent uses the response to detect that the primary went back in time, for example because its machine
//! was reverted to a snapshot.

use std::time::Duration;

use reeve_convert::wal_position as convert;
use reeve_domain::{Command, Refusal};
use reeve_proto::v1;
use tonic::Status;
use tracing::debug;

use super::replication::{calling_agent, group_of, read};
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::policy;

const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs on the leader, which keeps each group's newest position in memory.
pub(crate) async fn sync(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::SyncWalPositionRequest,
) -> Result<v1::SyncWalPositionResponse, Status> {
    let agent = calling_agent(call)?;
    if !ctx.node.consensus.is_leader() {
        return ctx.at_leader_once(call, wire).await;
    }
    let state = read(ctx, call).await?;
    let group = group_of(&state, &agent)?;
    if !state.is_primary(group, &agent) {
        return Err(reeve_convert::refusal(&Refusal::Fenced(format!("agent {agent} is not a primary"))));
    }
    let review = ctx.node.replication.review_position(&state, group, &convert::report_from_wire(wire));
    let Some(command) = review.order else {
        return Ok(convert::response(&state, group, review.seen));
    };
    let committed = async {
        let permit = policy::for_controller(&ctx.node.consensus).await?;
        policy::propose(&ctx.node, permit, Command::Reverted(command), COMMIT_TIMEOUT).await
    };
    // The command records either that the primary went back in time, or just a new position. A failed commit is
    // harmless in both cases. In the first case, the agent reports the problem again in its next call. In the second
    // case, the State merely keeps an older position.
    if let Err(error) = committed.await {
        debug!(%error, "a primary's WAL position was not committed");
    }
    // After a primary goes back in time, an operator chooses how to resume it. Do not send such a choice here:
    // `state` was read before the commit, so any choice in it belongs to an earlier incident.
    Ok(v1::SyncWalPositionResponse { choice: None, ..convert::response(&state, group, review.seen) })
}
