//! Starts scheduled backups, restore drills and the expiry of old backups. Also deletes expired copies of tenants.
//! Runs on the leader only.

use std::time::Duration;

use reeve_domain::backup::mask::copy::{self, ExpireCopy};
use reeve_domain::backup::wal_archive::drill;
use reeve_domain::backup::{self, schedule};
use reeve_domain::{Command, OperationId, TenantId};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::rounds::Rounds;
use crate::node::loops;
use crate::{NodeContext, controllers, policy};

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The pause between rounds, as a multiple of the time that it took to find the operations that are due. That search
/// reads every tenant's list of backups. This factor limits the search to 2 % of a core.
const PAUSE_FACTOR: u32 = 50;
const COPIES_PER_ROUND: usize = 16;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(node: NodeContext, stop: CancellationToken) {
    let mut rounds = Rounds::after_pause(PAUSE_MIN, &node, &stop);
    while rounds.next_as_leader().await {
        let (published, agents, began) = (node.consensus.published(), node.liveness.own(), Instant::now());
        let due = loops::in_background(move || {
            let (state, now) = (&published.state, controllers::now(&published.state));
            let operation = || OperationId::from_random(rand::random());
            let expired = copy::due(state, now).take(COPIES_PER_ROUND).map(|tenant| {
                let command = ExpireCopy { tenant: tenant.clone(), operation: operation() };
                (tenant.clone(), backup::Command::ExpireCopy(command))
            });
            let scheduled = schedule::plan(state, &agents, now).into_iter();
            let scheduled = scheduled.map(|due| (due.tenant.clone(), due.command(operation())));
            let by_time = drill::due(state, now).into_iter().map(|tenant| {
                let micros = Some(now.0 as i64 * 1_000);
                let command =
                    drill::Start { tenant: tenant.clone(), operation: operation(), micros, scheduled: true };
                (tenant.clone(), backup::Command::DrillTime(command))
            });
            expired.chain(scheduled).chain(by_time).collect::<Vec<_>>()
        });
        let due = due.await.unwrap_or_default();
        rounds.set_pause((began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
        if !due.is_empty() {
            start(&node, due).await;
        }
    }
}

async fn start(node: &NodeContext, due: Vec<(TenantId, backup::Command)>) {
    let permit = match policy::for_controller(&node.consensus).await {
        Ok(permit) => permit,
        Err(error) => return warn!(%error, "leadership is not confirmed; no scheduled backup is started"),
    };
    for (tenant, command) in due {
        let kind = command.describe().audit_name.to_owned();
        let command = Command::Backup(command);
        match policy::propose(node, permit.clone(), command, PROPOSE_TIMEOUT).await {
            Ok(committed) => {
                if let Err(refusal) = committed.outcome {
                    warn!(%tenant, kind = kind.as_str(), %refusal, "a scheduled operation was refused");
                }
            }
            Err(error) => {
                return warn!(%tenant, kind = kind.as_str(), %error, "a scheduled operation was not started");
            }
        }
    }
}
