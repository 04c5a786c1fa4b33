//! Keeps clients away from a primary until its agent confirms that PostgreSQL admits them. Also tracks whether the
//! primary and its standbys have applied a suspension.
//!
//! ```text
//! promotion, unfence, resume ─► Opening ─► the agent rewrites pg_hba.conf ─► Confirm ─► the tenants resolve
//! ```

use std::collections::BTreeSet;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{Group, MemberStatus};
use crate::cluster::version;
use crate::ids::{Revision, Stamp, TenantId};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::{Status, Tenant};
use crate::values::Name;

/// The capability that an agent reports if it can send these confirmations. If a primary's agent lacks the capability,
/// clients are sent to that primary without waiting.
pub const CAPABILITY: &str = "confirm_admission";

/// The tenants that wait for a confirmation from their group's primary, and the revisions that the primary must
/// confirm.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Opening {
    /// The revision that all of the group's tenants wait for, after a promotion or an unfence.
    pub group: Option<Revision>,
    /// The revision that each resumed tenant waits for.
    pub tenants: OrdMap<TenantId, Revision>,
    /// The revision that each suspended tenant waits for. Filled only from cluster version 13 on.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub blocks: OrdMap<TenantId, Revision>,
}

/// Confirms that the primary's PostgreSQL enforces HBA rules that are at least as new as this revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Confirm {
    pub agent: Name,
    pub revision: Revision,
    /// The suspended tenants whose logins the agent has failed to block, or that a standby may still admit.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub not_blocked: BTreeSet<TenantId>,
}

impl Opening {
    /// The newest awaited revision. Once the primary confirms this revision, clients can resolve all of the tenants.
    pub fn newest(&self) -> Option<Revision> {
        self.revisions().chain(self.blocks.values().copied()).max()
    }

    /// Whether confirming this revision would end the wait of at least one tenant.
    pub fn is_advanced_by(&self, confirmed: Revision, not_blocked: &BTreeSet<TenantId>) -> bool {
        self.revisions().any(|revision| revision <= confirmed)
            || self.blocks.iter().any(|(id, revision)| *revision <= confirmed && !not_blocked.contains(id))
    }

    fn revisions(&self) -> impl Iterator<Item = Revision> + '_ {
        self.tenants.values().copied().chain(self.group)
    }
}

/// The confirmations that a group's primary has yet to send.
pub fn of<'a>(state: &'a State, group: &Group) -> Option<&'a Opening> {
    state.openings.get(&group.name).filter(|_| confirms(state, group))
}

/// Whether the primary may still refuse this tenant.
pub fn is_awaited(state: &State, group: &Group, tenant: &TenantId) -> bool {
    of(state, group).is_some_and(|opening| opening.group.is_some() || opening.tenants.contains_key(tenant))
}

/// Whether the tenant was suspended or resumed, and an agent has yet to confirm that PostgreSQL enforces that.
pub fn is_pending(state: &State, tenant: &Tenant) -> bool {
    let opening = state.groups.get(&tenant.placement.group).and_then(|group| of(state, group));
    opening.is_some_and(|opening| match tenant.status {
        Status::Suspended => opening.blocks.contains_key(&tenant.id),
        Status::Active => opening.tenants.contains_key(&tenant.id),
        Status::Provisioning | Status::Deleting | Status::Failed => false,
    })
}

/// The revision that this agent must confirm, if any. A standby confirms only suspensions.
pub fn awaited_from(state: &State, group: &Group, agent: &Name) -> Option<Revision> {
    let opening = of(state, group)?;
    if state.is_primary(group, agent) {
        return opening.newest();
    }
    let is_standby = running_standbys(state, group).contains(&agent);
    opening.blocks.values().copied().max().filter(|_| is_standby)
}

/// The suspended tenants that a standby may still admit. `confirmed` returns the revision that a standby has confirmed.
/// A silent standby is not awaited, because its host may never return.
pub fn not_blocked_on_standbys(
    state: &State,
    group: &Group,
    confirmed: impl Fn(&Name) -> Revision,
) -> BTreeSet<TenantId> {
    let awaited = running_standbys(state, group).into_iter().filter(|name| !state.is_silent(name));
    let (Some(opening), Some(oldest)) = (of(state, group), awaited.map(confirmed).min()) else {
        return BTreeSet::new();
    };
    opening.blocks.iter().filter(|(_, revision)| **revision > oldest).map(|(id, _)| id.clone()).collect()
}

/// The standbys that may admit this tenant although its suspension is confirmed, because their agents are silent.
pub(crate) fn unchecked_standbys<'a>(state: &'a State, tenant: &Tenant) -> Vec<&'a str> {
    let group = state.groups.get(&tenant.placement.group);
    let standbys = group.map(|group| running_standbys(state, group)).unwrap_or_default();
    standbys.into_iter().filter(|name| state.is_silent(name)).map(Name::as_str).collect()
}

/// The standbys that last reported PostgreSQL as running. The spare agents of an external server run no PostgreSQL.
fn running_standbys<'a>(state: &State, group: &'a Group) -> Vec<&'a Name> {
    if state.is_external(&group.name) {
        return Vec::new();
    }
    let running = group.standbys().filter(|member| member.status == MemberStatus::Ready);
    running.map(|member| &member.name).collect()
}

/// Call when a group gets a new primary, its fence is lifted, or its server must change its certificate.
pub(crate) fn await_group(state: &mut State, group: &Name) {
    begin(state, group, |opening, revision| opening.group = Some(revision));
}

/// Call when a tenant is resumed.
pub(crate) fn await_tenant(state: &mut State, id: &TenantId) -> Result<(), Refusal> {
    let group = state.tenant(id)?.placement.group.clone();
    begin(state, &group, |opening, revision| {
        opening.blocks.remove(id);
        opening.tenants.insert(id.clone(), revision);
    });
    Ok(())
}

/// Call when a tenant is suspended.
pub(crate) fn await_block(state: &mut State, id: &TenantId) -> Result<(), Refusal> {
    let group = state.tenant(id)?.placement.group.clone();
    begin(state, &group, |opening, revision| {
        opening.blocks.insert(id.clone(), revision);
    });
    Ok(())
}

/// Records a confirmation. Clients can again resolve the tenants that were waiting for it.
pub fn confirm(state: &mut State, at: Stamp, command: Confirm) -> Result<Change, Refusal> {
    let Some(mut group) = state.group_of_agent(&command.agent).cloned() else {
        return Err(Refusal::GroupNotFound(format!("of agent {}", command.agent)));
    };
    group.check_primary(state, &command.agent)?;
    let name = group.name.clone();
    let mut opening = state.openings.get(&name).cloned().unwrap_or_default();
    if !opening.is_advanced_by(command.revision, &command.not_blocked) {
        return Ok(Change::none());
    }
    // Raise the revision of the group or tenant, so that watches and caches notice that clients can connect again.
    if opening.group.take_if(|revision| *revision <= command.revision).is_some() {
        group.modified = state.revision.next();
        state.groups.insert(name.clone(), group);
    }
    for (id, revision) in std::mem::take(&mut opening.tenants) {
        if revision > command.revision {
            opening.tenants.insert(id, revision);
        } else if state.tenant(&id).is_ok_and(|tenant| tenant.placement.group == name) {
            state.edit_tenant(&id, at, |_| Ok(()))?;
        }
    }
    for (id, revision) in std::mem::take(&mut opening.blocks) {
        if revision > command.revision || command.not_blocked.contains(&id) {
            opening.blocks.insert(id, revision);
        }
    }
    match opening.newest() {
        Some(_) => state.openings.insert(name.clone(), opening),
        None => state.openings.remove(&name),
    };
    Ok(Change::group(&name))
}

fn begin(state: &mut State, name: &Name, add: impl FnOnce(&mut Opening, Revision)) {
    if state.groups.get(name).is_some_and(|group| confirms(state, group)) {
        let mut opening = state.openings.get(name).cloned().unwrap_or_default();
        add(&mut opening, state.revision.next());
        state.openings.insert(name.clone(), opening);
    }
}

fn confirms(state: &State, group: &Group) -> bool {
    let primary = group.primary_member();
    state.cluster.version >= version::RELEASE_0_2
        && primary.is_some_and(|member| member.facts.steps.contains(CAPABILITY))
}
