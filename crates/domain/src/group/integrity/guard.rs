//! Protects the healthy copies of a damaged database. If a database is damaged on one member, these checks keep
//! commands and automatic actions from destroying the healthy copies on other members.

use super::damage;
use crate::consequence::{Consequence, Kind};
use crate::group::Group;
use crate::group::replication::commands::Action;
use crate::group::replication::{Observation, Role};
use crate::ids::TenantId;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::tenant::Tenant;
use crate::values::Name;

/// Whether a tenant's database is damaged on the primary. The tenant's backups are taken from the primary.
pub fn is_damaged(state: &State, tenant: &TenantId) -> bool {
    let group = state.tenants.get(tenant).map(|tenant| &tenant.placement.group);
    let group = group.and_then(|name| state.groups.get(name));
    group.is_some_and(|group| damage(state, &group.primary, tenant.as_str()).is_some())
}

/// Whether anything is damaged on a group's primary. The group's base backups are taken from the primary.
pub fn is_primary_damaged(state: &State, group: &Group) -> bool {
    state.damage.contains_key(&group.primary)
}

/// The databases that are damaged on `member` but not on `other`.
fn only_on<'a>(state: &'a State, member: &Name, other: &'a Name) -> impl Iterator<Item = &'a str> {
    let damaged = state.damage.get(member).into_iter().flatten();
    damaged
        .map(|(database, _)| database.as_str())
        .filter(move |database| damage(state, other, database).is_none())
}

/// A database that is damaged on a standby but not on the primary. Such a standby counts as unhealthy. Clients do not
/// read from it, and it cannot be the target of a switchover. A failover promotes it only if no healthy standby can be
/// promoted.
pub fn standby_fault<'a>(state: &'a State, group: &'a Group, standby: &Name) -> Option<&'a str> {
    only_on(state, standby, &group.primary).next()
}

/// Whether cloning this member again from the primary would replace a healthy database with a damaged one. During a
/// promotion, the standby that is being promoted counts as the primary.
pub fn must_keep_data(state: &State, group: &Group, member: &Name) -> bool {
    let replication = state.replication_of(group);
    let leader = replication.leader(group);
    leader.is_some_and(|leader| only_on(state, leader, member).next().is_some())
}

/// The consequence of a command that would replace a healthy copy with a damaged one.
pub fn consequence(state: &State, group: &Group, seen: &Observation, action: &Action) -> Option<Consequence> {
    let risk = risk(state, group, seen, action)?;
    Some(Kind::DataLoss.because(format!("{risk}; the runbook DataDamaged has a safe way")))
}

fn risk(state: &State, group: &Group, seen: &Observation, action: &Action) -> Option<String> {
    let primary = &group.primary;
    let has_role = |name: &Name, role| seen.reports.get(name).is_some_and(|report| report.role == role);
    let standbys = || group.standbys().map(|member| &member.name);
    match action {
        Action::Reinit(name) if group.has_member(name) => {
            let database = only_on(state, primary, name).next()?;
            Some(format!(
                "{database} is damaged on the primary {primary}, and a clone would replace the healthy copy on {name}"
            ))
        }
        Action::RemoveMember(name) if group.has_member(name) => {
            let is_elsewhere = |database: &&str| {
                standbys().any(|other| {
                    other != name
                        && has_role(other, Role::Standby)
                        && damage(state, other, database).is_none()
                })
            };
            let database = only_on(state, primary, name).find(|database| !is_elsewhere(database))?;
            Some(format!(
                "{database} is damaged on the primary {primary}, and {name} may have the only healthy copy"
            ))
        }
        // Object to a failover only while the primary runs. If the primary is down, promoting a damaged standby is
        // better than having no primary.
        Action::Failover { target, .. } if has_role(primary, Role::Primary) => {
            let candidates = standbys().filter(|name| target.as_ref().is_none_or(|target| target == *name));
            let faults = candidates.map(|name| Some((name, standby_fault(state, group, name)?)));
            let (name, database) = *faults.collect::<Option<Vec<_>>>()?.first()?;
            Some(format!("{database} is damaged on {name}, and not on the primary {primary}"))
        }
        _ => None,
    }
}

/// Refuses a switchover if a database is damaged on the target standby but healthy on the primary.
pub fn check_target(state: &State, group: &Group, target: &Name) -> Result<(), Refusal> {
    match standby_fault(state, group, target).filter(|_| group.has_member(target)) {
        Some(database) => {
            let why = format!(
                "{database} is damaged on {target}, and not on the primary; follow the runbook DataDamaged first"
            );
            Err(Refusal::field("to", why))
        }
        None => Ok(()),
    }
}

/// Fails if the tenant's database is damaged on the primary and a standby has a healthy copy. Operations that copy the
/// database from the primary and then drop the original must call this. The drop replicates to the standby, and would
/// destroy the healthy copy.
pub(crate) fn check_source(state: &State, tenant: &Tenant) -> Result<(), Refusal> {
    let group = state.group(&tenant.placement.group)?;
    let mut standbys = group.standbys().map(|member| &member.name);
    let healthy = standbys.find(|name| damage(state, name, tenant.id.as_str()).is_none());
    match healthy.filter(|_| !group.fenced && is_damaged(state, &tenant.id)) {
        Some(standby) => Err(tenant.wrong_state(&format!(
            "its database is damaged on the primary {}, and {standby} may have the only healthy copy; follow the runbook DataDamaged first",
            group.primary
        ))),
        None => Ok(()),
    }
}
