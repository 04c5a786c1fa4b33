//! Starts the restore of a lost group's tenant on another group.

use serde::{Deserialize, Serialize};

use super::differences::Accept;
use super::{Purpose, Restore, Source, onboarding, placement, window};
use crate::backup;
use crate::group;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::{self, SchedulingOptions, Task};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::{self, Tenant};
use crate::values::Name;

/// Restores a tenant of a lost group on another group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Recover {
    pub tenant: TenantId,
    pub operation: OperationId,
    pub from: Name,
    pub to: Name,
    /// Use the last verified backup, even if the lost group has a WAL archive.
    pub from_backup: bool,
    #[serde(default, skip_serializing_if = "Accept::is_nothing")]
    pub accept_differences: Accept,
}

/// Starts a recovery. The tenant is placed on its new group at once, so that this group's agents get the tenant's
/// credential and HBA rules. If `source` is `None`, the recovery replays the WAL archive to its end, or else uses the
/// last backup.
pub(crate) fn recover(
    state: &mut State,
    at: Stamp,
    actor: &str,
    command: Recover,
    source: Option<Source>,
) -> Result<Change, Refusal> {
    let tenant = state.tenant(&command.tenant)?.clone();
    if tenant.placement.group != command.from {
        return Err(tenant.wrong_state(&format!("it is on group {}", tenant.placement.group)));
    }
    if !state.group(&command.from)?.fenced {
        let next =
            format!("its group is not fenced; if it is lost, run `reeve group fence {}`", command.from);
        return Err(tenant.wrong_state(&next));
    }
    group::check_fits(state, &tenant, &command.to).map_err(|why| Refusal::field("to_group", why))?;
    let (from, status) = origin(state, &tenant);
    if let Some((lost, to)) = state.groups.get(&from).zip(state.groups.get(&command.to)) {
        placement::check_version(state, lost, to).map_err(|why| Refusal::field("to_group", why))?;
    }
    if !matches!(status, tenant::Status::Active | tenant::Status::Suspended)
        && !onboarding::is_unresolved(state, &tenant)
    {
        return Err(tenant.wrong_state("only an active or a suspended tenant can be recovered"));
    }
    let archive =
        window::archive_to_end(state, &tenant, &from).or_else(|| window::earlier_archive(state, &tenant));
    let archive = archive.filter(|_| !command.from_backup);
    let source = match (source, archive) {
        (Some(source), _) => source,
        (None, Some(archive)) => Source::archive(state, &tenant, archive, None, &command.operation)?,
        (None, None) => Source::of(backup::find(state, &tenant.id, None)?),
    };
    operation::abandon(state, at, "its group was lost", |o| o.tenant == tenant.id);
    state.set_placement(&tenant.id, at, &command.to)?;
    state.edit_tenant(&tenant.id, at, |tenant| {
        tenant.status = tenant::Status::Provisioning;
        tenant.operation = Some(command.operation.clone());
        tenant.unready = None;
        Ok(())
    })?;
    let restore =
        Restore::new(source, Purpose::Recover { from, status }).accepting(command.accept_differences);
    restore.start(state, at, actor, command.operation, tenant.id, SchedulingOptions::default())
}

/// The group whose data a tenant's recovery uses, and the status that the tenant had there. If the target of an earlier
/// recovery is lost too, the data still comes from the group that was lost first.
pub(crate) fn origin(state: &State, tenant: &Tenant) -> (Name, tenant::Status) {
    match state.holder(&tenant.id).and_then(|o| o.task.as_deref()) {
        Some(Task::Restore(Restore { purpose: Purpose::Recover { from, status }, .. })) => {
            (from.clone(), *status)
        }
        _ => (tenant.placement.group.clone(), tenant.status),
    }
}
