//! Renews the issuing CA when half of its lifetime has passed.

use std::time::{Duration, SystemTime};

use reeve_domain::Command;
use reeve_domain::cluster::ca::CaCommand;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::rounds::Rounds;
use crate::authority::ca::renewal_time;
use crate::{NodeContext, policy};

const EVERY: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(node: NodeContext, stop: CancellationToken) {
    let mut rounds = Rounds::after_pause(EVERY, &node, &stop);
    let work = async {
        while rounds.next_as_leader().await {
            if let Err(error) = renew_if_due(&node).await {
                warn!(error = format!("{error:#}"), "the issuing CA was not renewed; retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

async fn renew_if_due(node: &NodeContext) -> anyhow::Result<()> {
    let published = node.consensus.published();
    let is_due = || renewal_time(&published.state).is_some_and(|time| time <= SystemTime::now());
    if !is_due() {
        return Ok(());
    }
    let permit = policy::for_controller(&node.consensus).await?;
    let command = node.authority.renew_issuing(&published.state, None, false)?;
    policy::propose(node, permit, Command::Ca(CaCommand::Renew(command)), TIMEOUT).await?.outcome?;
    info!("the issuing CA was renewed");
    Ok(())
}
