//! Operators' commands that manage a group's members and its primary.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::plan::{CAUGHT_UP_BYTES, is_current};
use super::transition::{edit, edit_or_create};
use super::{
    Cause, Durability, Election, LEASE_MS, Lsn, MEMBERS_MAX, Observation, Pause, Phase, Replication, Role,
    Transition,
};
use crate::cluster::version::{RELEASE_0_1, RELEASE_0_2, RELEASE_0_5};
use crate::group::{Group, Member};
use crate::ids::{Revision, Stamp};
use crate::machine::command::{Description, Effect, on_fleet};
use crate::machine::frozen_text::{ACCEPTING_DATA_LOSS, HAS_NO_STANDBY};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// The largest lag that a switchover's target may have. Some lag is fine, because the primary keeps serving clients
/// until the target catches up.
const SWITCHOVER_LAG_BYTES: u64 = 4 * CAUGHT_UP_BYTES;

/// An operator's command for one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manage {
    pub group: Name,
    pub action: Action,
    pub reason: String,
}

/// The action that a [`Manage`] command performs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Action {
    /// The target comes from [`switchover_target`].
    Switchover {
        target: Name,
    },
    Failover {
        target: Option<Name>,
        accept_data_loss: bool,
    },
    Pause {
        duration_ms: u64,
    },
    Resume,
    /// `None` resets the durability to the default.
    SetDurability(Option<Durability>),
    RemoveMember(Name),
    Reinit(Name),
    /// Dismisses the warning about a member's diverged WAL. `end` is the position at which that WAL ends.
    DismissWal {
        member: Name,
        end: Lsn,
    },
    /// Sets the durability. If the group is waiting for absent members after a restore of the registry, also resumes
    /// the group without them.
    ForceDurability(Option<Durability>),
    SetLease {
        length_ms: u64,
    },
}

impl Manage {
    /// Whether this command may lose committed writes.
    pub fn accepts_data_loss(&self) -> bool {
        self.reason.starts_with(ACCEPTING_DATA_LOSS)
            || matches!(
                self.action,
                Action::Failover { accept_data_loss: true, .. }
                    | Action::ForceDurability(_)
                    | Action::SetDurability(Some(Durability::Async))
            )
    }

    #[rustfmt::skip]
    pub(crate) fn describe(&self) -> Description<'_> {
        use crate::access::role::Action::ChangeGroup;
        let manage = move |since: u32, name: &'static str, detail: String| {
            Description::new(since, name, on_fleet(ChangeGroup), Effect::Group(&self.group))
                .implies_if(&["group.accept_data_loss"], self.accepts_data_loss())
                .detail(move || {
                    let parts = [detail.as_str(), self.reason.as_str()];
                    let parts: Vec<&str> = parts.into_iter().filter(|part| !part.is_empty()).collect();
                    parts.join("; ")
                })
        };
        match &self.action {
            Action::Switchover { target } =>
                manage(RELEASE_0_1, "group.switchover", format!("to {target}")).checked_as("group.switchover"),
            Action::Failover { target, accept_data_loss } => {
                let target = target.as_ref().map_or("the best standby", Name::as_str);
                let loss = if *accept_data_loss { ", accepting data loss" } else { "" };
                manage(RELEASE_0_1, "group.failover", format!("to {target}{loss}")).checked_as("group.failover")
            }
            Action::Pause { duration_ms } =>
                manage(RELEASE_0_1, "group.pause", format!("for {} s", duration_ms / 1_000)),
            Action::Resume =>
                manage(RELEASE_0_1, "group.resume", String::new()),
            Action::SetDurability(durability) | Action::ForceDurability(durability) => {
                let detail = match durability {
                    Some(durability) => format!("{durability:?}"),
                    None => "default".to_owned(),
                };
                manage(RELEASE_0_1, "group.set_durability", detail)
            }
            Action::RemoveMember(name) =>
                manage(RELEASE_0_1, "group.remove_member", name.to_string()).checked_as("group.remove_member"),
            Action::SetLease { length_ms } => {
                let since = if *length_ms > LEASE_MS { RELEASE_0_5 } else { RELEASE_0_2 };
                manage(since, "group.set_lease", format!("{length_ms} ms"))
            }
            Action::Reinit(name) =>
                manage(RELEASE_0_1, "group.reinit", name.to_string()).checked_as("group.reinit"),
            Action::DismissWal { member, end } =>
                manage(RELEASE_0_2, "group.dismiss_wal", format!("{member}, up to {end}")),
        }
    }
}

/// Carries out an operator's command.
pub fn manage(state: &mut State, at: Stamp, actor: &str, command: Manage) -> Result<Change, Refusal> {
    let change = |group: &mut Group, replication: &mut Replication, revision: Revision| {
        replication.manage(group, &command, actor, at, revision)
    };
    match command.action {
        // A group can choose its lease before it has a standby, so that the default never applies.
        Action::SetLease { .. } if state.cluster.version >= RELEASE_0_5 => {
            edit_or_create(state, &command.group, change)
        }
        _ => edit(state, &command.group, change),
    }
}

impl Replication {
    /// Like the free function [`manage`], but changes the given group directly, without a `State`.
    pub fn manage(
        &mut self,
        group: &mut Group,
        command: &Manage,
        actor: &str,
        at: Stamp,
        revision: Revision,
    ) -> Result<(), Refusal> {
        match &command.action {
            Action::Switchover { target } => {
                self.check_target(group, target)?;
                self.check_steady(group)?;
                if self.durability_for(target) == Durability::Strict && !self.has_local_standby(target) {
                    let why = format!(
                        "{target} would have no standby in its region, and group {} is strict; add one, or set its durability to available",
                        group.name
                    );
                    return Err(Refusal::field("to", why));
                }
                self.phase = Phase::Switchover { target: target.clone() };
            }
            Action::Failover { target, accept_data_loss } => {
                self.check_failover(group, target.as_ref(), *accept_data_loss)?;
                let election = Election {
                    cause: if *accept_data_loss { Cause::Forced } else { Cause::Manual },
                    target: target.clone(),
                    shutdown_lsn: None,
                    began: at,
                };
                self.apply(group, Transition::Elect(election), at, revision);
            }
            Action::Pause { duration_ms } => {
                self.pause = Some(Pause {
                    until: Stamp(at.0.saturating_add(*duration_ms)),
                    actor: actor.to_owned(),
                    reason: command.reason.clone(),
                });
            }
            Action::Resume => self.pause = None,
            Action::SetLease { length_ms } if *length_ms == self.lease.wanted_ms => {}
            Action::SetLease { length_ms } => {
                super::lease::check_supported(group, *length_ms)?;
                self.lease.choose(*length_ms);
                self.quorum_revision = revision;
            }
            Action::SetDurability(durability) => self.durability = *durability,
            Action::ForceDurability(durability) => {
                self.durability = *durability;
                let election = Election { cause: Cause::Forced, target: None, shutdown_lsn: None, began: at };
                // Force an election only if the group is still waiting after a restore. The group may have resumed
                // since the registry's leader checked this command.
                if self.is_restored() {
                    self.apply(group, Transition::Elect(election), at, revision);
                }
            }
            Action::RemoveMember(name) => self.remove_member(group, name, revision)?,
            Action::DismissWal { member, end } => {
                if *member != group.primary {
                    self.check_standby(group, "member", member)?;
                }
                self.dismissed_wal.insert(member.clone(), *end);
            }
            Action::Reinit(name) => {
                self.check_standby(group, "member", name)?;
                self.check_steady(group)?;
                self.reinit.insert(name.clone(), revision);
                self.readable.remove(name);
            }
        }
        Ok(())
    }

    fn remove_member(&mut self, group: &mut Group, name: &Name, revision: Revision) -> Result<(), Refusal> {
        if !self.is_forgotten(name) {
            self.check_standby(group, "member", name)?;
        }
        self.check_steady(group)?;
        self.stop_awaiting(name);
        group.members.retain(|member| member.name != *name);
        self.regions.remove(name);
        self.readable.remove(name);
        self.reinit.remove(name);
        self.dismissed_wal.remove(name);
        self.distrusted.remove(name);
        self.suspects.remove(name);
        let mut quorum = self.wanted_quorum();
        if quorum.standbys.remove(name) {
            if quorum.standbys.is_empty() && self.durability_for(&group.primary) == Durability::Strict {
                let why = format!(
                    "{name} is the last synchronous standby of the strict group {}; wait for another one, or set its durability to available",
                    group.name
                );
                return Err(Refusal::field("member", why));
            }
            quorum.synchronous &= !quorum.standbys.is_empty();
            self.want_quorum(quorum, revision);
        }
        Ok(())
    }

    pub(super) fn check_failover(
        &self,
        group: &Group,
        target: Option<&Name>,
        accept_data_loss: bool,
    ) -> Result<(), Refusal> {
        let is_local = |name: &Name| self.share_region(name, &group.primary);
        match target {
            Some(target) => self.check_target(group, target)?,
            None if !self.has_local_standby(&group.primary) => {
                let why = format!("group {} {HAS_NO_STANDBY} in {}; name a member", group.name, group.region);
                return Err(Refusal::field("to", why));
            }
            None => {}
        }
        let is_safe = self.is_synchronous() && target.is_none_or(is_local);
        if !is_safe && !accept_data_loss {
            let why = "only a synchronous standby is known to have every acknowledged commit; \
                       switch over if the primary is alive, or else accept the loss of data";
            return Err(Refusal::field("accept_data_loss", why));
        }
        Ok(())
    }

    fn check_target(&self, group: &Group, target: &Name) -> Result<(), Refusal> {
        self.check_standby(group, "to", target)?;
        if group.is_promotable(target) {
            return Ok(());
        }
        let why =
            format!("{target} is never promoted; give it a priority with `reeve group set-member` first");
        Err(Refusal::field("to", why))
    }

    fn check_standby(&self, group: &Group, field: &str, name: &Name) -> Result<(), Refusal> {
        let why = if !self.regions.contains_key(name) {
            format!("{name} is not a member of group {}", group.name)
        } else if *name == group.primary {
            format!("{name} is the primary of group {}", group.name)
        } else {
            return Ok(());
        };
        Err(Refusal::field(field, why))
    }

    fn check_steady(&self, group: &Group) -> Result<(), Refusal> {
        match self.phase {
            Phase::Steady => Ok(()),
            _ => Err(Refusal::Fenced(format!("group {} is changing its primary", group.name))),
        }
    }
}

/// Chooses the target of a switchover, which must be a streaming standby. If the operator named no target, chooses the
/// standby in the primary's region that has the highest priority and the least lag.
pub fn switchover_target(
    group: &Group,
    replication: &Replication,
    seen: &Observation,
    named: Option<&Name>,
) -> Result<Name, Refusal> {
    if let Some(named) = named {
        replication.check_target(group, named)?;
    }
    let report = seen.reports.get(&group.primary);
    let Some(report) = report.filter(|report| report.role == Role::Primary) else {
        let why = format!("the primary {} is not running; use a failover instead", group.primary);
        return Err(Refusal::field("group", why));
    };
    let is_eligible =
        |name: &Name| named.map_or(replication.share_region(name, &group.primary), |n| n == name);
    let is_healthy = |name: &Name| seen.reports.get(name).is_none_or(|report| !report.is_unhealthy);
    if let Some(named) = named.filter(|named| !is_healthy(named)) {
        return Err(Refusal::field("to", format!("{named} is unhealthy")));
    }
    replication.check_not_suspect(group, named)?;
    let standbys = report
        .standbys
        .iter()
        .filter(|(name, _)| is_eligible(name) && is_healthy(name) && replication.may_promote(group, name));
    let ready =
        standbys.filter(|(_, status)| status.streaming && status.replay_lag_bytes < SWITCHOVER_LAG_BYTES);
    let best = ready.min_by_key(|(name, status)| {
        (!is_current(status), Reverse(group.priority_of(name)), status.replay_lag_bytes, *name)
    });
    best.map(|(name, _)| name.clone()).ok_or_else(|| {
        let who = named.map_or("no promotable local standby is streaming".to_owned(), |name| {
            format!("{name} does not stream")
        });
        Refusal::field("to", format!("{who} with less than {} MiB of lag", SWITCHOVER_LAG_BYTES >> 20))
    })
}

/// Whether an agent in this region may join an existing group as a standby.
pub fn check_new_member(state: &State, group: &Group, region: &Name) -> Result<(), Refusal> {
    let name = &group.name;
    if group.members.len() >= MEMBERS_MAX {
        let why = format!("group {name} already has {MEMBERS_MAX} members; remove one first");
        return Err(Refusal::field("group", why));
    }
    if !group.primary_member().is_some_and(|primary| primary.facts.replication) {
        let why = format!(
            "agent {} of group {name} has not reported that it supports standbys; start or upgrade it first",
            group.primary
        );
        return Err(Refusal::field("group", why));
    }
    let tenants = state.placed.get(name).into_iter().flatten();
    let mut tenants = tenants.filter_map(|id| state.tenants.get(id));
    match tenants.find(|tenant| !tenant.regions.contains(region)) {
        Some(tenant) => {
            let why = format!("tenant {} of group {name} does not allow region {region}", tenant.slug);
            Err(Refusal::field("region", why))
        }
        None => Ok(()),
    }
}

/// Adds a standby to an existing group.
pub fn add_member(state: &mut State, name: &Name, member: Member, region: &Name) -> Result<(), Refusal> {
    check_new_member(state, state.group(name)?, region)?;
    edit_or_create(state, name, |group, replication, _| {
        replication.regions.insert(member.name.clone(), region.clone());
        group.members.push(member);
        Ok(())
    })
    .map(drop)
}
