//! Briefly caches the load history that agents report. Without the cache, an auto-refreshing console page would query
//! the agents on every refresh.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use reeve_convert::history::member_points_from_wire;
use reeve_domain::TenantId;
use reeve_domain::monitoring::history::MemberPoints;
use reeve_domain::values::Name;
use reeve_proto::v1::MemberActivity;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::Shared;

const KEEP: Duration = Duration::from_secs(30);
/// How long to wait for an agent's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
/// A full cache takes about 33 MB. While the cache is full, new answers are not cached.
const ENTRIES_MAX: usize = 1_000;

/// A future that yields the data points of a member's load history, or `None` if the member did not send them in time.
/// The future is shared, so concurrent callers cause only one request.
type Answer = futures::future::Shared<BoxFuture<'static, Option<Arc<MemberPoints>>>>;
/// A group member and one of its tenants. If the tenant is `None`, the entry covers all of the member's tenants.
type Key = (Name, Option<TenantId>);

/// A cloneable handle on the cache.
#[derive(Clone, Default)]
pub struct HistoryCache(Shared<BTreeMap<Key, (Instant, Answer)>>);

impl HistoryCache {
    /// Returns the cached or pending answer. If the cache has no entry for `key`, calls `ask` to query the agent.
    pub fn get(
        &self,
        key: Key,
        now: Instant,
        ask: impl FnOnce() -> oneshot::Receiver<MemberActivity>,
    ) -> Answer {
        self.expire(now);
        let mut entries = self.0.lock();
        if let Some((_, answer)) = entries.get(&key) {
            return answer.clone();
        }
        let receiver = ask();
        let answer = async move {
            let answer = timeout_at(now + ANSWER_TIMEOUT, receiver).await.ok()?.ok()?;
            Some(Arc::new(member_points_from_wire(&answer.history?)))
        };
        let answer = answer.boxed().shared();
        if entries.len() < ENTRIES_MAX {
            entries.insert(key, (now, answer.clone()));
        }
        answer
    }

    /// Removes expired answers and failed requests.
    pub(super) fn expire(&self, now: Instant) {
        let is_good = |asked: &Instant, answer: &Answer| now < *asked + KEEP && answer.peek() != Some(&None);
        self.0.lock().retain(|_, (asked, answer)| is_good(asked, answer));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use reeve_proto::v1::MemberHistory;

    use super::*;

    #[tokio::test]
    async fn an_agent_is_asked_again_only_after_a_failure_or_half_a_minute() {
        let (cache, questions) = (HistoryCache::default(), Cell::new(0));
        let began = Instant::now();
        let get = |second: u64, answers: bool| {
            let now = began + Duration::from_secs(second);
            cache.get((Name::parse("vn-1").unwrap(), None), now, || {
                questions.set(questions.get() + 1);
                let (send, receiver) = oneshot::channel();
                let answer =
                    MemberActivity { history: answers.then(MemberHistory::default), ..Default::default() };
                send.send(answer).unwrap();
                receiver
            })
        };
        assert!(get(0, false).await.is_none());
        // If a caller stops waiting, the next caller gets the pending answer.
        drop(get(1, true));
        assert!(get(30, true).await.is_some());
        assert_eq!(questions.get(), 2);
        assert!(get(31, true).await.is_some());
        assert_eq!(questions.get(), 3);
    }
}
