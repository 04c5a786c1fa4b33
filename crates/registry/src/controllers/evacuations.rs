//! Advances each evacuation that is in progress. An evacuation takes a group's tenants to other groups. Runs on
//! the leader only.

use std::time::Duration;

use reeve_domain::relocation::{self, evacuation};
use reeve_domain::values::Name;
use reeve_domain::{Command, OperationId};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::rounds::{NodeRole, Rounds};
use crate::{NodeContext, policy};

const PAUSE_IDLE: Duration = Duration::from_millis(250);
/// The pause after a round that made progress. It is short, because the operation for the next tenant may be able to
/// start at once.
const PAUSE_BUSY: Duration = Duration::from_millis(10);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(node: NodeContext, stop: CancellationToken) {
    let mut rounds = Rounds::after_pause(PAUSE_IDLE, &node, &stop);
    while let Some(role) = rounds.next().await {
        rounds.set_pause(PAUSE_IDLE);
        if role == NodeRole::Follower {
            continue;
        }
        let due = evacuation::due(&node.consensus.published().state);
        for group in due {
            match advance(&node, group.clone()).await {
                Ok(()) => rounds.set_pause(PAUSE_BUSY),
                Err(error) => {
                    warn!(%group, error, "cannot advance a drain or recovery; the leader keeps trying")
                }
            }
        }
    }
}

async fn advance(node: &NodeContext, group: Name) -> Result<(), String> {
    let permit = policy::for_controller(&node.consensus).await;
    let permit = permit.map_err(|error| error.to_string())?;
    let command = Command::Relocation(relocation::Command::AdvanceEvacuation(evacuation::Advance {
        group,
        operation: OperationId::from_random(rand::random()),
    }));
    let committed = policy::propose(node, permit, command, PROPOSE_TIMEOUT).await;
    let outcome = committed.map_err(|error| error.to_string())?.outcome;
    outcome.map(drop).map_err(|refusal| refusal.to_string())
}
