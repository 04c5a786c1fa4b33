//! Holds the integrity reports of group members, and the pending requests for integrity checks. When a member reports
//! data corruption, this controller records the corruption in the `State`.
//!
//! The reports and requests are kept only in the leader's memory. After a change of leader, agents report again within
//! seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use reeve_domain::Command;
use reeve_domain::group::integrity::{self, Report, ReportDamage, Reports};
use reeve_domain::values::Name;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::rounds::Rounds;
use super::{Shared, wall};
use crate::{NodeContext, policy};

const EVERY: Duration = Duration::from_secs(1);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A cloneable handle on one node's integrity reports and requests.
#[derive(Clone, Default)]
pub struct IntegrityTracker {
    reports: Shared<Reports>,
    requests: Shared<BTreeMap<Name, Requests>>,
}

/// The databases that one member is to check.
#[derive(Default)]
struct Requests {
    unsent: BTreeSet<String>,
    /// The databases for which a request was delivered to the member. The member's next report either shows each check
    /// as pending or contains its result.
    sent: BTreeSet<String>,
}

impl IntegrityTracker {
    pub fn with_reports<T>(&self, read: impl FnOnce(&Reports) -> T) -> T {
        read(&self.reports.lock())
    }

    /// Queues a request to check these databases. The member receives the request in the response to its next call.
    pub fn request(&self, member: Name, databases: impl IntoIterator<Item = String>) {
        let mut requests = self.requests.lock();
        requests.entry(member).or_default().unsent.extend(databases);
    }

    /// Whether a check was requested and is not in the member's report yet.
    pub fn is_requested(&self, member: &Name, database: &str) -> bool {
        let requests = self.requests.lock();
        let own = requests.get(member);
        own.is_some_and(|own| own.unsent.contains(database) || own.sent.contains(database))
    }

    /// Records a member's report, and returns the requests that have not been sent to that member yet.
    pub fn exchange(&self, member: &Name, report: Option<Report>) -> Vec<String> {
        let has_reported = report.is_some();
        if let Some(report) = report {
            self.reports.lock().insert(member.clone(), report, wall());
        }
        let mut requests = self.requests.lock();
        let Some(own) = requests.get_mut(member) else {
            return Vec::new();
        };
        if has_reported {
            own.sent.clear();
        }
        let new = std::mem::take(&mut own.unsent);
        own.sent.extend(new.iter().cloned());
        new.into_iter().collect()
    }
}

pub(super) async fn run(node: NodeContext, stop: CancellationToken) {
    let mut rounds = Rounds::after_pause(EVERY, &node, &stop);
    while rounds.next_as_leader().await {
        let changes = node
            .integrity
            .with_reports(|reports| integrity::plan(&node.consensus.published().state, reports, wall()));
        for change in changes {
            info!(member = %change.member, found = ?change.found, ended = ?change.ended, "the damage that a member reports has changed");
            if let Err(error) = propose(&node, change).await {
                warn!(error, "the damage was not recorded; the leader keeps trying");
            }
        }
    }
}

async fn propose(node: &NodeContext, change: ReportDamage) -> Result<(), String> {
    let permit = policy::for_controller(&node.consensus).await;
    let permit = permit.map_err(|error| error.to_string())?;
    let committed = policy::propose(node, permit, Command::ReportDamage(change), PROPOSE_TIMEOUT).await;
    let outcome = committed.map_err(|error| error.to_string())?.outcome;
    outcome.map(drop).map_err(|refusal| refusal.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_sent_once_and_is_pending_until_the_next_report() {
        let tracker = IntegrityTracker::default();
        let [asked, other] = ["vn-1", "vn-2"].map(|name| Name::parse(name).unwrap());
        tracker.request(asked.clone(), ["server".to_owned()]);

        assert!(tracker.exchange(&other, None).is_empty());
        assert_eq!(tracker.exchange(&asked, Some(Report::new())), ["server"]);
        assert!(tracker.exchange(&asked, None).is_empty());
        assert!(tracker.is_requested(&asked, "server"));
        tracker.exchange(&asked, Some(Report::new()));
        assert!(!tracker.is_requested(&asked, "server"));
    }
}
