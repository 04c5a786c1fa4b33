//! Reclaims a database that is unknown to the registry: the database becomes a tenant again, under its old id.
//!
//! ```text
//! on a running server:       adopt_database ─► HBA rules ─► checks ─► activate
//! in a lost group's archive: the steps of a tenant's recovery, on the target of that group's recovery
//! ```
//! Undoing a reclaim never drops the database that was found. It does not record the tenant as deleted either, because
//! agents would then remove the database.
//!
//! A registry that was restored from a backup may know the tenant but list it on the wrong group: the tenant moved
//! after the backup was taken. If the listed group is lost, a reclaim recovers the tenant from the database that was
//! found, and keeps the tenant's record.

use serde::{Deserialize, Serialize};

use super::differences::Accept;
use super::{Purpose, Recover, Restore, Source, interrupted};
use crate::backup::deleted::marker;
use crate::backup::{self, wal_archive};
use crate::cluster::version::RELEASE_0_5;
use crate::ids::{OperationId, PlacementNumber, Stamp, TenantId};
use crate::machine::operation::{self, Goal, Kind};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::relocation::evacuation::{self, Plan, Recovery};
use crate::relocation::{unknown_databases, whole_server};
use crate::schema;
use crate::tenant::erasure::erase;
use crate::tenant::profile::registered::Registered;
use crate::tenant::{self, Create, Status, Tenant};
use crate::values::Name;

/// Creates a tenant for the existing database that is named `create.id`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reclaim {
    pub create: Create,
    /// The group whose server has the database. If the group is fenced, the database is loaded from its WAL archive.
    pub group: Name,
    #[serde(default, skip_serializing_if = "Accept::is_nothing")]
    pub accept_differences: Accept,
}

/// Finds the group from which to reclaim a database, and the tenant's home region. If `named` is set, that group is
/// used.
pub fn locate(state: &State, id: &TenantId, named: Option<&Name>) -> Result<(Name, Name), Refusal> {
    check_not_deleted(state, id)?;
    let places: Vec<&str> = unknown_databases::places(state, id).into_iter().map(Name::as_str).collect();
    if named.is_none() && places.len() > 1 {
        let why = format!(
            "several groups have a database {id}: {}; choose the group that the tenant used last with --group",
            places.join(", ")
        );
        return Err(Refusal::field("group", why));
    }
    let lost = unknown_databases::archived_by(state, id);
    // Do not fail if the tenant already exists: this may be a retry, which must get the stored response of the first
    // request. If it is a new request, `start` refuses it.
    let placed = state.tenant(id).ok().map(|tenant| &tenant.placement.group);
    let Some(group) = named.or(unknown_databases::kept_on(state, id)).or(lost).or(placed) else {
        return Err(Refusal::TenantNotFound(format!("{id} among the unknown databases")));
    };
    let group = state.group(group)?;
    let origin = lost.map_or(Ok(group), |lost| state.group(lost))?;
    Ok((group.name.clone(), origin.region.clone()))
}

pub(crate) fn start(state: &mut State, at: Stamp, actor: &str, command: Reclaim) -> Result<Change, Refusal> {
    let Reclaim { mut create, group, accept_differences } = command;
    let (id, operation, scheduling) = (create.id.clone(), create.operation.clone(), create.turn);
    check_not_deleted(state, &id)?;
    let recovery = state.group(&group)?.fenced.then(|| recovery_of(state, &group)).transpose()?;
    let target = recovery.as_ref().map_or(&group, |recovery| &recovery.to).clone();
    check_target(state, &create, &target)?;
    if let Some(tenant) = moved_tenant(state, &id, &group, &target) {
        check_same_settings(tenant, &create)?;
        let from = tenant.placement.group.clone();
        let source = find_source(state, tenant, &group, recovery.as_ref(), &operation)?;
        let command =
            Recover { tenant: id, operation, from, to: target, from_backup: false, accept_differences };
        return super::recover(state, at, actor, command, Some(source));
    }
    let known = state.tenants.get(&id).filter(|_| state.cluster.version >= RELEASE_0_5);
    let known = known.map(|known| {
        (create.connections_max, create.target) = (known.connections_max, known.schema.target);
        let registered = Registered::of(state, &id);
        Registered { locale: create.locale.clone().or(registered.locale), ..registered }
    });
    replace_unfinished(state, at, &id)?;
    tenant::reserve_on(state, at, create, target)?;
    if let Some(known) = known {
        known.give_to(state, &id);
    }
    backup::edit(state, &id, |catalog| catalog.deleted = None);
    // A client may still hold the tenant's former placement, and ignores a placement with a lower number.
    let number = PlacementNumber(state.revision.next().0);
    state.edit_tenant(&id, at, |tenant| {
        tenant.placement.number = number;
        Ok(())
    })?;
    crate::stream::cdc::follow_channel(state, &id);
    let source = find_source(state, state.tenant(&id)?, &group, recovery.as_ref(), &operation)?;
    let restore = Restore::new(source, Purpose::Reclaim).accepting(accept_differences);
    restore.start(state, at, actor, operation, id, scheduling)
}

/// Gives a reclaimed tenant the connection limit that was found in its database, and makes its agent enforce it.
pub(super) fn keep_connections(
    state: &mut State,
    at: Stamp,
    id: &TenantId,
    found: Option<u32>,
) -> Result<(), Refusal> {
    let Some(connections) = found.filter(|found| (1..=1000).contains(found)) else {
        return Ok(());
    };
    state.tenant_limits.entry(id.clone()).or_default();
    let kept = state.edit_tenant(id, at, |tenant| {
        tenant.connections_max = connections;
        Ok(())
    });
    kept.map(drop)
}

/// Where the database comes from. `recovery` is set if `group` is lost.
fn find_source(
    state: &State,
    tenant: &Tenant,
    group: &Name,
    recovery: Option<&Recovery>,
    operation: &OperationId,
) -> Result<Source, Refusal> {
    let Some(recovery) = recovery else {
        return Ok(Source::InPlace);
    };
    let archive = match (recovery.micros, wal_archive::of(state, group).last()) {
        (Some(micros), _) => whole_server::archive_at(state, group, micros)?,
        (None, Some(newest)) => newest.at.clone(),
        (None, None) => {
            let why = format!(
                "the registry knows no WAL archive of group {group}. If the store has one, restore it with \
                 `reeve backup restore-server`, and import the database with `reeve tenant import`"
            );
            return Err(Refusal::field("group", why));
        }
    };
    Source::archive(state, tenant, archive, recovery.micros, operation)
}

/// Returns the tenant with this id if its database was found on `group`, but the registry lists the tenant on another
/// group that is lost.
///
/// The lost group's recovery must also move its tenants to `target`. A reclaim needs fewer permissions than a
/// recovery, so it must not be able to move the tenant to any other group.
fn moved_tenant<'a>(state: &'a State, id: &TenantId, group: &Name, target: &Name) -> Option<&'a Tenant> {
    let tenant = state.tenant(id).ok().filter(|tenant| tenant.has_database())?;
    let lost = &tenant.placement.group;
    let has_moved = lost != group
        && unknown_databases::places(state, id).contains(group)
        && recovery_of(state, lost).is_ok_and(|recovery| recovery.to == *target);
    has_moved.then_some(tenant)
}

fn check_same_settings(tenant: &Tenant, create: &Create) -> Result<(), Refusal> {
    let (id, slug, channel) = (&tenant.id, &tenant.slug, &tenant.schema.channel);
    let has_options = !create.claims.is_empty() || !create.allowlist.is_empty() || create.locale.is_some();
    if create.slug == *slug && create.channel == *channel && !has_options {
        return Ok(());
    }
    Err(tenant.wrong_state(&format!(
        "a known tenant keeps its slug and settings; run `reeve tenant reclaim {id} {slug} --channel {channel}`"
    )))
}

/// Ends a reclaim that was undone. A tenant that the registry knew before the reclaim keeps its record, and returns to
/// its lost group. Any other tenant is forgotten.
pub(super) fn undone(state: &mut State, at: Stamp, id: &TenantId, source: &Source) {
    let was_known = state.operations.values().any(|o| o.tenant == *id && o.kind == Kind::Onboard)
        || interrupted::last(state, id).is_some();
    if !was_known {
        forget(state, at, id);
        return;
    }
    let lost = match source {
        Source::Archive { archive, .. } => Some(archive.group.clone()),
        _ => unknown_databases::archived_by(state, id).cloned(),
    };
    if let Some(lost) = lost {
        // This call cannot fail: the tenant exists, because the operation has locked it.
        let _ = state.set_placement(id, at, &lost);
    }
}

/// Removes a tenant from the registry as if the registry had never known it.
fn forget(state: &mut State, at: Stamp, id: &TenantId) {
    state.remove_tenant(id, at);
    state.tombstones.remove(id);
}

fn check_not_deleted(state: &State, id: &TenantId) -> Result<(), Refusal> {
    // A registry that was restored from a backup has no record of erasures after that backup. However, an attempt to
    // recover the tenant may have found the marker that an erasure leaves.
    let is_marked = || state.operations.values().any(|o| o.tenant == *id && o.reason == marker::ERASED);
    let is_deleted = state.tombstones.contains_key(id);
    let (status, next) = if erase::is_erased(state, id) || (is_deleted && is_marked()) {
        ("erased", "an erased tenant cannot be reclaimed".to_owned())
    } else if !is_deleted {
        return Ok(());
    } else if backup::find(state, id, None).is_ok() {
        ("deleted", format!("to bring it back, run `reeve tenant undelete {id}`"))
    } else {
        ("deleted", "a deleted tenant cannot be reclaimed, and the registry lists no backup of it".to_owned())
    };
    Err(Refusal::WrongState { tenant: id.to_string(), state: status.to_owned(), next })
}

/// The recovery plan of a lost group. A database that is reclaimed from the group's archive uses the plan's target
/// group and recovery time.
fn recovery_of(state: &State, lost: &Name) -> Result<Recovery, Refusal> {
    match evacuation::get(state, lost).map(|evacuation| &evacuation.plan) {
        Ok(Plan::Recover(recovery)) => Ok(recovery.clone()),
        _ => {
            let why =
                format!("{lost} is fenced; if it is lost, run `reeve group recover {lost} --to GROUP` first");
            Err(Refusal::field("group", why))
        }
    }
}

fn check_target(state: &State, create: &Create, name: &Name) -> Result<(), Refusal> {
    let group = state.group(name)?;
    let obstacle = if group.fenced {
        Some("is fenced")
    } else if state.is_external(name) {
        Some("is an external server; use `reeve tenant import` there")
    } else if state.is_taken_over(name) {
        Some("is a taken-over server; use `reeve tenant import` there")
    } else {
        whole_server::is_reserved(state, name)
            .then_some("is taking over a lost group's server; wait for that")
    };
    if let Some(obstacle) = obstacle {
        return Err(Refusal::field("group", format!("group {name} {obstacle}")));
    }
    // Support for `ListArchive` shows that the agent is new enough. An older agent would not check whether the tenant
    // was erased, and would not protect the database.
    operation::check_supported(state, &group.primary, Goal::ListArchive)?;
    let members = state.replication.get(name).into_iter().flat_map(|r| r.regions.values());
    let mut regions = std::iter::once(&group.region).chain(members);
    if let Some(region) = regions.find(|region| !create.regions.contains(region)) {
        let why =
            format!("group {name} has a member in region {region}; allow it with --allow-region {region}");
        return Err(Refusal::field("allowed_regions", why));
    }
    match schema::channel_names(state).contains(&create.channel) {
        true => Ok(()),
        false => Err(Refusal::field("channel", schema::unknown_channel(state, &create.channel))),
    }
}

/// Removes the tenant with this id if its creation is unfinished and cannot continue. Refuses if the tenant exists in
/// any other state.
///
/// Such a tenant may really have a complete database: the registry may have been restored from a backup that was taken
/// during the creation.
fn replace_unfinished(state: &mut State, at: Stamp, id: &TenantId) -> Result<(), Refusal> {
    let Ok(tenant) = state.tenant(id) else {
        return Ok(());
    };
    if interrupted::of(state, tenant).is_some() {
        let group = &tenant.placement.group;
        if state.group(group)?.fenced {
            let next = format!("its recovery was interrupted; run `reeve group recover {group} --to GROUP`");
            return Err(tenant.wrong_state(&next));
        }
    }
    // An abandoned tenant counts as new even if it has a backup, because a reclaim that was undone may have left that
    // backup.
    let is_abandoned = tenant.status == Status::Provisioning && tenant.operation.is_none();
    let is_stopped = tenant.operation.is_none() || state.group(&tenant.placement.group)?.fenced;
    let is_new = matches!(tenant.status, Status::Provisioning | Status::Failed)
        && (is_abandoned || backup::find(state, id, None).is_err());
    if !(is_stopped && is_new) {
        return Err(tenant.wrong_state("only a database that the registry does not know can be reclaimed"));
    }
    tenant.check_not_held()?;
    operation::abandon(state, at, "its tenant was reclaimed", |open| open.tenant == *id);
    forget(state, at, id);
    Ok(())
}
