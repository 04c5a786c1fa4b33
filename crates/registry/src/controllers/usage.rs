//! Holds agents' usage reports, and the requests about database activity ("questions") that are queued for agents.
//! Also records in the State which groups are short of resources, such as disk space.
//!
//! The reports and questions are kept only in the leader's memory. After a change of leader, agents report again
//! within seconds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reeve_domain::group::Group;
use reeve_domain::group::usage::average::Averages;
use reeve_domain::group::usage::{Report, Reports, UsageCommand, shortage};
use reeve_domain::monitoring::errors::FailingReports;
use reeve_domain::relocation::rebalance::Measurements;
use reeve_domain::values::Name;
use reeve_domain::{Command, State};
use reeve_proto::v1::{ActivityQuestion, ForeignSlots, MemberActivity};
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::history_cache::HistoryCache;
use super::rounds::{NodeRole, Rounds};
use super::{Shared, wall};
use crate::{NodeContext, policy};

const EVERY: Duration = Duration::from_secs(1);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// For a question about slots or profiles. A node that has passed it on waits five seconds for the leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);

/// A cloneable handle on one node's usage reports and queued questions.
#[derive(Clone, Default)]
pub struct UsageTracker {
    reports: Shared<Reports>,
    averages: Shared<Averages>,
    failing: Shared<FailingReports>,
    questions: Shared<BTreeMap<u64, OpenQuestion>>,
    /// Wakes the agents' calls that wait for a question.
    asked: Arc<Notify>,
    pub history: HistoryCache,
}

struct OpenQuestion {
    member: Name,
    /// The question, or `None` once it has been sent. A question is never sent twice, because it may tell the agent to
    /// cancel a database session.
    unsent: Option<ActivityQuestion>,
    answer: oneshot::Sender<MemberActivity>,
}

impl UsageTracker {
    pub fn record(&self, state: &State, group: &Group, member: Name, report: Report) {
        self.averages.lock().add(state, group, &member, &report, wall());
        self.reports.lock().insert(member, report, wall());
    }

    pub fn with_reports<T>(&self, read: impl FnOnce(&Reports) -> T) -> T {
        read(&self.reports.lock())
    }

    /// Calls `f` with the members' reports of tenants whose statements keep failing.
    pub fn with_failing<T>(&self, f: impl FnOnce(&mut FailingReports) -> T) -> T {
        f(&mut self.failing.lock())
    }

    pub fn with_measurements<T>(&self, read: impl FnOnce(Measurements<'_>) -> T) -> T {
        let (reports, averages) = (self.reports.lock(), self.averages.lock());
        read(Measurements { reports: &reports, averages: &averages, now: wall() })
    }

    /// Passes an encoded `ProfileQuestion` to a member, and returns its encoded answer if that comes in time.
    pub async fn profiles(&self, member: Name, question: &[u8]) -> Option<Vec<u8>> {
        let profiles = Some(prost::Message::decode(question).ok()?);
        let answer = self.ask(member, ActivityQuestion { profiles, ..Default::default() });
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()?;
        answer.profiles.as_ref().map(prost::Message::encode_to_vec)
    }

    /// Queues a question, which the member receives in the response to a waiting call, or to its next. Dropping the
    /// returned receiver withdraws the question.
    pub fn ask(&self, member: Name, mut question: ActivityQuestion) -> oneshot::Receiver<MemberActivity> {
        let (answer, receiver) = oneshot::channel();
        let id = rand::random();
        question.id = id;
        let open = OpenQuestion { member, unsent: Some(question), answer };
        let mut questions = self.questions.lock();
        questions.retain(|_, open| !open.answer.is_closed());
        questions.insert(id, open);
        self.asked.notify_waiters();
        receiver
    }

    /// Returns as soon as a question has yet to be sent to this member.
    pub async fn wait_for_question(&self, member: &Name) {
        let is_due = |open: &OpenQuestion| open.member == *member && open.unsent.is_some();
        loop {
            let asked = self.asked.notified();
            let has_question = self.questions.lock().values().any(is_due);
            if has_question {
                return;
            }
            asked.await;
        }
    }

    /// Asks a member for the replication slots of other programs. `None` if it does not answer in time.
    pub async fn foreign_slots(&self, member: Name) -> Option<ForeignSlots> {
        let answer = self.ask(member, ActivityQuestion { foreign_slots: true, ..Default::default() });
        tokio::time::timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()?.foreign_slots
    }

    /// Passes a member's answers to the waiting callers, and returns the questions that have not been sent to that
    /// member yet. An answer is ignored if its question was addressed to another member.
    pub fn exchange(
        &self,
        member: &Name,
        answers: impl IntoIterator<Item = (u64, MemberActivity)>,
    ) -> Vec<ActivityQuestion> {
        let mut questions = self.questions.lock();
        questions.retain(|_, open| !open.answer.is_closed());
        for (id, answer) in answers {
            if questions.get(&id).is_some_and(|open| open.member == *member)
                && let Some(open) = questions.remove(&id)
            {
                // The caller may have just dropped the receiver.
                let _ = open.answer.send(answer);
            }
        }
        let own = questions.values_mut().filter(|open| open.member == *member);
        own.filter_map(|open| open.unsent.take()).collect()
    }
}

pub(super) async fn run(node: NodeContext, stop: CancellationToken) {
    let mut rounds = Rounds::after_pause(EVERY, &node, &stop);
    while let Some(role) = rounds.next().await {
        node.usage.history.expire(tokio::time::Instant::now());
        if role == NodeRole::Follower {
            continue;
        }
        let changes = node
            .usage
            .with_reports(|reports| shortage::plan(&node.consensus.published().state, reports, wall()));
        for change in changes {
            info!(group = %change.group, shortage = ?change.shortage, "a group's resource shortage has changed");
            if let Err(error) = propose(&node, change).await {
                warn!(error, "the shortage was not recorded; the leader keeps trying");
            }
        }
    }
}

async fn propose(node: &NodeContext, change: shortage::Report) -> Result<(), String> {
    let permit = policy::for_controller(&node.consensus).await;
    let permit = permit.map_err(|error| error.to_string())?;
    let command = Command::Usage(UsageCommand::ReportShortage(change));
    let committed = policy::propose(node, permit, command, PROPOSE_TIMEOUT).await;
    let outcome = committed.map_err(|error| error.to_string())?.outcome;
    outcome.map(drop).map_err(|refusal| refusal.to_string())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_waiting_member_is_woken_only_by_its_own_question() {
        let tracker = UsageTracker::default();
        let [member, other] = ["vn-1", "vn-2"].map(|name| Name::parse(name).unwrap());
        let mut waiting = Box::pin(tracker.wait_for_question(&member));
        assert!(waiting.as_mut().now_or_never().is_none());
        let _of_other = tracker.ask(other, ActivityQuestion::default());
        assert!(waiting.as_mut().now_or_never().is_none());
        let _answer = tracker.ask(member.clone(), ActivityQuestion::default());
        assert!(waiting.now_or_never().is_some());

        assert_eq!(tracker.exchange(&member, []).len(), 1);
        assert!(tracker.wait_for_question(&member).now_or_never().is_none());
    }

    #[test]
    fn a_question_is_sent_once_to_its_member_and_only_that_member_answers_it() {
        let tracker = UsageTracker::default();
        let [asked, other] = ["vn-1", "vn-2"].map(|name| Name::parse(name).unwrap());
        drop(tracker.ask(asked.clone(), ActivityQuestion::default()));
        let mut answer = tracker.ask(asked.clone(), ActivityQuestion::default());

        assert!(tracker.exchange(&other, []).is_empty());
        let sent = tracker.exchange(&asked, []);
        assert_eq!(sent.len(), 1, "the withdrawn question is not sent");
        assert!(tracker.exchange(&asked, []).is_empty());

        tracker.exchange(&other, [(sent[0].id, MemberActivity::default())]);
        assert!(answer.try_recv().is_err());
        tracker.exchange(&asked, [(sent[0].id, MemberActivity::default())]);
        assert!(answer.try_recv().is_ok());
    }
}
