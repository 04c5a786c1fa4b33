//! Updates the rest of State (operations, principals and join tokens) when a group's primary or members change.

use crate::access::principal;
use crate::access::role::Role;
use crate::cluster::version;
use crate::group::external::handover;
use crate::group::replication::commands::{self, Action, Manage};
use crate::group::replication::{
    self, AUTOMATIC, Advance, CancelledSwitchover, Cause, Decision, HISTORY_MAX, Observation, Phase,
    Replication, Report, Requester, Transition,
};
use crate::group::{Group, config, taken_over};
use crate::ids::Stamp;
use crate::machine::operation;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::resolve::Trust;
use crate::values::Name;

/// The maximum length of a member's name. The member's replication slot is named with a prefix plus this name, and a
/// slot name has at most 63 bytes.
const MEMBER_NAME_BYTES_MAX: usize = 56;
const SHUT_DOWN: &str = "the primary was shut down";

/// Whether this agent may join an existing group as a standby.
pub fn check_standby(state: &State, group: &Group, agent: &Name, region: &Name) -> Result<(), Refusal> {
    let names = [("name", agent), ("group", &group.primary)];
    if let Some((field, long)) = names.iter().find(|(_, name)| name.as_str().len() > MEMBER_NAME_BYTES_MAX) {
        let why = format!(
            "in a group with standbys an agent's name has at most {MEMBER_NAME_BYTES_MAX} characters, and {long} has more"
        );
        return Err(Refusal::field(field, why));
    }
    commands::check_new_member(state, group, region)
}

/// Commits a transition. Once the group is steady again, its operations continue on its primary.
pub fn advance(state: &mut State, at: Stamp, command: Advance) -> Result<Change, Refusal> {
    let name = command.group.clone();
    if let Transition::HandOver { to, cause } = &command.transition {
        command.check_unchanged(state)?;
        return handover::advance(state, at, &name, to, *cause);
    }
    let before = (state.is_steady(&name), state.group(&name)?.epoch);
    let with_loss = command
        .unlogged_loss
        .as_ref()
        .map(|loss| Requester { actor: AUTOMATIC.to_owned(), reason: format!("{SHUT_DOWN}; {loss}") });
    let requester = with_loss.or_else(|| restart_requester(state, &command));
    let is_promotion = matches!(command.transition, Transition::Open { .. });
    let has_new_primary = is_promotion || matches!(command.transition, Transition::Adopt { .. });
    let is_planned = is_promotion && follows_clean_shutdown(state, &name);
    let is_cancellation = command.transition == Transition::CancelSwitchover;
    let cancelled = switchover_under_way(state, &name, at).filter(|_| is_cancellation);
    let target = promotion_target(state, &name).filter(|_| is_promotion);
    let change = replication::advance(state, at, command)?;
    record_request(state, &name, cancelled, target);
    if let Some(requester) = requester {
        set_requester(state, &name, requester);
    }
    if is_planned {
        record_as_switchover(state, &name);
    }
    if has_new_primary {
        crate::group::reverted::end(state, &name);
    }
    if is_promotion {
        crate::group::primary_opening::await_group(state, &name);
    }
    if state.is_steady(&name) && before != (true, state.group(&name)?.epoch) {
        operation::follow_primary(state, at, &name);
    }
    Ok(change)
}

/// The switchover that is under way, in the form in which its cancellation is recorded.
fn switchover_under_way(state: &State, group: &Name, at: Stamp) -> Option<CancelledSwitchover> {
    let replication = state.replication.get(group)?;
    let Phase::Switchover { target } = &replication.phase else {
        return None;
    };
    Some(CancelledSwitchover {
        epoch: replication.epoch,
        primary: state.groups.get(group)?.primary.clone(),
        target: target.clone(),
        at,
        requester: replication.requester.clone(),
    })
}

/// The member that was asked for, if a promotion is under way.
fn promotion_target(state: &State, group: &Name) -> Option<Name> {
    match &state.replication.get(group)?.phase {
        Phase::Promoting { election, .. } => election.target.clone(),
        _ => None,
    }
}

/// Records a cancelled switchover, or the `target` of the promotion that has just ended. The history then shows a
/// request that did not succeed.
fn record_request(
    state: &mut State,
    group: &Name,
    cancelled: Option<CancelledSwitchover>,
    target: Option<Name>,
) {
    if state.cluster.version < version::RELEASE_0_5 || (cancelled.is_none() && target.is_none()) {
        return;
    }
    let Some(replication) = state.replication.get_mut(group) else {
        return;
    };
    let all = &mut replication.cancelled_switchovers;
    all.extend(cancelled);
    all.drain(..all.len().saturating_sub(HISTORY_MAX));
    if let Some(promotion) = replication.history.last_mut().filter(|_| target.is_some()) {
        promotion.target = target;
    }
}

/// Whether the current promotion replaces a primary that was shut down on purpose, either for a restart or by its
/// agent. Such a promotion is recorded as a switchover, but only after it has finished. Until then the cause stays
/// `PrimaryStopped`, because an election with the cause `Switchover` would ignore a pause of automatic failover.
fn follows_clean_shutdown(state: &State, group: &Name) -> bool {
    let phase = state.replication.get(group).map(|replication| &replication.phase);
    state.cluster.version >= version::RELEASE_0_3
        && matches!(phase, Some(Phase::Promoting { election, .. })
            if election.cause == Cause::PrimaryStopped && election.shutdown_lsn.is_some())
}

/// Changes the last promotion's cause to a switchover. Webhooks, metrics and the history all read that cause.
fn record_as_switchover(state: &mut State, group: &Name) {
    let replication = state.replication.get_mut(group);
    if let Some(promotion) = replication.and_then(|replication| replication.history.last_mut()) {
        promotion.cause = Cause::Switchover;
        promotion
            .requester
            .get_or_insert_with(|| Requester { actor: AUTOMATIC.to_owned(), reason: SHUT_DOWN.to_owned() });
    }
}

/// If the primary has shut down for a restart, returns the requester of that restart.
fn restart_requester(state: &State, command: &Advance) -> Option<Requester> {
    let group = state.groups.get(&command.group)?;
    let has_shut_down =
        matches!(&command.transition, Transition::Elect(election) if election.shutdown_lsn.is_some());
    let is_restart = has_shut_down
        && state.is_steady(&group.name)
        && config::is_restart_requested(state, group, group.primary_member()?);
    state.group_configs.get(&group.name)?.restart_requester.clone().filter(|_| is_restart)
}

/// Records the requester of a change of primary, if such a change is in progress.
fn set_requester(state: &mut State, group: &Name, requester: Requester) {
    if state.cluster.version >= version::RELEASE_0_2
        && !state.is_steady(group)
        && let Some(replication) = state.replication.get_mut(group)
    {
        replication.requester = Some(requester);
    }
}

/// Carries out an operator's command. A removed member loses its rights, and its join tokens are cancelled.
pub fn manage(state: &mut State, at: Stamp, actor: &str, command: Manage) -> Result<Change, Refusal> {
    let action = command.action.clone();
    let (name, reason) = (command.group.clone(), command.reason.clone());
    let trust = Trust::of(state, &name);
    let change = match state.is_external(&name) {
        true => handover::manage(state, at, actor, command)?,
        false => commands::manage(state, at, actor, command)?,
    };
    if matches!(action, Action::Switchover { .. } | Action::Failover { .. } | Action::ForceDurability(_)) {
        let actor = actor.to_owned();
        set_requester(state, &name, Requester { actor, reason });
    }
    if let Action::RemoveMember(member) = action {
        taken_over::follow_trust(state, &name, &trust);
        let principal = principal::agent_principal(state, &member);
        // A restored registry has no principal for a member that joined after its backup.
        if state.principals.contains_key(&principal) {
            principal::revoke(state, &principal)?;
        }
        let tokens = state.tokens.clone().into_iter();
        state.tokens =
            tokens.filter(|(_, token)| token.role != Role::Agent || token.name != member).collect();
    }
    Ok(change)
}

/// Whether the planner would fail over if the primary were lost now. `is_up` selects the standbys that are running.
pub fn can_fail_over(
    group: &Group,
    replication: &Replication,
    is_up: impl Fn(&Name) -> bool,
    now: Stamp,
) -> bool {
    let quiet_standby = Report {
        epoch: replication.epoch,
        role: replication::Role::Standby,
        quiet_ms: u64::MAX,
        ..Report::default()
    };
    let standbys = group.standbys().filter(|member| is_up(&member.name));
    let primary_lost = Observation {
        reports: standbys.map(|m| (m.name.clone(), quiet_standby.clone())).collect(),
        leader_age_ms: u64::MAX,
        lease_age_ms: u64::MAX,
    };
    let decision = replication::plan(group, replication, &primary_lost, now);
    replication.has_primary()
        && !replication.is_restored()
        && matches!(decision, Decision::Commit(Transition::Elect(_)))
}

/// Whether the group is expected to fail over automatically. This is true if the group has a promotable standby in its
/// region and failover is not paused.
pub fn is_expected(group: &Group, replication: &Replication, now: Stamp) -> bool {
    let mut standbys = group.standbys();
    standbys.any(|m| replication.share_region(&m.name, &group.primary) && group.is_promotable(&m.name))
        && !replication.is_paused(now)
}
