//! Commits the decisions of the failover and handover planners.
//!
//! The planners run after each report from a group member. They also run on a timer, to notice members that have
//! stopped reporting.

use std::time::Duration;

use reeve_domain::Command;
use reeve_domain::group::external::handover;
use reeve_domain::group::replication::suspect::Rebuilds;
use reeve_domain::group::replication::{
    Advance, Decision, LEASE_EXPIRED_MS, Transition, members_to_await, plan, unlogged,
};
use reeve_domain::group::reverted;
use reeve_domain::group::updates::{self, Step};
use reeve_domain::values::Name;
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::rounds::Rounds;
use crate::node::loops;
use crate::{NodeContext, controllers, policy};

const EVERY: Duration = Duration::from_millis(100);
/// The timeout of a proposal. A shorter timeout would not help: the retry would propose the same transition, and would
/// have to wait for the first proposal anyway.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the leader waits for commits before it responds to a member's report. The wait is short, because the
/// response renews a lease and must not be held up by a slow disk.
const CALLER_WAIT_MAX: Duration = Duration::from_millis(250);
/// The maximum number of transitions committed in a row. Any others are committed after the next report or timer tick.
const TRANSITIONS_MAX: usize = 8;

pub(super) async fn run(context: NodeContext, stop: CancellationToken) {
    let mut rounds = Rounds::every(EVERY, &context, &stop);
    let mut commits = JoinSet::new();
    while rounds.next().await.is_some() {
        while commits.try_join_next().map(loops::joined).is_some() {}
        if context.replication.leading_term().is_none() {
            continue;
        }
        let state = &context.consensus.published().state;
        for group in state.replication.keys().chain(state.external_groups.keys()) {
            if next_transition(&context, group).is_some()
                && let Ok(lock) = context.replication.planner(group).try_lock_owned()
            {
                commits.spawn(commit_all(context.clone(), group.clone(), lock));
            }
        }
    }
    commits.detach_all();
}

/// Commits the transitions that are due for a group. Waits at most `CALLER_WAIT_MAX` for them.
pub async fn advance_replication(context: &NodeContext, group: &Name) {
    if next_transition(context, group).is_none() {
        return;
    }
    let commit = async {
        let lock = context.replication.planner(group).lock_owned().await;
        tokio::spawn(commit_all(context.clone(), group.clone(), lock)).await
    };
    // The commits continue after the timeout. The member then receives their result in the response to its next report.
    let _ = timeout(CALLER_WAIT_MAX, commit).await;
}

async fn commit_all(context: NodeContext, group: Name, _lock: OwnedMutexGuard<()>) {
    let permit = match policy::for_controller(&context.consensus).await {
        Ok(permit) => permit,
        Err(error) => {
            return warn!(%error, %group, "leadership is not confirmed; the transition is postponed");
        }
    };
    for _ in 0..TRANSITIONS_MAX {
        let Some(order) = next_transition(&context, &group) else {
            return;
        };
        if let Some(found) = reverted_candidate(&context, &order) {
            warn!(%group, "the former primary went back in time, and no standby has the lost WAL");
            if let Err(error) =
                policy::propose(&context, permit, Command::Reverted(found), COMMIT_TIMEOUT).await
            {
                warn!(%error, %group, "cannot record that the former primary went back in time");
            }
            return;
        }
        let (action, detail) = order.summary();
        let is_promotion = matches!(order.transition, Transition::Open { .. });
        let command = Command::AdvanceReplication(order);
        match policy::propose(&context, permit.clone(), command, COMMIT_TIMEOUT).await {
            Ok(committed) => match committed.outcome {
                Ok(_) => {
                    info!(%group, action, detail, "the group's replication state changed");
                    if is_promotion {
                        count_promotion(&context, &group);
                    }
                }
                Err(refusal) => debug!(%group, action, %refusal, "the transition was refused; replanning"),
            },
            Err(error) => return warn!(%error, %group, action, "the transition was not committed"),
        }
    }
}

/// Checks whether `command` would give up WAL that the former primary has lost, for example because its machine was
/// reverted to a snapshot. If so, returns the finding to commit instead of `command`.
fn reverted_candidate(context: &NodeContext, command: &Advance) -> Option<reverted::RevertedCommand> {
    let state = &context.consensus.published().state;
    let group = state.groups.get(&command.group).filter(|group| group.modified == command.planned_at)?;
    let (mark, view) = (context.replication.mark(&group.name), context.replication.view(group)?);
    reverted::found_in_election(state, group, mark.as_ref(), &view.seen, &command.transition)
}

fn count_promotion(context: &NodeContext, group: &Name) {
    let state = &context.consensus.published().state;
    if let Some(promotion) = state.replication.get(group).and_then(|r| r.history.last()) {
        context.metrics.replication.promoted(promotion.cause);
    }
}

fn next_transition(context: &NodeContext, name: &Name) -> Option<Advance> {
    let state = &context.consensus.published().state;
    let group = state.groups.get(name)?;
    if state.is_external(name) {
        // Do not hand the group over to a spare agent right after a Raft election. The agent that currently manages
        // the server needs time to report to the new leader.
        let view = context.replication.view(group);
        let view = view.filter(|view| view.seen.leader_age_ms >= LEASE_EXPIRED_MS)?;
        return Some(Advance {
            group: name.clone(),
            planned_at: group.modified,
            transition: handover::plan(state, group, &view.roles, controllers::now(state))?,
            unlogged_loss: None,
        });
    }
    let replication = state.replication.get(name);
    // A group that never had a standby needs no transition, unless the registry was restored from a backup.
    if replication.is_none() && state.revision_bumps.is_empty() {
        return None;
    }
    let seen = context.replication.view(group)?.seen;
    let now = controllers::now(state);
    let forgotten = members_to_await(state, group, &seen);
    let decision = match forgotten.is_empty() {
        true => plan(group, replication?, &seen, now),
        false => Decision::Commit(Transition::AwaitMembers(forgotten)),
    };
    let mark = context.replication.mark(name);
    let transition = match decision {
        Decision::Commit(transition)
            if reverted::blocks(state, group, mark.as_ref(), &seen, &transition, now) =>
        {
            return None;
        }
        Decision::Commit(transition) => transition,
        Decision::Healthy => {
            let rebuild =
                context.usage.with_reports(|usage| Rebuilds { state, group, seen: &seen, usage, now }.next());
            rebuild.or_else(|| match updates::next(state, group, &seen, now)? {
                Step::SwitchOverTo(target) => {
                    Some(Transition::SwitchOverForUpdate { target: target.clone() })
                }
                // A restart needs no transition. The registry requests it in the response to the agent's heartbeat.
                Step::Restart(_) => None,
            })?
        }
        Decision::Wait(_) => return None,
    };
    let unlogged_loss = unlogged::lost_by_stop(state, group, &seen, &transition);
    Some(Advance { group: name.clone(), planned_at: group.modified, transition, unlogged_loss })
}
