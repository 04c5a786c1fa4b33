//! Decides whether a lost group is recovered by restoring its entire server at once, and from which WAL archive.
//!
//! ```text
//! first tenant:   restore_server ─► replace_server ─► adopt_database ─► HBA rules ─► checks ─► activate
//! the others:                                         adopt_database ─► HBA rules ─► checks ─► activate
//! ```

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::evacuation::{self, Entry, Evacuation, Method, Progress, Recovery};
use crate::backup::restore::{Source, onboarding, window};
use crate::backup::wal_archive::{self, ArchiveRef, REFRESH_MS, Range};
use crate::group;
use crate::group::external::features::{self, Feature};
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::operation::{self, Goal, lists};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::tenant::Tenant;
use crate::values::Name;

/// The steps that make an existing database on the server a tenant's database, ready for the checks.
pub(crate) const ADOPTION: &[Goal] = &[Goal::AdoptDatabase, Goal::AddHbaRules];

/// The restore of a lost group's server on another group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerRestore {
    pub archive: ArchiveRef,
    /// Microseconds since the Unix epoch. `None`: the end of the archive.
    pub micros: Option<i64>,
    /// The restored server contains everything that was committed up to this time. It is `None` until the target group
    /// runs the restored server.
    pub data_time: Option<Stamp>,
}

impl ServerRestore {
    /// The steps of one tenant's recovery.
    pub(crate) fn goals(&self) -> Vec<Goal> {
        match self.data_time {
            None => lists::then_activate(&[&[Goal::RestoreServer, Goal::ReplaceServer], ADOPTION]),
            Some(_) => lists::then_activate(&[ADOPTION]),
        }
    }

    /// Records that the target group is now running the restored server.
    pub(crate) fn replaced(&mut self, state: &mut State, data_time: Stamp) {
        self.data_time = Some(data_time);
        if let Some(evacuation) = state.evacuations.get_mut(&self.archive.group) {
            let evacuation = Arc::make_mut(evacuation);
            evacuation.server = Some(self.clone());
            super::unknown_databases::mark_kept(evacuation);
        }
    }
}

/// Validates the point in time that a new recovery asks for. If the recovery's method is `Server`, also selects a
/// whole-server restore, or records why that is impossible.
pub(super) fn choose(
    state: &State,
    now: Stamp,
    group: &Name,
    recovery: &Recovery,
    evacuation: &mut Evacuation,
) -> Result<(), Refusal> {
    if let Some(micros) = recovery.micros {
        for name in [group, &recovery.to] {
            features::require(state, name, Feature::PointInTimeRestore, "time")?;
        }
        if recovery.method == Method::Backup {
            return Err(Refusal::field("time", "needs the WAL archive; backups have times of their own"));
        }
        if stamp(micros) > now {
            return Err(Refusal::field("time", "is in the future"));
        }
        archive_at(state, group, micros)?;
    }
    select(state, group, recovery, evacuation, |tenant| match recovery.micros {
        Some(micros) => tenants_archive_at(state, tenant, micros).ok(),
        None => window::archive_to_end(state, tenant, group),
    });
    Ok(())
}

/// Selects a whole-server restore if the recovery's method is `Server`, or records why that is impossible.
/// `archive_of` returns the lost group's archive for each tenant that is to come from that archive.
pub(super) fn select(
    state: &State,
    group: &Name,
    recovery: &Recovery,
    evacuation: &mut Evacuation,
    archive_of: impl Fn(&Tenant) -> Option<ArchiveRef>,
) {
    if recovery.method != Method::Server || evacuation.tenants.is_empty() {
        return;
    }
    match check(state, group, recovery, &evacuation.tenants, archive_of) {
        Ok((archive, held)) => {
            for entry in evacuation.tenants.iter_mut().filter(|e| held.contains(&e.tenant)) {
                entry.method = Method::Server;
            }
            // First recover the tenants whose data is in the restored server. The other tenants are loaded into that
            // server afterwards.
            evacuation.tenants.sort_by_key(|entry| entry.method != Method::Server);
            evacuation.server = Some(ServerRestore { archive, micros: recovery.micros, data_time: None });
        }
        Err(why) => evacuation.why_not_server = Some(why),
    }
}

/// Returns the archive to restore and the tenants whose data it holds. An error gives the reason why the whole server
/// cannot be restored.
fn check(
    state: &State,
    group: &Name,
    recovery: &Recovery,
    entries: &[Entry],
    archive_of: impl Fn(&Tenant) -> Option<ArchiveRef>,
) -> Result<(ArchiveRef, Vec<TenantId>), String> {
    let to = &recovery.to;
    let target = state.group(to).map_err(|refusal| refusal.to_string())?;
    let mut both = [group, to].into_iter();
    if let Some(why) = both.find_map(|name| features::obstacle(state, name, Feature::PointInTimeRestore)) {
        return Err(why);
    }
    if let Some(name) = [group, to].into_iter().find(|name| state.is_taken_over(name)) {
        return Err(format!(
            "group {name} was taken over, so its server may hold databases that are not tenants"
        ));
    }
    if state.databases_in(to) > 0 || is_reserved(state, to) || has_other_databases(state, to) {
        return Err(format!("group {to} is not empty"));
    }
    if target.members.len() > 1 {
        return Err(format!("group {to} has standbys"));
    }
    operation::check_supported(state, &target.primary, Goal::RestoreServer).map_err(|r| r.to_string())?;
    let tenants: Vec<&Tenant> = entries.iter().filter_map(|e| state.tenant(&e.tenant).ok()).collect();
    let chosen = tenants.iter().filter(|tenant| tenant.placement.group == *group);
    if chosen.count() < state.databases_in(group) {
        return Err(format!("only some tenants of group {group} were named"));
    }
    let mut found: Option<(ArchiveRef, Vec<TenantId>)> = None;
    let may_have_database =
        |tenant: &Tenant| tenant.has_database() || onboarding::is_unresolved(state, tenant);
    for tenant in tenants.iter().filter(|t| may_have_database(t) && t.placement.group == *group) {
        group::check_fits(state, tenant, to)?;
        if let Some(archive) = archive_of(tenant) {
            found.get_or_insert((archive, Vec::new())).1.push(tenant.id.clone());
        }
    }
    let (archive, held) =
        found.ok_or_else(|| format!("no WAL archive of group {group} holds its tenants"))?;
    // Refuse a target that already has a WAL archive with the same system identifier. The restored server would write
    // new WAL segments into that archive, under names that are already in use.
    let mut own = wal_archive::of(state, to).iter();
    if own.any(|known| known.at.system_identifier == archive.system_identifier) {
        return Err(format!("group {to} has run this server before"));
    }
    Ok((archive, held))
}

/// Whether a group keeps a replaced or an unknown database, or is about to receive a database from a move or another
/// recovery.
fn has_other_databases(state: &State, group: &Name) -> bool {
    let mut kept = state.backups.values().flat_map(|catalog| &catalog.kept);
    let mut moving = state.open_operations();
    let mut recoveries = state.evacuations.values().filter(|e| e.ended.is_none());
    kept.any(|kept| kept.group == *group)
        || super::unknown_databases::are_kept_on(state, group)
        || super::leftovers::are_on(state, group)
        || moving.any(|o| super::move_tenant::involves(state, &o.tenant, group))
        || recoveries.any(|evacuation| evacuation.target() == Some(group))
}

/// Whether a recovery is about to replace the group's server. No database may be placed on such a group.
pub(crate) fn is_reserved(state: &State, group: &Name) -> bool {
    let mut all = state.evacuations.values();
    all.any(|e| e.ended.is_none() && e.awaits_server() && e.target() == Some(group))
}

/// The lost group's tenants that are still to be recovered by the whole-server restore.
pub fn tenants<'a>(state: &'a State, group: &Name) -> impl Iterator<Item = &'a TenantId> + use<'a> {
    let entries = evacuation::open(state, group).into_iter().flat_map(|e| &e.tenants);
    entries
        .filter(|e| e.method == Method::Server && matches!(e.progress, Progress::Waiting | Progress::Running))
        .map(|entry| &entry.tenant)
}

/// Returns the source for restoring one tenant of a lost group to the given point in time.
pub(super) fn source_at(
    state: &State,
    tenant: &Tenant,
    micros: i64,
    operation: &OperationId,
) -> Result<Source, Refusal> {
    tenant.check_has_database()?;
    let archive = tenants_archive_at(state, tenant, micros)?;
    Source::archive(state, tenant, archive, Some(micros), operation)
}

fn tenants_archive_at(state: &State, tenant: &Tenant, micros: i64) -> Result<ArchiveRef, Refusal> {
    let arrived = window::complete_since(state, tenant);
    if arrived > stamp(micros) {
        let why = format!(
            "it came to its group after that time, at {}; recover it without --time",
            arrived.rfc3339()
        );
        return Err(tenant.wrong_state(&why));
    }
    archive_at(state, &tenant.placement.group, micros)
}

/// Finds the group's archive that covers the given time. Agents report the end of an archive only periodically, so the
/// archive of a lost group may extend past the last reported end.
pub(crate) fn archive_at(state: &State, group: &Name, micros: i64) -> Result<ArchiveRef, Refusal> {
    let mut ranges: Vec<(&ArchiveRef, Range, u64)> = Vec::new();
    for archive in wal_archive::of(state, group) {
        for (index, range) in archive.ranges().iter().enumerate() {
            let grew = index + 1 == archive.ranges().len() && archive.was_growing();
            let may_reach = archive.may_reach(state, state.clock);
            let more_ms = match may_reach.filter(|_| index + 1 == archive.ranges().len()) {
                Some(end) => end.millis_since(range.until),
                None if grew => REFRESH_MS,
                None => 0,
            };
            ranges.push((&archive.at, *range, more_ms));
        }
    }
    let time = stamp(micros);
    let found = ranges
        .iter()
        .rfind(|(_, range, more_ms)| (range.from..=range.until.plus_millis(*more_ms)).contains(&time));
    let why = match (found, ranges.last()) {
        (Some((archive, ..)), _) => return Ok((*archive).clone()),
        (None, Some((_, last, _))) => format!(
            "{} is not in the WAL archive of group {group}, whose newest part is from {} to about {}",
            time.rfc3339(),
            last.from.rfc3339(),
            last.until.rfc3339()
        ),
        (None, None) => format!("group {group} has no WAL archive; recover it without --time"),
    };
    Err(Refusal::field("time", why))
}

fn stamp(micros: i64) -> Stamp {
    Stamp(micros.unsigned_abs() / 1_000)
}
