//! Cleans up change streams that have ended. Runs on the leader only.
//!
//! An ended stream and its secrets are normally kept until the sink has received the stream's final event. If that
//! event is not delivered in time, this controller removes the stream and its secrets.

use std::time::Duration;

use anyhow::Result;
use reeve_domain::Command;
use reeve_domain::stream::cdc::CdcCommand;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::rounds::Rounds;
use crate::{NodeContext, policy};

const ROUND: Duration = Duration::from_secs(30);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(node: NodeContext, stop: CancellationToken) {
    let mut rounds = Rounds::after_pause(ROUND, &node, &stop);
    let work = async {
        while rounds.next_as_leader().await {
            if let Err(error) = round(&node).await {
                warn!(%error, "ended change streams were not removed; the leader keeps trying");
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

async fn round(node: &NodeContext) -> Result<()> {
    let published = node.consensus.published();
    let (ended, now) = (&published.state.cdc.ended, super::now(&published.state));
    if let Some((stream, _)) = ended.iter().find(|(_, ended)| ended.has_expired(now)) {
        warn!(%stream, "the sink of an ended change stream did not get its last event");
        let permit = policy::for_controller(&node.consensus).await?;
        let command = Command::Cdc(CdcCommand::Expire);
        policy::propose(node, permit, command, PROPOSE_TIMEOUT).await?.outcome?;
    }
    Ok(())
}
