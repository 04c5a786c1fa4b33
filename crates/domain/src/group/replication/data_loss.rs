//! Finds out whether a command may discard acknowledged commits.
//!
//! The state machine also checks a failover command itself. It cannot check the other commands, because their risk
//! depends on the members' reports, which are not in State. The registry's leader checks the commands here, before it
//! proposes them.

use super::commands::Action;
use super::suspect::MAY_BE_DAMAGED;
use super::{Durability, Observation, Phase, Quorum, Replication, Role};
use crate::consequence::{Consequence, Kind};
use crate::group::Group;
use crate::values::Name;

pub fn consequence(
    group: &Group,
    replication: &Replication,
    seen: &Observation,
    action: &Action,
) -> Option<Consequence> {
    let risk = match action {
        Action::Failover { target, accept_data_loss } => {
            risk_of_failover(group, replication, target.as_ref(), *accept_data_loss)?
        }
        _ => risk(group, replication, seen, action)?,
    };
    Some(Kind::DataLoss.because(format!("this may discard acknowledged commits: {risk}")))
}

/// The form of an action that goes ahead in spite of its consequence.
pub fn forced(replication: &Replication, action: Action) -> Action {
    match action {
        Action::SetDurability(durability) if replication.is_restored() => Action::ForceDurability(durability),
        Action::Failover { target, .. } => Action::Failover { target, accept_data_loss: true },
        other => other,
    }
}

fn risk_of_failover(
    group: &Group,
    replication: &Replication,
    target: Option<&Name>,
    is_forced: bool,
) -> Option<String> {
    // The state machine refuses such a failover, whatever is accepted.
    replication.check_failover(group, target, true).ok()?;
    if let Some(name) = replication.suspect_candidate(group, target) {
        return Some(format!("{name} {MAY_BE_DAMAGED}, and is not rebuilt yet"));
    }
    if replication.check_failover(group, target, false).is_err() {
        let why = "only a synchronous standby in the primary's region is known to have them all; switch over \
                   instead if the primary is alive";
        return Some(why.to_owned());
    }
    is_forced
        .then(|| "a forced failover does not wait for a standby that is known to have them all".to_owned())
}

fn risk(group: &Group, replication: &Replication, seen: &Observation, action: &Action) -> Option<String> {
    let primary = &group.primary;
    let is_running = |name: &Name| {
        let report = seen.reports.get(name);
        report.is_some_and(|report| report.role == Role::Primary && report.epoch == replication.epoch)
    };
    let has_leader = matches!(replication.phase, Phase::Promoting { .. })
        || replication.leader(group).is_some_and(is_running);
    let members = group.members.len() + replication.forgotten_members().count();
    let is_undecided = replication.is_restored() && !has_leader && members > 1;
    let is_async = replication.durability_for(primary) == Durability::Async;
    let lags = |quorum: &Quorum| !quorum.synchronous && !quorum.standbys.is_empty();
    let would_promote_lagging = !has_leader && replication.quorums.iter().any(lags);
    let lagging = || {
        format!(
            "the primary {primary} is down, and a standby that may lack its last commits would replace it"
        )
    };
    match action {
        Action::SetDurability(_) if is_undecided => Some(
            "the registry was restored, and the group would resume without the members that it waits for"
                .to_owned(),
        ),
        Action::SetDurability(Some(Durability::Async)) if would_promote_lagging && !is_async => {
            Some(lagging())
        }
        Action::Resume if would_promote_lagging && is_async && replication.pause.is_some() => Some(lagging()),
        // The `if` below skips the cases that the state machine refuses anyway: the primary is changing, or the
        // member is not a standby.
        Action::RemoveMember(name) | Action::Reinit(name)
            if replication.phase == Phase::Steady
                && name != primary
                && (group.has_member(name) || replication.is_forgotten(name)) =>
        {
            let is_ahead = seen.reports.get(name).is_some_and(|r| r.epoch > replication.epoch);
            let is_in_quorum = replication.quorums.iter().any(|q| q.standbys.contains(name));
            if is_undecided || is_ahead {
                Some(format!(
                    "the registry was restored, and {name} may have commits that no other member has"
                ))
            } else {
                (is_in_quorum && !has_leader).then(|| {
                    format!("the primary {primary} is down, and {name} may have the only other copy of some commits")
                })
            }
        }
        _ => None,
    }
}
