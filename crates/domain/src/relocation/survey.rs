//! The first phase of a recovery. It replays each WAL archive that may hold a tenant's newest state, and then gives
//! each tenant its source.
//!
//! ```text
//! other lost groups, if the registry was restored ─► the lost group ─► former groups, if needed ─► newest::found
//! ```
//! The lost group's own archive comes late, because the tenants' recoveries reuse the target's last scratch server.

use serde::{Deserialize, Serialize};

use super::evacuation::{self, Entry, Evacuation, Method, NOT_IN_ARCHIVE, Plan, Progress, Recovery};
use super::list_archive::{self, ListArchive};
use super::newest::{self, Candidate, Place, Replayed};
use super::unknown_databases::Listed;
use super::whole_server;
use crate::backup::restore::{self, Source, window};
use crate::backup::wal_archive::{self, Archive, ArchiveRef};
use crate::cluster::version::RELEASE_0_5;
use crate::group::external::features::{self, Feature};
use crate::group::{self, Group, encryption};
use crate::ids::{OperationId, Stamp};
use crate::machine::operation::{self, Status, Task};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::tenant::{self, Tenant};
use crate::values::Name;

/// The capability that an agent reports if its listing of an archive says which databases are empty or departing.
pub const CAPABILITY: &str = "survey_archive";

/// The progress of a survey.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Survey {
    /// The archives whose replay has begun, in order.
    pub replays: Vec<Replay>,
    pub is_done: bool,
}

/// One archive's replay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replay {
    pub archive: ArchiveRef,
    /// The error's code and message, if the replay failed.
    pub failure: Option<(String, String)>,
}

/// Begins the survey of a new recovery, unless the operator has chosen a time or the backups.
pub(super) fn begin(
    state: &mut State,
    at: Stamp,
    lost: &Name,
    recovery: &Recovery,
    evacuation: &mut Evacuation,
) {
    let (Ok(origin), Ok(target)) = (state.group(lost), state.group(&recovery.to)) else {
        return;
    };
    let is_wanted = state.cluster.version >= RELEASE_0_5
        && may_replay(state, origin, target)
        && target.primary_member().is_some_and(|primary| primary.facts.steps.contains(CAPABILITY))
        && !features::lacks(state, &recovery.to, Feature::PointInTimeRestore)
        && recovery.micros.is_none()
        && recovery.method != Method::Backup
        && !evacuation.tenants.is_empty();
    if !is_wanted {
        return;
    }
    evacuation.survey = Some(Survey::default());
    for entry in &mut evacuation.tenants {
        interrupt_deletion(state, at, lost, entry);
    }
}

fn may_replay(state: &State, origin: &Group, target: &Group) -> bool {
    encryption::obstacle(state, target, encryption::is_required_of(state, origin)).is_none()
}

/// A deletion cannot go on without its group. If it had dropped the database, the recovery finds its marker. Otherwise
/// the tenant keeps its rows, and stays closed.
fn interrupt_deletion(state: &mut State, at: Stamp, lost: &Name, entry: &mut Entry) {
    let is_interrupted =
        |tenant: &Tenant| tenant.placement.group == *lost && is_deletion_interruptible(state, tenant);
    if !state.tenant(&entry.tenant).is_ok_and(is_interrupted) {
        return;
    }
    operation::abandon(state, at, "its group was lost", |open| open.tenant == entry.tenant);
    // This call cannot fail, because the tenant exists.
    let _ = state.set_status(&entry.tenant, at, tenant::Status::Suspended);
    entry.warnings.push(format!(
        "its deletion was interrupted, so it is suspended; run `reeve tenant delete {}` again",
        entry.slug
    ));
}

/// Whether the tenant is being deleted with a final backup. A deletion without one asks for the rows to be gone.
pub(crate) fn is_deletion_interruptible(state: &State, tenant: &Tenant) -> bool {
    let task = state.holder(&tenant.id).and_then(|holder| holder.task.as_deref());
    tenant.status == tenant::Status::Deleting && matches!(task, Some(Task::Delete(_)))
}

/// Whether the tenants must wait for the survey.
pub(super) fn is_open(evacuation: &Evacuation) -> bool {
    evacuation.stopped.is_none() && evacuation.survey.as_ref().is_some_and(|survey| !survey.is_done)
}

/// Whether [`advance`] would change something.
pub(super) fn is_due(state: &State, evacuation: &Evacuation) -> bool {
    is_open(evacuation)
        && (evacuation.is_target_fenced(state)
            || (list_archive::running(state, evacuation).is_none() && evacuation.is_target_ready(state)))
}

/// Records the last replay's outcome, and starts the next replay. If none is left, gives each tenant its source.
pub(super) fn advance(
    state: &mut State,
    at: Stamp,
    lost: &Name,
    evacuation: &mut Evacuation,
    id: OperationId,
) -> Option<Change> {
    let (Plan::Recover(recovery), true) = (evacuation.plan.clone(), is_due(state, evacuation)) else {
        return None;
    };
    if evacuation.is_target_fenced(state) {
        evacuation.stopped = Some("the target group was fenced".to_owned());
        return None;
    }
    let mut survey = evacuation.survey.take()?;
    let last = evacuation.listing_operation.as_ref().and_then(|id| state.operations.get(id));
    if let Some((replay, last)) = survey.replays.last_mut().zip(last.filter(|o| o.status != Status::Done)) {
        replay.failure.get_or_insert((last.reason.clone(), operation::clip_line(&last.detail)));
    }
    let mut started = None;
    while started.is_none()
        && let Some(archive) = next_archive(state, lost, &recovery.to, evacuation, &survey)
    {
        let listing = ListArchive { archive: archive.clone(), micros: None, is_survey: true };
        let result = list_archive::start(state, at, evacuation, listing, id.clone());
        let failure = result.as_ref().err().map(|refusal| (String::new(), refusal.to_string()));
        survey.replays.push(Replay { archive, failure });
        started = result.ok();
    }
    if started.is_none() {
        survey.is_done = true;
        assign(state, lost, &recovery, evacuation, &survey);
    }
    evacuation.survey = Some(survey);
    started
}

fn next_archive(
    state: &State,
    lost: &Name,
    to: &Name,
    evacuation: &Evacuation,
    survey: &Survey,
) -> Option<ArchiveRef> {
    let target = state.groups.get(to)?;
    // A replay puts every tenant's rows on the target, so it needs at least one tenant that may go there.
    let tenants = evacuation.tenants.iter().filter_map(|entry| state.tenant(&entry.tenant).ok());
    let tenants: Vec<&Tenant> = tenants
        .filter(|tenant| tenant.placement.group == *lost && group::check_fits(state, tenant, to).is_ok())
        .collect();
    tenants.first()?;
    let untried = |name: &Name| {
        let origin = state.groups.get(name).filter(|group| group.fenced)?;
        let archive = newest::archive_of(state, name)?;
        let is_tried = survey.replays.iter().any(|replay| replay.archive == archive.at);
        (!is_tried && may_replay(state, origin, target)).then_some(archive)
    };
    let is_unread = |archive: &&Archive| archive.replayed.is_none();
    let others = state.groups.values().filter(|group| {
        state.was_restored()
            && group.name != *lost
            && group.region == target.region
            && !evacuation::is_recovered(state, &group.name)
    });
    let others = others.filter_map(|group| untried(&group.name)).filter(is_unread);
    // If the target of an earlier recovery is lost too, the tenant's rows are still those of the group lost first.
    let origins = tenants.iter().filter_map(|tenant| untried(&restore::origin(state, tenant).0));
    let former = tenants.iter().flat_map(|tenant| {
        let best = newest::found(state, tenant).map(|candidate| candidate.time);
        window::stays(state, tenant).filter(move |(_, _, left)| best < *left).map(|(group, ..)| group)
    });
    let former = former.filter_map(untried).filter(is_unread);
    let next = others.chain(untried(lost)).chain(origins.filter(is_unread)).chain(former).next();
    next.map(|archive| archive.at.clone())
}

/// Stores the result of a survey's replay with its archive, where the recoveries of other groups find it too.
pub(super) fn record(state: &mut State, at: Stamp, archive: &ArchiveRef, listed: &Listed) {
    wal_archive::edit(state, archive, |archive| {
        archive.replayed = Some(Box::new(Replayed {
            at: archive.replayed.as_ref().map_or(at, |earlier| earlier.at),
            data_time: listed.data_time,
            databases: listed.databases.clone(),
            empty: listed.empty.clone(),
            departing: listed.departing.clone(),
        }));
    });
}

/// Sets each tenant's method, and decides anew whether the whole server is restored.
fn assign(state: &State, lost: &Name, recovery: &Recovery, evacuation: &mut Evacuation, survey: &Survey) {
    let own = newest::archive_of(state, lost).map(|archive| &archive.at);
    let mut in_own = Vec::new();
    for entry in &mut evacuation.tenants {
        entry.method = Method::Archive;
        let Some(tenant) = state.tenant(&entry.tenant).ok().filter(|one| one.placement.group == *lost) else {
            continue;
        };
        let chosen = choose(state, lost, tenant, evacuation.listing.as_ref());
        let failure = survey.replays.iter().find_map(|replay| {
            let is_needed = match replay.archive.group == *lost {
                true => window::archive_to_end(state, tenant, lost).is_some(),
                false => chosen.is_none() && window::has_left(state, &tenant.id, &replay.archive.group),
            };
            replay.failure.clone().filter(|_| is_needed)
        });
        // An archive that cannot be read may hold newer rows. Only the operator may give them up.
        if let Some((reason, detail)) = failure {
            entry.progress = Progress::Failed { is_undone: true, reason, detail };
            continue;
        }
        let unread =
            survey.replays.iter().filter_map(|replay| Some((&replay.archive, replay.failure.as_ref()?)));
        entry.warnings.extend(unread.map(|(archive, (_, why))| {
            format!("not checked: whether the WAL archive {} has newer rows: {why}", archive.folder())
        }));
        match chosen {
            Some(Candidate { place, time }) => {
                entry.warnings.extend(newest::warnings(state, tenant, time));
                match place {
                    Place::Backup(_) => entry.method = Method::Backup,
                    Place::Archive(archive) if Some(archive) == own => in_own.push(tenant.id.clone()),
                    Place::Archive(_) => {}
                }
            }
            None if is_only_begun(state, lost, tenant) => {
                entry.progress = Progress::Failed {
                    is_undone: true,
                    reason: NOT_IN_ARCHIVE.to_owned(),
                    detail: "the WAL archive has only an empty database of this tenant".to_owned(),
                };
            }
            None => {}
        }
    }
    (evacuation.server, evacuation.why_not_server) = (None, None);
    let own = own.filter(|archive| survey.replays.iter().any(|replay| replay.archive == **archive));
    whole_server::select(state, lost, recovery, evacuation, |tenant| {
        own.filter(|_| in_own.contains(&tenant.id)).cloned()
    });
}

/// Like [`newest::found`], but `None` for a tenant that the lost group's archive shows as deleted.
fn choose<'a>(
    state: &'a State,
    lost: &Name,
    tenant: &Tenant,
    listing: Option<&super::unknown_databases::Listing>,
) -> Option<Candidate<'a>> {
    let is_dropped = listing.is_some_and(|listing| listing.dropped.contains(&tenant.id));
    let has_moved = |one: &Candidate| {
        matches!(one.place, Place::Archive(archive) if archive.group != *lost)
            && one.time > window::complete_since(state, tenant)
    };
    newest::found(state, tenant).filter(|one| !is_dropped || has_moved(one))
}

fn is_only_begun(state: &State, lost: &Name, tenant: &Tenant) -> bool {
    let replayed = newest::archive_of(state, lost).and_then(|archive| archive.replayed.as_ref());
    replayed.is_some_and(|replayed| replayed.empty.contains(&tenant.id))
}

/// The source of a tenant that does not come with the whole server. A tenant that was found nowhere is looked for in
/// the lost group's archive all the same: that operation reads its deletion marker, and fails with the reason.
pub(super) fn source(
    state: &State,
    lost: &Name,
    evacuation: &Evacuation,
    tenant: &Tenant,
    operation: &OperationId,
) -> Result<Option<Source>, Refusal> {
    let archive = match choose(state, lost, tenant, evacuation.listing.as_ref()) {
        Some(Candidate { place: Place::Backup(backup), time }) => {
            return Ok(Some(Source::Backup { backup: backup.at.clone(), data_time: time }));
        }
        Some(Candidate { place: Place::Archive(archive), .. }) => Some(archive),
        None => newest::archive_of(state, lost).map(|archive| &archive.at),
    };
    archive.map(|archive| Source::archive(state, tenant, archive.clone(), None, operation)).transpose()
}

/// Whether a tenant's recovery has weighed, or will weigh, its database in this lost group's archive.
pub(super) fn has_weighed(state: &State, lost: &Name, tenant: &Tenant) -> bool {
    let replayed = newest::archive_of(state, lost).and_then(|archive| archive.replayed.as_ref());
    replayed.is_some_and(|replayed| {
        let (origin, status) = restore::origin(state, tenant);
        let awaits_recovery = state.group(&origin).is_ok_and(|group| group.fenced)
            && !matches!(status, tenant::Status::Provisioning | tenant::Status::Failed);
        awaits_recovery || window::arrival(state, &tenant.id) >= Some(replayed.at)
    })
}
