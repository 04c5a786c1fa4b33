//! Deletes one backup before it expires.

use serde::{Deserialize, Serialize};

use super::expire::{self, Expire};
use crate::backup::{Backup, deleted, policy, store};
use crate::consequence::{Consequence, Kind};
use crate::group::Group;
use crate::group::integrity::guard;
use crate::ids::{BackupId, OperationId, Stamp, TenantId};
use crate::machine::operation::{self, Goal};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// Starts deleting a backup of an existing or deleted tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub tenant: TenantId,
    pub operation: OperationId,
    pub backup: BackupId,
    /// The tenant's slug, typed as confirmation.
    pub confirm: String,
    /// Delete the backup even if it is the tenant's only usable backup.
    pub force: bool,
}

pub(crate) fn start(state: &mut State, at: Stamp, actor: &str, command: Start) -> Result<Change, Refusal> {
    let backup = check(state, &command)?;
    let start = expire::Start {
        group: group(state, &command.tenant, backup)?,
        tenant: command.tenant,
        operation: command.operation,
    };
    let expire = Expire { backups: vec![backup.at.clone()], databases: Vec::new() };
    expire.start(state, at, actor, start, false)
}

/// The consequence of deleting a backup that may be the tenant's last usable one.
pub fn consequence(state: &State, tenant: &TenantId, id: &BackupId) -> Option<Consequence> {
    let slug = deleted::slug_of(state, tenant).ok()?;
    Some(Kind::LastBackup.because(format!("tenant {slug}: {}", why_needed(state, tenant, id)?)))
}

/// Why the tenant still needs this backup. The text is also part of a stored refusal, so its wording is fixed.
fn why_needed(state: &State, tenant: &TenantId, id: &BackupId) -> Option<String> {
    let usable = || state.backups.get(tenant).into_iter().flat_map(|c| &c.backups).filter(|b| b.protects());
    if !usable().any(|backup| backup.at.id == *id) {
        None
    } else if usable().count() == 1 {
        Some(format!("{id} is its only usable backup"))
    } else {
        let is_damaged = guard::is_damaged(state, tenant);
        is_damaged.then(|| format!("its database is damaged, and {id} may be its last healthy copy"))
    }
}

/// Finds the backup and checks that it may be deleted. A backup that is already marked as being deleted is accepted,
/// so that a failed deletion can be retried.
fn check<'a>(state: &'a State, command: &Start) -> Result<&'a Backup, Refusal> {
    let (slug, id) = (deleted::slug_of(state, &command.tenant)?, &command.backup);
    if command.confirm != slug.as_str() {
        return Err(Refusal::ConfirmationMissing(slug.to_string()));
    }
    let all = state.backups.get(&command.tenant).map_or(&[][..], |c| &c.backups);
    let backup = all.iter().find(|backup| backup.at.id == *id);
    let backup =
        backup.ok_or_else(|| Refusal::BackupNotFound(format!("tenant {slug} has no backup {id}")))?;
    let user = state.open_operations().find(|o| o.backups().contains(&backup.at));
    let next = if policy::is_held(state, &command.tenant) {
        "it is under a legal hold; lift that first".to_owned()
    } else if let Some(user) = user {
        format!("operation {} is using backup {id}; wait for that, or cancel it", user.id)
    } else if let Some(why) = why_needed(state, &command.tenant, id).filter(|_| !command.force) {
        format!("{why}; --force removes it anyway")
    } else {
        return Ok(backup);
    };
    let status = state.tenants.get(&command.tenant).map(|tenant| tenant.status.as_str());
    Err(Refusal::WrongState { tenant: slug.to_string(), state: status.unwrap_or("deleted").to_owned(), next })
}

/// Chooses the group whose primary deletes the backup's objects: a group in the store's region, or else the group that
/// the tenant is on.
fn group(state: &State, tenant: &TenantId, backup: &Backup) -> Result<Name, Refusal> {
    let region = &store::get(state, &backup.at.store)?.region;
    let own = state.tenants.get(tenant).map(|tenant| &tenant.placement.group);
    let own = own.or(deleted::get(state, tenant).map(|deleted| &deleted.group));
    let is_able = |group: &&Group| {
        let supports = |primary| operation::supports(primary, Goal::DeleteBackups);
        !group.fenced && group.primary_member().is_some_and(supports)
    };
    let able = state.groups.values().filter(is_able);
    let ranked = able.map(|group| ((group.region == *region, Some(&group.name) == own), &group.name));
    let near = ranked.filter(|(rank, _)| *rank != (false, false));
    let best = near.max_by_key(|(rank, name)| (!state.is_silent(&state.groups[*name].primary), *rank, *name));
    best.map(|(_, name)| name.clone()).ok_or_else(|| {
        let why =
            format!("no group in region {region} can delete it: all are fenced, or their agents are too old");
        Refusal::field("backup", why)
    })
}
