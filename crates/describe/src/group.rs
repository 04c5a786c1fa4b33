//! Describes a group's replication: whether it can fail over, its members, and the changes of its primary.

use std::cmp::Reverse;

use prost_types::Timestamp;
use reeve_domain::group::policy::NEVER;
use reeve_domain::group::replication::{LEASE_MS, Lsn};
use reeve_proto::v1::promotion::Cause;
use reeve_proto::v1::{self, MemberRole, ReplicationPhase};

use crate::{NextStep, State, Text, Tone};

/// How long a failed change of primary is pointed out. After that, only the history shows it.
const FAILURE_SHOWN_SECONDS: i64 = 3_600;

/// Why the group has no primary or no automatic failover. `None` if it has both.
pub fn problem(status: &v1::ReplicationStatus) -> Option<Text> {
    let has_quorum = status.quorum.as_ref().is_some_and(|quorum| !quorum.standbys.is_empty());
    Some(match status.phase() {
        _ if !status.blocker.is_empty() => Text::new("{}").with(&status.blocker),
        ReplicationPhase::Electing | ReplicationPhase::Promoting => {
            Text::new("a new primary is being chosen")
        }
        _ if status.can_fail_over => return None,
        ReplicationPhase::Switchover => Text::new("a switchover is under way"),
        _ if status.paused_until.is_some() => Text::new("automatic failover is paused"),
        _ if has_quorum => Text::new("the standbys are not known to have every acknowledged commit"),
        _ => Text::new("no standby in the primary's region has caught up"),
    })
}

/// Whether the group has standbys, and its policy excludes each of them from promotion.
pub fn promotes_no_standby(group: &v1::Group) -> bool {
    let mut standbys = group.members.iter().filter(|member| member.name != group.primary);
    group.members.len() > 1 && standbys.all(|member| member.priority == Some(u32::from(NEVER)))
}

/// Whether the group would fail over, and why not. The second argument is the result of [`promotes_no_standby`].
pub fn failover(status: &v1::ReplicationStatus, promotes_no_standby: bool) -> Text {
    match problem(status) {
        _ if status.reverted => Text::new("not now: the primary went back in time"),
        None if status.lease_in_force_ms != LEASE_MS => {
            Text::new("automatic, with a lease of {} s").with(status.lease_in_force_ms as f64 / 1e3)
        }
        None => Text::new("automatic"),
        Some(_) if promotes_no_standby && !lacks_primary(status) => {
            Text::new("off: no standby may be promoted")
        }
        Some(why) => Text::new("not now: {}").with_text(why),
    }
}

/// Whether the group has no working primary.
pub fn lacks_primary(status: &v1::ReplicationStatus) -> bool {
    matches!(status.phase(), ReplicationPhase::Electing | ReplicationPhase::Promoting)
        || status.members.iter().all(|member| member.role() != MemberRole::Primary)
}

/// How a member replicates. `None` if its role says all that there is to say.
pub fn member_state(member: &v1::MemberReplication) -> Option<State> {
    let (tone, words) = match member.role() {
        MemberRole::Unspecified => (Tone::Bad, Text::new("no report")),
        _ if member.slot_lost => (Tone::Bad, Text::new("slot lost")),
        MemberRole::Primary if member.unhealthy => (Tone::Bad, Text::new("unhealthy")),
        MemberRole::Standby if member.unhealthy => (Tone::Bad, Text::new("fenced")),
        MemberRole::Standby if member.streaming => (Tone::Good, Text::new("streaming")),
        MemberRole::Standby => (Tone::Warning, Text::new("not streaming")),
        _ => return None,
    };
    Some(State { tone, words })
}

/// Whether a member's lag may be shown. The primary keeps its last figures for a standby that has stopped responding.
pub fn has_current_lag(member: &v1::MemberReplication) -> bool {
    member.role() != MemberRole::Unspecified
}

/// The warning about a switchover to a standby in another region.
pub fn primary_leaves_region(group: &str, region: &str) -> Text {
    Text::new("the primary of {} would move to region {}").with(group).with(region)
}

/// What a person should know or do about the group. `now` is in seconds since the Unix epoch.
pub fn next_steps(group: &str, status: &v1::ReplicationStatus, now: i64) -> Vec<NextStep> {
    let run = |advice: Text, command: String| NextStep { advice, command: Some(command) };
    let mut steps =
        Vec::from_iter(recent_failure(status, now).map(|advice| NextStep { advice, command: None }));
    for member in &status.members {
        let name = &member.name;
        if member.slot_lost {
            let advice =
                Text::new("The primary has removed WAL that {} needs. To clone the standby again, run:");
            steps.push(run(advice.with(name), format!("reeve group reinit {group} {name}")));
        }
        if let Some(wal) = &member.diverged {
            steps.push(NextStep { advice: diverged(name, wal), command: None });
            steps.push(run(
                Text::new("To dismiss this, run:"),
                format!("reeve group dismiss-wal {group} {name}"),
            ));
        }
    }
    if status.reverted {
        return steps;
    }
    if status.paused_until.is_some() {
        let advice = Text::new("To turn automatic failover on again, run:");
        steps.push(run(advice, format!("reeve group resume {group}")));
    } else if is_stuck(status) {
        let advice =
            Text::new("If the missing members cannot be brought back, see what a failover would lose:");
        steps.push(run(advice, format!("reeve group failover {group} --accept-data-loss")));
    }
    steps
}

fn diverged(member: &str, wal: &v1::DivergedWal) -> Text {
    let commits = match wal.commits {
        Some(1) => Text::new("It holds 1 commit"),
        Some(commits) => Text::new("It holds {} commits").with(commits),
        None => Text::new("It was not checked for commits"),
    };
    Text::new(
        "{} had {} of WAL (timeline {}, from {}) that the new primary never received. {}, and is kept in {}",
    )
    .with(member)
    .with_size(wal.bytes)
    .with(wal.timeline)
    .with(Lsn(wal.from_lsn))
    .with_text(commits)
    .with(&wal.path)
}

/// Whether the group seems unable to get a new primary by itself: it has no working primary, a member is not running
/// as a standby, and no member has received WAL for the length of a lease.
fn is_stuck(status: &v1::ReplicationStatus) -> bool {
    let is_quiet = |member: &v1::MemberReplication| {
        let quiet = member.last_wal.as_ref().and_then(reeve_convert::time::length);
        quiet.is_none_or(|quiet| quiet.as_millis() >= u128::from(status.lease_in_force_ms.max(LEASE_MS)))
    };
    lacks_primary(status)
        && status.members.iter().any(|member| member.role() != MemberRole::Standby)
        && status.members.iter().all(is_quiet)
}

fn recent_failure(status: &v1::ReplicationStatus, now: i64) -> Option<Text> {
    let last = history(status).into_iter().next()?;
    let is_recent = now - last.time?.seconds < FAILURE_SHOWN_SECONDS;
    let why = last.failure.filter(|_| is_recent && status.phase() == ReplicationPhase::Steady)?;
    Some(Text::new("The last change of primary did not go as requested: {}.").with_text(why))
}

/// One attempt to change a group's primary.
#[derive(Clone, Debug, PartialEq)]
pub struct Attempt<'a> {
    pub time: Option<Timestamp>,
    pub epoch: u64,
    pub cause: Text,
    pub from: &'a str,
    /// The member that was promoted. `None` if `from` stayed the primary.
    pub to: Option<&'a str>,
    pub actor: &'a str,
    /// The requester's reason.
    pub reason: &'a str,
    /// Why the attempt did not do what it was meant to.
    pub failure: Option<Text>,
    /// `None` if the attempt was given up before an election.
    pub promotion: Option<&'a v1::Promotion>,
}

/// The promotions and the cancelled switchovers, newest first.
pub fn history(status: &v1::ReplicationStatus) -> Vec<Attempt<'_>> {
    let mut all: Vec<Attempt<'_>> = status
        .cancelled_switchovers
        .iter()
        .map(cancelled)
        .chain(status.history.iter().map(promoted))
        .collect();
    // A switchover is cancelled in the epoch that the promotion before it began, and the sort is stable.
    all.sort_by_key(|attempt| Reverse(attempt.epoch));
    all
}

fn cancelled(one: &v1::CancelledSwitchover) -> Attempt<'_> {
    Attempt {
        time: one.cancel_time,
        epoch: one.epoch,
        cause: Text::new("switchover"),
        from: &one.primary,
        to: None,
        actor: &one.actor,
        reason: &one.reason,
        failure: Some(why_cancelled(&one.target, &one.primary)),
        promotion: None,
    }
}

/// Why a switchover to `target` was cancelled.
pub fn why_cancelled(target: &str, primary: &str) -> Text {
    Text::new("{} stopped streaming, so {} stays the primary").with(target).with(primary)
}

/// Why a switchover or a failover ended with the old primary.
pub fn why_unchanged() -> Text {
    Text::new("no standby could take over safely")
}

fn promoted(one: &v1::Promotion) -> Attempt<'_> {
    let (is_same, has_target) = (one.from == one.to, !one.target.is_empty());
    let cause = match one.cause() {
        // A primary that is shut down on purpose and comes back is recorded as a switchover to itself.
        Cause::Switchover if is_same && !has_target => Text::new("restart"),
        Cause::Switchover => Text::new("switchover"),
        Cause::PrimaryStopped => Text::new("primary stopped"),
        Cause::PrimaryLost => Text::new("primary lost"),
        Cause::Manual => Text::new("manual"),
        Cause::Forced => Text::new("forced"),
        Cause::Unspecified => Text::new("unknown"),
    };
    let failure = if one.timeline.is_none() {
        Some(Text::new("the promotion of {} was abandoned").with(&one.to))
    } else if is_same && (has_target || one.cause() == Cause::Manual) {
        Some(why_unchanged())
    } else if has_target && one.target != one.to {
        Some(Text::new("{} took over instead of {}").with(&one.to).with(&one.target))
    } else {
        None
    };
    Attempt {
        time: one.began,
        epoch: one.epoch,
        cause,
        from: &one.from,
        to: (!is_same).then_some(one.to.as_str()),
        actor: &one.actor,
        reason: &one.reason,
        failure,
        promotion: Some(one),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn promotion(epoch: u64, cause: Cause, to: &str, target: &str) -> v1::Promotion {
        v1::Promotion {
            epoch,
            cause: cause.into(),
            from: "a".to_owned(),
            to: to.to_owned(),
            target: target.to_owned(),
            timeline: Some(2),
            ..Default::default()
        }
    }

    fn steady() -> v1::ReplicationStatus {
        let primary = v1::MemberReplication { role: MemberRole::Primary.into(), ..Default::default() };
        v1::ReplicationStatus {
            phase: ReplicationPhase::Steady.into(),
            members: vec![primary],
            lease_in_force_ms: LEASE_MS,
            ..Default::default()
        }
    }

    #[test]
    fn a_promotion_says_whether_it_did_what_was_asked() {
        for (cause, to, target, expected) in [
            (Cause::Switchover, "b", "b", ("switchover", Some("b"), None)),
            (Cause::Switchover, "a", "", ("restart", None, None)),
            (Cause::PrimaryStopped, "a", "", ("primary stopped", None, None)),
            (Cause::Switchover, "a", "b", ("switchover", None, Some("no standby could take over safely"))),
            (Cause::Manual, "a", "", ("manual", None, Some("no standby could take over safely"))),
            (Cause::Switchover, "c", "b", ("switchover", Some("c"), Some("c took over instead of b"))),
        ] {
            let one = promotion(2, cause, to, target);
            let attempt = promoted(&one);
            let (cause, failure) = (attempt.cause.to_string(), attempt.failure.map(|why| why.to_string()));
            assert_eq!((cause.as_str(), attempt.to, failure.as_deref()), expected);
        }
    }

    #[test]
    fn a_cancelled_switchover_is_pointed_out_for_an_hour_or_until_the_next_promotion() {
        let mut status = steady();
        status.history.push(promotion(2, Cause::Switchover, "b", "b"));
        status.cancelled_switchovers.push(v1::CancelledSwitchover {
            epoch: 2,
            primary: "b".to_owned(),
            target: "a".to_owned(),
            cancel_time: Some(Timestamp::default()),
            ..Default::default()
        });
        let advice = next_steps("g", &status, 60)[0].advice.to_string();
        assert!(advice.ends_with("a stopped streaming, so b stays the primary."), "{advice}");
        assert!(next_steps("g", &status, FAILURE_SHOWN_SECONDS).is_empty());
        status.history.insert(0, promotion(3, Cause::Switchover, "c", "c"));
        assert!(next_steps("g", &status, 60).is_empty());
        let promoted = Vec::from_iter(history(&status).into_iter().map(|attempt| attempt.to));
        assert_eq!(promoted, [Some("c"), None, Some("b")]);
    }

    #[test]
    fn a_group_that_cannot_fail_over_says_why() {
        let paused = v1::ReplicationStatus { paused_until: Some(Timestamp::default()), ..steady() };
        for (status, promotes_no_standby, expected) in [
            (v1::ReplicationStatus { can_fail_over: true, ..steady() }, false, "automatic"),
            (steady(), false, "not now: no standby in the primary's region has caught up"),
            (steady(), true, "off: no standby may be promoted"),
            (paused, false, "not now: automatic failover is paused"),
        ] {
            assert_eq!(failover(&status, promotes_no_standby).to_string(), expected);
        }
    }
}
