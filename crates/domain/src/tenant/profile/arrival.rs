//! Tells a load what the registry knows about the source of its profile, and records the settings that it has kept.

use std::collections::BTreeMap;

use crate::backup::restore::{Purpose, Restore, Source, placement};
use crate::cluster::version::RELEASE_0_5;
use crate::group::Group;
use crate::ids::{Stamp, TenantId};
use crate::machine::operation::plan::StepOrder;
use crate::machine::operation::{Goal, Operation, Task};
use crate::machine::state::State;
use crate::relocation::{server_settings, unknown_databases};
use crate::schema::migration::trial::Trial;
use crate::tenant::database_settings::DatabaseSettings;

/// The source of a database that comes from another server, another tenant or a dump.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Arrival {
    /// The values of the source's server, for a backup that does not have them. Empty if they are not known.
    pub inherited: DatabaseSettings,
    /// The tenant had these values until its group was lost, so they replace those of its backup.
    pub is_newer: bool,
    /// The source is an adopted database, so the registry does not know its exact locale or all of its settings.
    pub was_adopted: bool,
}

/// `None` if the operation works on a tenant's database where it is, as a drill or a restore in place does.
pub fn of(state: &State, operation: &Operation) -> Option<Arrival> {
    let tenant = &operation.tenant;
    let (source, original) = match operation.task.as_deref()? {
        Task::Move(task) => (state.groups.get(&task.from), tenant),
        Task::MoveBack(task) => (state.groups.get(&task.to), tenant),
        Task::TrialLoad(_) => (placement::last_group(state, tenant), tenant),
        Task::Trial(Trial::Import(_)) => (None, tenant),
        Task::Restore(restore) => match &restore.purpose {
            Purpose::Replace => return None,
            Purpose::NewTenant(None) => (None, tenant),
            Purpose::NewTenant(Some(original)) | Purpose::Undelete(original) => {
                let group = archive_group(state, restore).or_else(|| placement::last_group(state, original));
                (group, original)
            }
            Purpose::Recover { .. } | Purpose::Reclaim => return Some(of_lost(state, tenant, restore)),
        },
        _ => return None,
    };
    Some(Arrival {
        inherited: source.and_then(|group| server_settings::values(state, group)).unwrap_or_default(),
        is_newer: false,
        was_adopted: state.adoptions.contains_key(original),
    })
}

fn of_lost(state: &State, tenant: &TenantId, restore: &Restore) -> Arrival {
    let name = match (&restore.source, &restore.purpose) {
        // A database that a server has kept in a recovery comes from the lost group. Any other never left its server.
        (Source::InPlace, _) => unknown_databases::archived_by(state, tenant),
        (_, Purpose::Recover { from, .. }) => Some(from),
        _ => None,
    };
    let lost = name.and_then(|name| state.groups.get(name)).or_else(|| archive_group(state, restore));
    Arrival {
        inherited: lost.and_then(|group| server_settings::values(state, group)).unwrap_or_default(),
        // A group without an entry has never had settings, or a restore of the registry has lost them.
        is_newer: lost.is_some_and(|group| {
            !state.is_external(&group.name)
                && state.group_configs.contains_key(&group.name)
                && server_settings::values(state, group).is_some()
        }),
        was_adopted: state.adoptions.contains_key(tenant),
    }
}

fn archive_group<'a>(state: &'a State, restore: &Restore) -> Option<&'a Group> {
    match &restore.source {
        Source::Archive { archive, .. } => state.groups.get(&archive.group),
        _ => None,
    }
}

/// When an operator last changed or removed each setting of the tenant whose backup the operation loads.
pub fn settings_changed(state: &State, operation: &Operation) -> BTreeMap<String, Stamp> {
    let mut tenants = vec![operation.tenant.clone()];
    if let Some(Task::Restore(restore)) = operation.task.as_deref()
        && let Purpose::NewTenant(Some(original)) | Purpose::Undelete(original) = &restore.purpose
    {
        tenants.push(original.clone());
    }
    // A tenant that was undeleted has backups under its former id.
    for backup in operation.backups() {
        tenants.push(backup.owner.clone());
    }
    let mut changed = BTreeMap::<String, Stamp>::new();
    for catalog in tenants.iter().filter_map(|id| state.backups.get(id)) {
        for (name, at) in &catalog.settings_changed {
            changed.entry(name.clone()).and_modify(|last| *last = (*last).max(*at)).or_insert(*at);
        }
    }
    changed
}

/// Whether the operation may leave out what its target cannot take. `None` if it only tries a load, so that there is
/// nothing to accept.
pub fn allows_other_settings(state: &State, operation: &Operation) -> Option<bool> {
    let is_accepted = match operation.task.as_deref()? {
        Task::Move(task) => task.online.as_ref().is_some_and(|online| online.options.allow_other_settings),
        Task::MoveBack(task) => task.accept_differences.allows_other_settings(),
        Task::TrialLoad(task) => task.accept_differences.allows_other_settings(),
        Task::Restore(task) => task.accept_differences.allows_other_settings(),
        _ => return None,
    };
    // An older cluster cannot store the acceptance, so a refusal would leave no way forward.
    Some(is_accepted || state.cluster.version < RELEASE_0_5)
}

/// Whether the order creates an empty database that a loaded backup will replace. It gets no locale and no settings, so
/// that only the load decides about those that the server cannot take.
pub fn is_placeholder(state: &State, operation: &Operation, order: &StepOrder) -> bool {
    // In an older cluster the load's order may come from a node of release 0.4. The load then copies this database's.
    state.cluster.version >= RELEASE_0_5
        && order.goal == Goal::CreateDatabase
        && !operation.backups().is_empty()
        && state.groups.get(&order.group).is_some_and(server_settings::keeps_profiles)
}

/// Whether an online move must fail if its copy's profile differs from the source's.
pub fn is_compared(state: &State, operation: &Operation) -> bool {
    let Some(Task::Move(task)) = operation.task.as_deref() else {
        return false;
    };
    allows_other_settings(state, operation) == Some(false)
        && state.groups.get(&task.to).is_some_and(server_settings::keeps_profiles)
}

/// Makes the settings that a loaded database has the tenant's own. An empty value removes a setting.
pub(crate) fn record(state: &mut State, tenant: &TenantId, changes: &DatabaseSettings) {
    if changes.is_empty() {
        return;
    }
    let mut settings = state.database_settings.remove(tenant).unwrap_or_default();
    settings.extend(changes.clone());
    settings.retain(|_, value| !value.is_empty());
    if !settings.is_empty() {
        state.database_settings.insert(tenant.clone(), settings);
    }
}
