//! The operation that deletes a tenant's expired backups. The same operation also drops replaced databases (old
//! databases that are kept after a restore or a move) once they expire.
//!
//! The command that starts the operation also marks the backups or databases as being deleted, so that no later
//! restore can use them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::backup::{BackupRef, KeptDatabase, Status, deleted, policy, retention, store, take};
use crate::group::integrity::guard;
use crate::ids::{BackupId, OperationId, Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Workflow};
use crate::machine::operation::{self, Executor, Goal, Kind, Operation, Task};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::relocation::leftovers::{self, Removal};
use crate::values::Name;

/// The maximum number of backups that one operation deletes.
const AT_ONCE_MAX: usize = 100;

/// Starts deleting a tenant's expired backups or replaced databases.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub tenant: TenantId,
    pub operation: OperationId,
    /// The group whose primary does the work. If this group holds the leftover of a move or expired databases of the
    /// tenant, the operation drops those and deletes no backups.
    pub group: Name,
}

/// Drops a tenant's replaced databases before they expire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Discard {
    pub tenant: TenantId,
    pub operation: OperationId,
    /// The tenant's slug, typed as confirmation.
    pub confirm: String,
}

/// The backups or databases that the operation deletes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expire {
    pub backups: Vec<BackupRef>,
    pub databases: Vec<String>,
}

/// The backups that open operations read or write.
pub(crate) fn in_use(state: &State) -> BTreeSet<&BackupId> {
    let users = state.open_operations().filter(|o| o.kind != Kind::Expire);
    users.flat_map(Operation::backups).map(|backup| &backup.id).collect()
}

/// A tenant's backups that may be deleted now.
pub(crate) fn expired_backups<'a>(
    state: &'a State,
    tenant: &TenantId,
    in_use: &BTreeSet<&BackupId>,
    now: Stamp,
) -> Vec<&'a BackupRef> {
    let catalog = state.backups.get(tenant).filter(|_| !policy::is_held(state, tenant));
    let Some(catalog) = catalog else {
        return Vec::new();
    };
    let reviewed = retention::review(state, tenant, now);
    let spared = store::copy::last_in_copy(&reviewed);
    let expired = reviewed
        .into_iter()
        .filter(|(backup, reason)| reason.is_none() && Some(*backup) != spared)
        .map(|(backup, _)| &backup.at);
    // If the tenant's last backup failed, the store is unlikely to accept a deletion either. In that case, leave the
    // incomplete backups for later.
    let can_clean = catalog.backup_failure.is_none() || catalog.deleted.is_some();
    let incomplete = catalog.incomplete.iter().filter(|_| can_clean);
    expired.chain(incomplete).filter(|backup| !in_use.contains(&backup.id)).take(AT_ONCE_MAX).collect()
}

/// A tenant's replaced databases that may be dropped now. The list is empty during a restore, because the restore may
/// need a replaced database.
pub(crate) fn expired_databases<'a>(
    state: &'a State,
    tenant: &TenantId,
    now: Stamp,
) -> Vec<&'a KeptDatabase> {
    let kept = state.backups.get(tenant).into_iter().flat_map(|c| &c.kept);
    let expired: Vec<_> = kept.filter(|kept| kept.until <= now).collect();
    let is_restoring = |o: &Operation| {
        o.tenant == *tenant
            && (o.kind == Kind::Restore || matches!(o.task.as_deref(), Some(Task::MoveBack(_))))
    };
    if expired.is_empty() || policy::is_held(state, tenant) || state.open_operations().any(is_restoring) {
        return Vec::new();
    }
    expired
}

pub(crate) fn start(state: &mut State, at: Stamp, actor: &str, command: Start) -> Result<Change, Refusal> {
    let leftover =
        leftovers::removable(state, &command.tenant).find(|one| one.group == command.group).cloned();
    match leftover {
        Some(leftover) => Removal { leftover }.start(state, at, actor, command.tenant, command.operation),
        None => open(state, at, actor, command, true),
    }
}

pub(crate) fn discard(
    state: &mut State,
    at: Stamp,
    actor: &str,
    command: Discard,
) -> Result<Change, Refusal> {
    let tenant = state.tenant(&command.tenant)?.clone();
    tenant.check_confirmed(&command.confirm)?;
    tenant.check_not_held()?;
    operation::is_free(state, &tenant, Default::default())?;
    let has_backup = state
        .backups
        .get(&tenant.id)
        .is_some_and(|catalog| catalog.backups.iter().any(crate::backup::Backup::protects));
    if guard::is_damaged(state, &tenant.id) && !has_backup {
        return Err(tenant.wrong_state(
            "its database is damaged, and a replaced one may be its only healthy copy; follow the runbook DataDamaged first",
        ));
    }
    crate::backup::edit(state, &tenant.id, |catalog| {
        catalog.kept.iter_mut().for_each(|kept| kept.until = at);
    });
    let Some(group) = expired_databases(state, &tenant.id, at).last().map(|k| k.group.clone()) else {
        return Err(tenant.wrong_state("it has no replaced database to discard"));
    };
    let command = Start { tenant: command.tenant, operation: command.operation, group };
    open(state, at, actor, command, false)
}

fn open(
    state: &mut State,
    at: Stamp,
    actor: &str,
    command: Start,
    scheduled: bool,
) -> Result<Change, Refusal> {
    let here = expired_databases(state, &command.tenant, at).into_iter();
    let is_spared = scheduled && guard::is_damaged(state, &command.tenant);
    let here = here.filter(|kept| kept.group == command.group && !is_spared);
    let databases: Vec<String> = here.map(|kept| kept.name.clone()).collect();
    let backups = match databases.is_empty() {
        true => expired_backups(state, &command.tenant, &in_use(state), at),
        false => Vec::new(),
    };
    let backups: Vec<BackupRef> = backups.into_iter().cloned().collect();
    if backups.is_empty() && databases.is_empty() {
        return Ok(Change::none());
    }
    Expire { backups, databases }.start(state, at, actor, command, scheduled)
}

impl Expire {
    /// Marks the backups or databases as being deleted, and opens the operation. One operation deletes either backups
    /// or databases, never both.
    pub(crate) fn start(
        self,
        state: &mut State,
        at: Stamp,
        actor: &str,
        command: Start,
        scheduled: bool,
    ) -> Result<Change, Refusal> {
        crate::backup::edit(state, &command.tenant, |catalog| {
            for backup in catalog.backups.iter_mut().filter(|b| self.backups.contains(&b.at)) {
                backup.status = Status::Expiring;
            }
            for kept in catalog.kept.iter_mut().filter(|k| self.databases.contains(&k.name)) {
                kept.dropping = true;
            }
        });
        let goal = match self.databases.is_empty() {
            true => Goal::DeleteBackups,
            false => Goal::DropSideDatabase,
        };
        let new = NewTask {
            id: command.operation,
            kind: Kind::Expire,
            tenant: command.tenant,
            task: Task::Expire(self),
            steps: vec![(goal, Executor::PrimaryOf(command.group))],
            turn: take::scheduling(scheduled),
        };
        task::start(state, at, actor, new)
    }
}

impl Workflow for Expire {
    fn check(&self, state: &State, tenant: &TenantId) -> Result<(), Refusal> {
        deleted::slug_of(state, tenant).map(drop)
    }

    fn ended(&self, state: &mut State, at: Stamp, operation: &Operation) {
        crate::backup::edit(state, &operation.tenant, |catalog| {
            catalog.expiry_failure = catalog.failure_of(operation, at);
            if operation.status == operation::Status::Done {
                catalog.backups.retain(|backup| !self.backups.contains(&backup.at));
                catalog.incomplete.retain(|backup| !self.backups.contains(backup));
                catalog.kept.retain(|kept| !self.databases.contains(&kept.name));
            }
        });
    }

    fn backups(&self) -> &[BackupRef] {
        &self.backups
    }
}
