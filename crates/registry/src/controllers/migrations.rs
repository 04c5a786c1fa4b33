//! Advances rollouts and starts drift checks, on the leader only.

use std::time::Duration;

use futures::future::join_all;
use reeve_domain::group::liveness::AgentLiveness;
use reeve_domain::schema::migration::plan::Decision;
use reeve_domain::schema::migration::rollout::{self, Advance, Move, Status};
use reeve_domain::schema::migration::{self, MigrationCommand, drift};
use reeve_domain::{Command, OperationId, State};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::node::loops;
use crate::{NodeContext, controllers, policy};

/// The longest pause between rounds. A change of the State can end the pause early.
const EVERY: Duration = Duration::from_millis(250);
/// The minimum pause between idle rounds, so that a busy registry does not wake this loop for every command.
const IDLE_PAUSE: Duration = Duration::from_millis(10);
const SCHEDULE_EVERY: Duration = Duration::from_secs(60);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(context: NodeContext, stop: CancellationToken) {
    stop.run_until_cancelled(async {
        let mut scheduled = Instant::now();
        loop {
            loops::begin_round();
            let revision = context.consensus.published().state.revision;
            let with_schedule = scheduled.elapsed() >= SCHEDULE_EVERY;
            if with_schedule {
                scheduled = Instant::now();
            }
            match round(&context, with_schedule).await {
                Round::Idle => {
                    sleep(IDLE_PAUSE).await;
                    let changed = context.consensus.wait_for_revision(revision.next());
                    drop(tokio::time::timeout(EVERY, changed).await)
                }
                Round::Failed => sleep(EVERY).await,
                Round::Waiting => {
                    drop(tokio::time::timeout(EVERY, context.consensus.wait_for_work(revision)).await)
                }
                Round::Advanced => {}
            }
        }
    })
    .await;
}

enum Round {
    Idle,
    /// A planned command could not be committed, or had no effect.
    Failed,
    /// Nothing can start yet, for example because other operations are still running.
    Waiting,
    Advanced,
}

async fn round(context: &NodeContext, with_schedule: bool) -> Round {
    let published = context.consensus.published();
    let state = &published.state;
    let is_busy = !state.migrations.drift_requests.is_empty()
        || rollout::all(state).any(|one| one.status == Status::Running);
    if !context.consensus.is_leader() || !(is_busy || with_schedule) {
        return Round::Idle;
    }
    // Planning may read every tenant, so it runs on a blocking thread.
    let (seen, liveness) = (published.clone(), context.liveness.own());
    let planning = tokio::task::spawn_blocking(move || plan(&seen.state, &liveness, with_schedule));
    let orders = loops::joined(planning.await).unwrap_or_default();
    if orders.is_empty() {
        return Round::Waiting;
    }
    let permit = match policy::for_controller(&context.consensus).await {
        Ok(permit) => permit,
        Err(error) => {
            warn!(%error, "leadership is not confirmed; rollouts are postponed");
            return Round::Failed;
        }
    };
    let propose =
        |command| policy::propose(context, permit.clone(), Command::Migration(command), PROPOSE_TIMEOUT);
    let mut round = Round::Advanced;
    for committed in join_all(orders.into_iter().map(propose)).await {
        let outcome = committed.map_err(|error| error.to_string());
        if let Err(error) = outcome.and_then(|done| done.outcome.map_err(|refusal| refusal.to_string())) {
            warn!(error, "a migration or drift check was not started; the next round tries again");
            round = Round::Failed;
        }
    }
    // If the revision is unchanged, the commands had no effect, because they were no longer due when they were
    // applied. Count such a round as failed, so that the loop pauses before it plans the same commands again.
    match context.consensus.published().state.revision > state.revision {
        true => round,
        false => Round::Failed,
    }
}

fn plan(state: &State, liveness: &AgentLiveness, with_schedule: bool) -> Vec<MigrationCommand> {
    let now = controllers::now(state);
    let new_id = || OperationId::from_random(rand::random());
    let mut orders = Vec::new();
    for running in rollout::all(state).filter(|one| one.status == Status::Running) {
        let moves = match migration::plan::plan(state, running, liveness, now) {
            Decision::Migrate(tenants) => {
                let migrate = |tenant| Move::Migrate { tenant, operation: new_id() };
                tenants.into_iter().map(migrate).collect()
            }
            Decision::EndWave => vec![Move::EndWave],
            Decision::Wait(_) => Vec::new(),
        };
        let advance = |next| MigrationCommand::AdvanceRollout(Advance { rollout: running.id.clone(), next });
        orders.extend(moves.into_iter().map(advance));
    }
    let check = |tenant| MigrationCommand::StartDriftCheck(drift::Start { tenant, operation: new_id() });
    orders.extend(migration::plan::drift_checks(state, liveness, now).into_iter().map(check));
    let overdue = with_schedule.then(|| migration::plan::overdue_drift_checks(state, now));
    let overdue = overdue.filter(|tenants| !tenants.is_empty());
    orders.extend(
        overdue.map(|tenants| MigrationCommand::RequestDriftChecks(drift::Request::Scheduled(tenants))),
    );
    orders
}
