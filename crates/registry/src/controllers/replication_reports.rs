//! Each member's last replication report. It is held in the leader's memory only, and for one term only.
//! The leader also remembers the newest WAL position of each group's primary.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reeve_consensus::Consensus;
use reeve_convert::replication::{LeaderView, ReportDetails};
use reeve_domain::State;
use reeve_domain::group::admission::VersionCache;
use reeve_domain::group::external::handover::ReportedRole;
use reeve_domain::group::integrity::guard::standby_fault;
use reeve_domain::group::replication::{LEASE_EXPIRED_MS, Observation, Report, Role};
use reeve_domain::group::reverted::{self, Mark, Review};
use reeve_domain::group::updates::{self, Step};
use reeve_domain::group::{Group, config};
use reeve_domain::values::Name;
use tokio::time::Instant;

use super::Shared;
use crate::node::peer_rpc::{LeaderRequest, LeaderResponse, ask_leader};

const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// A cloneable handle on one node's replication reports.
#[derive(Clone)]
pub struct ReplicationTracker {
    consensus: Consensus,
    reports: Shared<Option<TermReports>>,
    admissions: Shared<VersionCache>,
    /// The newest WAL position of each group's primary. Unlike the reports, these positions are kept when the Raft
    /// term changes.
    marks: Shared<BTreeMap<Name, Mark>>,
    /// One lock for each group, held while its transitions are committed.
    planners: Shared<BTreeMap<Name, Arc<tokio::sync::Mutex<()>>>>,
}

struct TermReports {
    term: u64,
    /// When this node noticed that it is the leader. Earlier leaders can have granted a lease to a primary only before
    /// this time.
    since: Instant,
    members: BTreeMap<Name, LastReport>,
}

struct LastReport {
    arrived: Instant,
    /// When the member started to report its current role. A pause in its reports resets this time.
    role_since: Instant,
    report: Report,
    details: ReportDetails,
    /// When the member last renewed its lease as the primary, and its WAL position at that time.
    as_primary: Option<(Instant, u64)>,
}

/// The result of recording a report.
#[derive(Clone, Copy, Debug)]
pub struct Receipt {
    pub term: u64,
    /// Whether the member may get a lease to act as the primary. For the failover planner, that lease starts when this
    /// report arrives.
    pub renews_lease: bool,
}

impl ReplicationTracker {
    pub fn new(consensus: Consensus) -> ReplicationTracker {
        ReplicationTracker {
            consensus,
            reports: Shared::default(),
            admissions: Shared::default(),
            marks: Shared::default(),
            planners: Shared::default(),
        }
    }

    /// Records a report. Returns `None` unless this node is the leader.
    pub fn note(&self, member: &Name, report: Report, details: ReportDetails) -> Option<Receipt> {
        // Renew the lease only for the member that is, or is becoming, the primary according to the State. An old
        // primary that cannot be stopped keeps reporting. Renewing its lease would delay the promotion of a new
        // primary.
        let state = &self.consensus.published().state;
        let is_leader = |group: &Group| state.replication_of(group).leader(group) == Some(member);
        let renews_lease =
            report.role == Role::Primary && state.group_of_agent(member).is_some_and(is_leader);
        self.in_this_term(|memory| Receipt {
            term: memory.term,
            renews_lease: memory.note(member, report, details, renews_lease) && renews_lease,
        })
    }

    /// Decides how to handle the WAL position that a group's primary reports (see `reverted::review`), and updates the
    /// position remembered for the group.
    pub fn review_position(&self, state: &State, group: &Group, report: &reverted::Report) -> Review {
        let mut marks = self.marks.lock();
        let review = reverted::review(state, group, marks.remove(&group.name), report);
        marks.extend(review.remembered.clone().map(|mark| (group.name.clone(), mark)));
        review
    }

    /// The newest WAL position of the group's primary that this node has received.
    pub(super) fn mark(&self, group: &Name) -> Option<Mark> {
        self.marks.lock().get(group).cloned()
    }

    /// The current term, or `None` if this node is not the leader.
    pub fn leading_term(&self) -> Option<u64> {
        self.in_this_term(|memory| memory.term)
    }

    /// Returns the reports and the lease age of a group, or `None` if this node is not the leader.
    ///
    /// Read the `State` before calling this function. In that order, the result includes every lease that was granted
    /// before the `State` was read.
    pub fn view(&self, group: &Group) -> Option<LeaderView> {
        let mut view = self.in_this_term(|memory| memory.view(group, Instant::now()))?;
        let state = &self.consensus.published().state;
        for (name, report) in &mut view.seen.reports {
            let fault = standby_fault(state, group, name).filter(|_| report.role == Role::Standby);
            if let Some((database, details)) = fault.zip(view.details.get_mut(name)) {
                report.is_unhealthy = true;
                if details.error.is_empty() {
                    details.error = format!("{database} is damaged");
                }
            }
        }
        Some(view)
    }

    /// How much WAL the standbys must keep, according to the last report of `primary`. `None` unless that report is
    /// recent and shows the member as a primary.
    pub fn needed_wal_mb(&self, primary: &Name) -> Option<u64> {
        self.in_this_term(|memory| {
            let last = memory.members.get(primary)?;
            let is_primary = last.is_fresh(Instant::now()) && last.report.role == Role::Primary;
            is_primary.then_some(last.details.needed_wal_mb)
        })?
    }

    /// A version number that changes whenever the list of tenants that may connect to the group changes.
    pub fn admission_version(&self, state: &State, group: &Group) -> u64 {
        self.admissions.lock().version(state, group)
    }

    /// Asks the leader whether `member` may restart now. Used for members of groups that have standbys.
    pub async fn may_restart(&self, member: &Name) -> bool {
        let request = LeaderRequest::MayRestart(member.clone());
        let response = tokio::time::timeout(LEADER_TIMEOUT, ask_leader(&self.consensus, &request)).await;
        matches!(response, Ok(Ok(LeaderResponse::MayRestart(true))))
    }

    /// Answers `may_restart` on the leader.
    pub fn is_next_to_restart(&self, member: &Name) -> bool {
        let state = &self.consensus.published().state;
        let next = state.group_of_agent(member).and_then(|group| {
            let seen = self.view(group)?.seen;
            match updates::next(state, group, &seen, super::now(state)) {
                Some(Step::Restart(name)) => Some(name),
                _ => config::next_to_restart(state, group, &seen),
            }
        });
        next == Some(member)
    }

    pub(super) fn planner(&self, group: &Name) -> Arc<tokio::sync::Mutex<()>> {
        self.planners.lock().entry(group.clone()).or_default().clone()
    }

    fn in_this_term<T>(&self, read: impl FnOnce(&mut TermReports) -> T) -> Option<T> {
        let mut reports = self.reports.lock();
        let leadership = self.consensus.leadership().borrow().clone();
        if leadership.leader != Some(self.consensus.node_id()) {
            *reports = None;
            return None;
        }
        reports.take_if(|memory| memory.term != leadership.term);
        Some(read(reports.get_or_insert_with(|| TermReports {
            term: leadership.term,
            since: Instant::now(),
            members: BTreeMap::new(),
        })))
    }
}

impl TermReports {
    /// Records a report. If a recent report from the same member has a higher epoch, drops the new report and returns
    /// false.
    fn note(&mut self, member: &Name, report: Report, details: ReportDetails, renews_lease: bool) -> bool {
        let (last, now) = (self.members.get(member), Instant::now());
        if last.is_some_and(|last| last.is_fresh(now) && last.report.epoch > report.epoch) {
            return false;
        }
        let same_role = last.filter(|last| last.is_fresh(now) && last.report.role == report.role);
        let last = LastReport {
            arrived: now,
            role_since: same_role.map_or(now, |last| last.role_since),
            as_primary: renews_lease.then_some((now, details.lsn)).or(last.and_then(|last| last.as_primary)),
            report,
            details,
        };
        self.members.insert(member.clone(), last);
        true
    }

    fn view(&self, group: &Group, now: Instant) -> LeaderView {
        let as_primary = self.members.get(&group.primary).and_then(|last| last.as_primary);
        let mut view = LeaderView {
            seen: Observation {
                reports: BTreeMap::new(),
                leader_age_ms: age_ms(self.since, now),
                lease_age_ms: age_ms(as_primary.map_or(self.since, |(at, _)| at), now),
            },
            details: BTreeMap::new(),
            roles: BTreeMap::new(),
            primary_lsn: as_primary.map(|(_, lsn)| lsn).filter(|lsn| *lsn > 0),
        };
        for name in group.members.iter().map(|member| &member.name) {
            if let Some(last) = self.members.get(name).filter(|last| last.is_fresh(now)) {
                let mut report = last.report.clone();
                report.standbys.retain(|standby, _| standby != name && group.has_member(standby));
                if let Some(scan) = &mut report.unlogged {
                    scan.age_ms = scan.age_ms.saturating_add(age_ms(last.arrived, now));
                }
                let role = ReportedRole { role: report.role, for_ms: age_ms(last.role_since, last.arrived) };
                view.roles.insert(name.clone(), role);
                view.seen.reports.insert(name.clone(), report);
                view.details.insert(name.clone(), last.details.clone());
            }
        }
        view
    }
}

impl LastReport {
    fn is_fresh(&self, now: Instant) -> bool {
        age_ms(self.arrived, now) < LEASE_EXPIRED_MS
    }
}

fn age_ms(then: Instant, now: Instant) -> u64 {
    now.saturating_duration_since(then).as_millis() as u64
}
