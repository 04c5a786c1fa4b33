//! Builds the replication status that operators see, from State and from the reports that the leader has received.

use std::collections::BTreeMap;

use reeve_domain::group::external::handover;
use reeve_domain::group::replication::{
    AUTOMATIC, CancelledSwitchover, Cause, Decision, Durability, Observation, Phase, Promotion, Replication,
    Role, failover, plan, unlogged,
};
use reeve_domain::group::{Group, Member};
use reeve_domain::values::Name;
use reeve_domain::{Stamp, State};

use super::{ReportDetails, phase, quorum, role};
use crate::time;
use reeve_proto::v1;

/// The reports of one group's members, as the registry's leader keeps them in memory.
#[derive(Clone, Debug, Default)]
pub struct LeaderView {
    pub seen: Observation,
    /// The details of each report in `seen`.
    pub details: BTreeMap<Name, ReportDetails>,
    /// The end of the primary's WAL, from the last report that this member sent while running as primary. That report
    /// may be old.
    pub primary_lsn: Option<u64>,
    /// The role in each report in `seen`.
    pub roles: handover::Roles,
}

pub(crate) fn durability(durability: Durability) -> v1::Durability {
    match durability {
        Durability::Strict => v1::Durability::Strict,
        Durability::Available => v1::Durability::Available,
        Durability::Async => v1::Durability::Async,
    }
}

/// A group's replication status.
pub fn status(
    group: &Group,
    replication: &Replication,
    view: &LeaderView,
    now: Stamp,
) -> v1::ReplicationStatus {
    let next_primary = match &replication.phase {
        Phase::Steady => None,
        Phase::Switchover { target } => Some(target),
        Phase::Electing(election) => election.target.as_ref(),
        Phase::Promoting { candidate, .. } => Some(candidate),
    };
    let blocker = match plan(group, replication, &view.seen, now) {
        Decision::Wait(blocker) if group.members.len() > 1 => blocker.to_string(),
        _ => String::new(),
    };
    let is_up = |name: &Name| {
        view.seen.reports.get(name).is_some_and(|r| r.role == Role::Standby && r.left_history_at.is_none())
    };
    let pause = replication.pause.as_ref().filter(|_| replication.is_paused(now));
    let members = group.members.iter();
    v1::ReplicationStatus {
        phase: phase(&replication.phase) as i32,
        durability: durability(replication.durability_for(&group.primary)) as i32,
        quorum: Some(quorum(replication)),
        can_fail_over: failover::can_fail_over(group, replication, is_up, now),
        blocker,
        paused_until: pause.map(|pause| time::timestamp(pause.until)),
        pause_reason: pause.map(|pause| pause.reason.clone()).unwrap_or_default(),
        members: members.map(|m| member(group, replication, view, &m.name)).collect(),
        history: replication.history.iter().rev().map(promotion).collect(),
        next_primary: next_primary.map(Name::to_string).unwrap_or_default(),
        epoch: replication.epoch.0,
        quorum_confirmed: replication.has_primary() && replication.quorums.len() == 1,
        lease_ms: replication.lease.wanted_ms,
        lease_in_force_ms: replication.lease.in_force_ms,
        external: false,
        reverted: false,
        has_unlogged: unlogged::exists(group, &view.seen),
        cancelled_switchovers: replication.cancelled_switchovers.iter().rev().map(cancelled).collect(),
    }
}

/// The status of an external group's agents.
pub fn external_status(state: &State, group: &Group, view: &LeaderView) -> v1::ReplicationStatus {
    let role_of = |name: &Name| view.roles.get(name).map(|reported| reported.role);
    let error_of = |name: &Name| view.details.get(name).map_or("", |details| details.error.as_str());
    let agent = |member: &Member| {
        let is_spare = member.name != group.primary;
        let obstacle = handover::obstacle(state, group, member, &view.roles).filter(|_| is_spare);
        v1::MemberReplication {
            name: member.name.to_string(),
            region: group.region.to_string(),
            role: role_of(&member.name).map_or(v1::MemberRole::Unspecified, role) as i32,
            unhealthy: obstacle.is_some() || role_of(&member.name) == Some(Role::Stopped),
            error: obstacle.unwrap_or_else(|| error_of(&member.name).to_owned()),
            ..Default::default()
        }
    };
    let acting = &group.primary;
    let (phase, blocker) = match role_of(acting) {
        Some(Role::Primary) => (v1::ReplicationPhase::Steady, String::new()),
        Some(Role::Standby) => (v1::ReplicationPhase::Switchover, format!("{acting} has not taken over yet")),
        Some(_) => (v1::ReplicationPhase::Steady, format!("the acting agent {acting} cannot use the server")),
        None => (v1::ReplicationPhase::Steady, format!("the acting agent {acting} does not report")),
    };
    let external = state.external_groups.get(&group.name);
    let history = external.into_iter().flat_map(|external| &external.history);
    v1::ReplicationStatus {
        external: true,
        phase: phase as i32,
        blocker,
        next_primary: match phase {
            v1::ReplicationPhase::Switchover => acting.to_string(),
            _ => String::new(),
        },
        can_fail_over: !handover::able_spares(state, group, &view.roles).is_empty(),
        members: group.members.iter().map(agent).collect(),
        history: history.rev().map(promotion).collect(),
        epoch: group.epoch.0,
        ..Default::default()
    }
}

fn member(group: &Group, replication: &Replication, view: &LeaderView, name: &Name) -> v1::MemberReplication {
    let (report, details) = (view.seen.reports.get(name), view.details.get(name));
    let standby = report.filter(|report| report.role == Role::Standby);
    let leader = replication.leader(group);
    let upstream = leader.and_then(|leader| view.seen.reports.get(leader)?.standbys.get(name));
    let lag_bytes = match upstream {
        Some(status) if status.streaming => Some(status.flush_lag_bytes),
        _ => {
            let received = standby.and(details).map(|details| details.lsn).filter(|lsn| *lsn > 0);
            view.primary_lsn.zip(received).map(|(end, own)| end.saturating_sub(own))
        }
    };
    let lost_slots = leader.and_then(|leader| view.details.get(leader));
    let replay_lag_bytes = match upstream {
        Some(status) if status.streaming => Some(status.replay_lag_bytes),
        _ => {
            let replayed = standby.and(details).map(|details| details.replay_lsn);
            let both = view.primary_lsn.zip(replayed.filter(|lsn| *lsn > 0));
            both.map(|(end, own)| end.saturating_sub(own))
        }
    };
    // PostgreSQL's `replay_lag` needs two corrections. First, it stops growing when the standby stops responding, so
    // use the duration of the stall as a lower bound. Second, it keeps its last value after the standby has caught
    // up, so use 0 if no bytes are left to replay.
    let replay_lag_ms = upstream.zip(replay_lag_bytes).map(|(status, bytes)| {
        let measured = leader.and_then(|leader| view.details.get(leader)?.replay_lags_ms.get(name));
        match bytes {
            0 => 0,
            _ => status.stalled_ms.max(measured.copied().unwrap_or(0)),
        }
    });
    v1::MemberReplication {
        unhealthy: report.is_some_and(|report| report.is_unhealthy),
        replay_lag_bytes,
        replay_lag: replay_lag_ms.map(|ms| time::millis(ms.min(1 << 40))),
        name: name.to_string(),
        region: replication.regions.get(name).map(Name::to_string).unwrap_or_default(),
        role: report.map_or(v1::MemberRole::Unspecified, |report| role(report.role)) as i32,
        timeline: report.map_or(0, |report| report.timeline),
        streaming: upstream.is_some_and(|status| status.streaming),
        // A newly added standby counts as part of the quorum only after the primary has confirmed the new quorum.
        in_quorum: replication.quorums.iter().all(|quorum| quorum.standbys.contains(name)),
        readable: replication.readable.contains(name),
        lag_bytes,
        // Cap the value: a protobuf Duration holds at most 10,000 years, and an agent could report more.
        last_wal: standby.map(|r| time::millis(r.quiet_ms.min(1 << 40))),
        reinit_pending: replication
            .reinit
            .get(name)
            .is_some_and(|wanted| report.is_none_or(|report| report.reinit_revision < *wanted)),
        slot_lost: lost_slots.is_some_and(|details| details.lost_slots.contains(name)),
        error: details.map(|details| details.error.clone()).unwrap_or_default(),
        diverged: details
            .filter(|details| details.undismissed_wal(replication, name).is_some())
            .and_then(|details| details.diverged.clone()),
    }
}

fn promotion(from: &Promotion) -> v1::Promotion {
    let cause = match from.cause {
        Cause::PrimaryStopped => v1::promotion::Cause::PrimaryStopped,
        Cause::PrimaryLost => v1::promotion::Cause::PrimaryLost,
        Cause::Switchover => v1::promotion::Cause::Switchover,
        Cause::Manual => v1::promotion::Cause::Manual,
        Cause::Forced => v1::promotion::Cause::Forced,
    };
    let (actor, reason) = match (&from.requester, from.cause) {
        (Some(requester), _) => (requester.actor.as_str(), requester.reason.as_str()),
        (None, Cause::PrimaryStopped) => (AUTOMATIC, "the primary's PostgreSQL was not running"),
        (None, Cause::PrimaryLost) => (AUTOMATIC, "the primary's leases expired"),
        (None, _) => ("", ""),
    };
    v1::Promotion {
        actor: actor.to_owned(),
        reason: reason.to_owned(),
        epoch: from.epoch.0,
        cause: cause as i32,
        from: from.from.to_string(),
        to: from.to.to_string(),
        lsn: from.position.0,
        timeline: from.timeline,
        began: Some(time::timestamp(from.began)),
        ended: Some(time::timestamp(from.ended)),
        target: from.target.as_ref().map(Name::to_string).unwrap_or_default(),
    }
}

fn cancelled(from: &CancelledSwitchover) -> v1::CancelledSwitchover {
    let requester = from.requester.as_ref();
    v1::CancelledSwitchover {
        epoch: from.epoch.0,
        primary: from.primary.to_string(),
        target: from.target.to_string(),
        cancel_time: Some(time::timestamp(from.at)),
        actor: requester.map(|one| one.actor.clone()).unwrap_or_default(),
        reason: requester.map(|one| one.reason.clone()).unwrap_or_default(),
    }
}
