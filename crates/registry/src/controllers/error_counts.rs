//! Asks agents for the counts of tenants' errors, and checks the errors of the waves that rollouts watch.

use std::time::Duration;

use futures::future::join_all;
use reeve_convert::errors::count_from_wire;
use reeve_convert::traffic::interval_from_wire;
use reeve_convert::{history, time};
use reeve_domain::group::Member;
use reeve_domain::schema::migration::MigrationCommand;
use reeve_domain::schema::migration::rollout::{self, Advance, Comparison, Rollout, Status, Watched};
use reeve_domain::tenant::errors::{self, TenantErrors};
use reeve_domain::tenant::traffic;
use reeve_domain::{Command, Stamp, State, Tenant};
use reeve_proto::v1;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::rounds::Rounds;
use crate::{NodeContext, policy};

const EVERY: Duration = Duration::from_secs(2);
/// How long to wait for the agents' answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const NO_ANSWER: &str = "its agent did not answer";

/// Asks one member for a tenant's errors since `since`, and waits until `deadline` at most.
pub async fn ask_for_errors(
    node: &NodeContext,
    state: &State,
    member: &Member,
    tenant: &Tenant,
    since: Stamp,
    deadline: Instant,
) -> Result<v1::MemberErrorCounts, &'static str> {
    let question = v1::ActivityQuestion {
        tenant_id: tenant.id.to_string(),
        errors_since_time: Some(time::timestamp(since)),
        ..Default::default()
    };
    ask(node, state, member, question, deadline).await?.error_counts.ok_or(NO_ANSWER)
}

/// Asks a member that counts errors, and waits until `deadline` at most.
pub(super) async fn ask(
    node: &NodeContext,
    state: &State,
    member: &Member,
    question: v1::ActivityQuestion,
    deadline: Instant,
) -> Result<v1::MemberActivity, &'static str> {
    if state.is_silent(&member.name) {
        return Err("its agent is not reporting");
    }
    let deadline = deadline.min(Instant::now() + ANSWER_TIMEOUT);
    match timeout_at(deadline, node.usage.ask(member.name.clone(), question)).await {
        Ok(Ok(answer)) => Ok(answer),
        _ => Err(NO_ANSWER),
    }
}

/// Adds up a tenant's errors on all members of its group. An external group has intervals of transactions instead.
pub async fn tenant_errors(
    node: &NodeContext,
    state: &State,
    tenant: &Tenant,
    since: Stamp,
    deadline: Instant,
) -> TenantErrors {
    let (mut all, name) = (TenantErrors::default(), &tenant.placement.group);
    let Some(group) = state.groups.get(name) else {
        all.not_checked.push((name.clone(), NO_ANSWER));
        return all;
    };
    let members: Vec<&Member> = group.servers(state).collect();
    let mut questions = Vec::new();
    for member in &members {
        questions.push(ask_for_errors(node, state, member, tenant, since, deadline));
    }
    let answers = join_all(questions).await;
    for (member, answer) in members.into_iter().zip(answers) {
        match answer {
            Ok(counts) if state.is_external(name) => {
                all.intervals = Some(counts.intervals.iter().map(interval_from_wire).collect());
                all.counted_from = history::stamp(counts.start_time);
                let is_behind = counts.behind || counts.start_time.is_none();
                all.not_checked.extend(is_behind.then(|| (member.name.clone(), traffic::NOT_READ)));
            }
            Ok(counts) => {
                all.earlier.extend(counts.earlier.iter().map(count_from_wire));
                all.since.extend(counts.since.iter().map(count_from_wire));
                all.before.extend(counts.before.iter().map(count_from_wire));
                all.counted_from = all.counted_from.max(history::stamp(counts.start_time));
                all.not_checked.extend(counts.behind.then(|| (member.name.clone(), errors::BEHIND)));
            }
            Err(why) => all.not_checked.push((member.name.clone(), why)),
        }
    }
    TenantErrors { since: errors::merge(all.since), before: errors::merge(all.before), ..all }
}

/// Compares each tenant's errors before and after its migration.
pub async fn compare_errors<'a>(
    node: &NodeContext,
    state: &State,
    watched: Vec<Watched<'a>>,
    deadline: Instant,
) -> Vec<Comparison<'a>> {
    let mut questions = Vec::new();
    for one in &watched {
        questions.push(tenant_errors(node, state, one.tenant, one.migrated, deadline));
    }
    let (answers, now) = (join_all(questions).await, super::now(state));
    watched.into_iter().zip(answers).map(|(one, counts)| one.compare(&counts, now)).collect()
}

pub(super) async fn run(node: NodeContext, stop: CancellationToken) {
    stop.run_until_cancelled(async {
        let mut rounds = Rounds::after_pause(EVERY, &node, &stop);
        while rounds.next_as_leader().await {
            let published = node.consensus.published();
            for rollout in awaiting_check(&published.state) {
                if let Err(error) = check(&node, &published.state, rollout).await {
                    warn!(error, "the check of a rollout's errors was not recorded; the leader checks again");
                }
            }
        }
    })
    .await;
}

fn awaiting_check(state: &State) -> Vec<&Rollout> {
    rollout::all(state).filter(|one| one.status == Status::Running && one.awaits_error_check).collect()
}

async fn check(node: &NodeContext, state: &State, rollout: &Rollout) -> Result<(), String> {
    let (asked, watched) = (super::now(state), rollout.watched_before_wave(state));
    let compared = compare_errors(node, state, watched, Instant::now() + ANSWER_TIMEOUT).await;
    let Some(next) = rollout.decide_on_errors(&compared, asked) else {
        return Ok(());
    };
    let permit = policy::for_controller(&node.consensus).await.map_err(|error| error.to_string())?;
    let command =
        Command::Migration(MigrationCommand::AdvanceRollout(Advance { rollout: rollout.id.clone(), next }));
    let committed = policy::propose(node, permit, command, PROPOSE_TIMEOUT).await;
    let outcome = committed.map_err(|error| error.to_string())?.outcome;
    outcome.map(drop).map_err(|refusal| refusal.to_string())
}
