//! Sends this member's report to the registry. Uses the answer to renew the lease, and passes the answer's topology to
//! the member's other tasks.
//!
//! This task runs on the lease thread, and touches neither PostgreSQL nor the disk.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_all;
use reeve_client::grpc::{Api, reason};
use reeve_proto::v1::{
    ErrorReason, MemberRole, ReplicationReport, SyncReplicationRequest, SyncReplicationResponse,
};
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Status};
use tracing::{debug, info, warn};

use super::member::Member;
use super::topology::{Phase, Topology};
use crate::admission::Offer;
use crate::guard;

/// The shortest call timeout. If one registry node does not respond, this leaves time to try another node before the
/// lease expires.
const CALL_TIMEOUT_MIN: Duration = Duration::from_millis(900);
/// The longest call timeout. An answer that is too late to renew the lease still brings the topology.
pub(super) const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(5);
const CALLS_MAX: usize = 12;
/// Each unanswered call lengthens the interval between urgent reports by this much, so that a slow registry gets fewer
/// reports.
const PERIOD_PER_UNANSWERED: Duration = Duration::from_millis(100);
const SINGLE_MEMBER_PERIOD: Duration = Duration::from_secs(1);
const URGENT_PERIOD: Duration = Duration::from_millis(25);
/// Replaces `URGENT_PERIOD` once `is_urgent` has been true for longer than `URGENT_MAX`.
const LASTING_PERIOD: Duration = Duration::from_millis(250);
const URGENT_MAX: Duration = Duration::from_secs(10);
/// A standby that has received nothing for this long expects an election.
pub(super) const QUIET_MS: u64 = 2_000;
/// If the registry refuses this many reports in a row, the member assumes that it was removed. A single refusal is not
/// proof: if the access policy changes during a call, the call fails with the same error as for a revoked agent.
const REFUSALS_MAX: u32 = 3;
/// A warning is logged after this many consecutive failures. Fewer failures are normal when the registry changes its
/// leader.
const FAILURES_LOGGED_AT: u64 = 3;

/// One answer of the registry.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub topology: Topology,
    pub has_lease: bool,
    pub admission_version: u64,
    /// The member reports this revision to confirm that it has applied `admission_version`, the version of the list of
    /// tenants to admit. It is 0 if the registry is not waiting for a confirmation.
    awaited_revision: u64,
    needed_wal_mb: Option<u64>,
    /// The role and epoch that the member sent in the corresponding report.
    pub reported: (MemberRole, u64),
}

pub(super) async fn call(
    api: &Api,
    report: ReplicationReport,
    timeout: Duration,
) -> Result<SyncReplicationResponse, Status> {
    let mut request = Request::new(SyncReplicationRequest { report: Some(report) });
    request.set_timeout(timeout);
    Ok(api.agents().sync_replication(request).await?.into_inner())
}

fn is_removal(status: &Status) -> bool {
    matches!(reason(status), Some(ErrorReason::GroupNotFound | ErrorReason::PrincipalRevoked))
}

/// Sends reports without waiting for earlier calls to finish. That way even a slow registry gets two reports a second,
/// and each change is sent at once.
pub(super) async fn run(member: Arc<Member>, api: Api) {
    let mut exchange = Exchange {
        member: &member,
        timeout: CALL_TIMEOUT_MIN,
        last_used: None,
        refusals: None,
        failures: 0,
        urgent_since: None,
    };
    // Oldest first.
    let mut calls = Vec::new();
    loop {
        let sent = Instant::now();
        calls.push(Box::pin(Call::make(&api, member.report(), exchange.timeout)));
        loop {
            let (due, has_room) = (sent + exchange.period(calls.len()), calls.len() < CALLS_MAX);
            let next_call = async {
                if calls.is_empty() {
                    return pending().await;
                }
                let (call, index, _) = select_all(calls.iter_mut()).await;
                (call, index)
            };
            let (call, index) = tokio::select! {
                biased;
                ended = next_call => ended,
                // Send the next report when it is due, or as soon as it has changed.
                _ = timeout_at(due, member.report_changed.notified()), if has_room => break,
            };
            // After a success, cancel the earlier calls. If an earlier call were retried, its older report would
            // replace this report in the registry.
            let first = if call.result.is_ok() { 0 } else { index };
            calls.drain(first..=index);
            exchange.take(call);
        }
    }
}

/// One call that sent a report, and its result.
struct Call {
    sent: Instant,
    lease_start: Duration,
    reported: (MemberRole, u64),
    result: Result<SyncReplicationResponse, Status>,
}

impl Call {
    async fn make(api: &Api, report: ReplicationReport, timeout: Duration) -> Call {
        Call {
            sent: Instant::now(),
            lease_start: guard::now(),
            reported: (report.role(), report.epoch),
            result: call(api, report, timeout).await,
        }
    }
}

/// The state that is kept from one call to the next.
struct Exchange<'a> {
    member: &'a Member,
    timeout: Duration,
    /// The last answer that was used: when it arrived, and its revision.
    last_used: Option<(Instant, u64)>,
    /// The number of consecutive refusals that suggest this member was removed, and the time of the last refusal.
    refusals: Option<(u32, Instant)>,
    failures: u64,
    urgent_since: Option<Instant>,
}

impl Exchange<'_> {
    fn take(&mut self, call: Call) {
        let member = self.member;
        // Adapt the timeout, so that a slow but working registry gets the time that it needs.
        self.timeout = (call.sent.elapsed() * 2).clamp(CALL_TIMEOUT_MIN, CALL_TIMEOUT_MAX);
        let known = member.topology();
        if self.is_removed(&call) && !known.is_single_member() {
            member.answers.send_replace(Some(Answer {
                topology: Topology { phase: Phase::Removed, ..known.clone() },
                has_lease: false,
                admission_version: 0,
                awaited_revision: 0,
                needed_wal_mb: None,
                reported: call.reported,
            }));
        }
        let revision = call.result.as_ref().map_or(0, |response| response.revision);
        if call.result.is_ok() && !is_newer(call.sent, revision, self.last_used) {
            return;
        }
        let response = call.result.map_err(|status| status.message().to_owned());
        match response.and_then(|response| parse(&member.name, &known, response, call.reported)) {
            Ok(answer) => {
                self.last_used = Some((Instant::now(), revision));
                if answer.has_lease {
                    member.lease.renew(call.lease_start);
                }
                member.admission.offer(Offer {
                    version: answer.admission_version,
                    awaited_revision: answer.awaited_revision,
                    is_standby: answer.topology.upstream.is_some(),
                    keeps_certificate: answer.topology.keeps_certificate,
                });
                if let Some(needed) = answer.needed_wal_mb {
                    member.host.members().set_needed_wal_mb(needed);
                }
                member.answers.send_replace(Some(answer));
                if std::mem::take(&mut self.failures) >= FAILURES_LOGGED_AT {
                    info!("the registry answers replication reports again");
                }
            }
            Err(why) => {
                self.failures += u64::from(!known.is_single_member());
                match self.failures {
                    FAILURES_LOGGED_AT => warn!(why, "replication reports get no answer; retrying"),
                    _ => debug!(why, "the replication report got no answer"),
                }
            }
        }
    }

    /// Counts refusals, and returns whether this member was removed. Overlapping calls count as one refusal.
    fn is_removed(&mut self, call: &Call) -> bool {
        self.refusals = match self.refusals {
            _ if !call.result.as_ref().is_err_and(is_removal) => None,
            Some((count, last)) if call.sent < last => Some((count, last)),
            before => Some((before.map_or(0, |(count, _)| count) + 1, Instant::now())),
        };
        self.refusals.is_some_and(|(count, _)| count >= REFUSALS_MAX)
    }

    /// The time between two reports. `unanswered` is the number of calls that are still in flight.
    fn period(&mut self, unanswered: usize) -> Duration {
        let member = self.member;
        let latest = member.answers.borrow().as_ref().map(|a| a.topology.clone());
        let topology = latest.unwrap_or_else(|| member.topology());
        self.urgent_since =
            is_urgent(member, &topology).then(|| self.urgent_since.unwrap_or_else(Instant::now));
        let urgent_period = match self.urgent_since {
            Some(since) if since.elapsed() < URGENT_MAX => URGENT_PERIOD,
            Some(_) => LASTING_PERIOD,
            None if topology.is_single_member() || topology.phase == Phase::Removed => {
                return SINGLE_MEMBER_PERIOD;
            }
            None => return member.lease.period(),
        };
        let period = urgent_period.max(PERIOD_PER_UNANSWERED * unanswered as u32);
        period.min(member.lease.period())
    }
}

/// Whether an answer is at least as new as the last answer that was used. If the call was sent after that last answer
/// arrived, the new answer always counts as newer. Only overlapping calls are compared by revision. Revisions are not
/// used in general, because a restored registry may have a lower revision.
fn is_newer(sent: Instant, revision: u64, last_used: Option<(Instant, u64)>) -> bool {
    last_used.is_none_or(|(arrived, last)| sent >= arrived || (last > 0 && revision >= last))
}

fn parse(
    own: &str,
    known: &Topology,
    response: SyncReplicationResponse,
    reported: (MemberRole, u64),
) -> Result<Answer, String> {
    let topology = Topology::parse(response.topology.ok_or("the answer has no topology")?, own)?;
    if topology.epoch < known.epoch && !known.is_single_member() {
        return Err(format!(
            "the registry is at epoch {}, but this member has already acted on epoch {}",
            topology.epoch, known.epoch
        ));
    }
    Ok(Answer {
        has_lease: response.lease_granted && reported.0 == MemberRole::Primary && topology.is_primary_here(),
        topology,
        admission_version: response.admission_version,
        awaited_revision: response.awaited_revision,
        needed_wal_mb: response.needed_wal_mb,
        reported,
    })
}

/// Whether to report more often, because the topology is likely to change soon.
fn is_urgent(member: &Member, topology: &Topology) -> bool {
    let (report, status) = (member.report(), member.status.borrow().clone());
    let is_awaited = member.answers.borrow().as_ref().is_some_and(|a| a.awaited_revision > 0);
    match (topology.phase, report.role()) {
        (Phase::Removed, _) => false,
        _ if is_awaited => true,
        (Phase::Switchover | Phase::Electing | Phase::Promoting, _) => true,
        _ if topology.peers.is_empty() => false,
        (_, MemberRole::Primary) => report.quorum_revision != Some(topology.quorum.revision),
        (_, MemberRole::Standby) => !status.streaming || report.quiet_ms > QUIET_MS,
        _ => topology.is_led_here(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_may_be_older_than_the_last_is_not_used() {
        let earlier = Instant::now();
        let arrived = earlier + Duration::from_millis(1);
        for (sent, revision, last, expected) in [
            (earlier, 8, 7, true),
            (earlier, 7, 7, true),
            (earlier, 6, 7, false),
            (earlier, 0, 0, false),
            (earlier, 7, 0, false),
            (arrived, 0, 0, true),
            (arrived, 6, 7, true),
        ] {
            assert_eq!(is_newer(sent, revision, Some((arrived, last))), expected, "{revision} after {last}");
        }
    }
}
