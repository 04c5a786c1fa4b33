//! Tracks a backup store that is a copy of another store, the original. This module divides the copying among the
//! groups, measures the copy's lag, and replaces a removed original with its copy.
//!
//! The primaries' agents copy backups and WAL, and the leader copies audit records. A backup's catalog entry names the original store,
//! even after the backup is copied. The exception is a backup that a restore wrote to the copy while the original was
//! down.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::audit::store::copy::{self as audit, Coverage};
use crate::backup::wal_archive::Archive;
use crate::backup::{Backup, Status, Store, store};
use crate::group::Group;
use crate::ids::{BackupId, Stamp, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// A copy that lags by more than this raises an alert.
pub const LAG_MAX_MS: u64 = 30 * 60_000;
/// The maximum number of backups that a primary is asked to copy in one round. This also limits the size of a report.
pub const BATCH_MAX: usize = 100;
/// Each [`CopyOrder`] asks the agent to spot-check this many of the backups that were copied earlier.
const SAMPLES: usize = 16;
/// The minimum interval between Raft log entries that record progress in copying a WAL archive.
const REFRESH_MS: u64 = 4 * 60_000;

/// The progress of copying to one store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoreCopy {
    /// The original store.
    pub of: Name,
    /// Whether an agent has ever written to the copy. After that, an empty folder means that the copy's filesystem is
    /// not mounted.
    pub is_started: bool,
    /// For each archive's folder, the time up to which the copy matches the original.
    pub archives: BTreeMap<String, Stamp>,
    /// Why a group's primary cannot copy backups.
    pub backup_errors: BTreeMap<Name, String>,
    /// Why a group's primary cannot copy WAL archives.
    pub archive_errors: BTreeMap<Name, String>,
    #[serde(default, skip_serializing_if = "audit::Progress::is_empty")]
    pub audit: audit::Progress,
}

/// A primary's report about one round of copying.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    pub agent: Name,
    /// The copy.
    pub store: Name,
    pub round: Round,
    pub error: Option<String>,
}

/// The result of one round of copying.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Round {
    Backups {
        copied: BTreeSet<BackupId>,
        /// Backups that were copied earlier, but are missing from the copy.
        lost: BTreeSet<BackupId>,
    },
    Archives {
        folders: BTreeSet<String>,
        /// When the round was ordered.
        as_of: Stamp,
    },
}

/// The backups and WAL archives that one primary should copy next.
#[derive(Debug)]
pub struct CopyOrder<'a> {
    pub original: &'a Store,
    pub copy: &'a Store,
    pub is_started: bool,
    /// Newest first.
    pub backups: Vec<&'a Backup>,
    /// Backups that should be in the copy already, for a spot check.
    pub samples: Vec<&'a Backup>,
    pub archives: Vec<&'a Archive>,
}

/// How far a copy is behind its original.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lag {
    pub pending_backups: u64,
    /// The number of WAL archives that have never been copied.
    pub pending_archives: u64,
    pub pending_audit_records: bool,
    /// The age of the oldest data that the copy may lack.
    pub behind_ms: u64,
    pub error: Option<String>,
}

/// The store that is the copy of `original`.
pub fn copy_of<'a>(state: &'a State, original: &Name) -> Option<&'a Store> {
    let (name, _) = state.store_copies.iter().find(|(_, copy)| copy.of == *original)?;
    state.backup_stores.get(name)
}

/// The original store that `copy` is copied from.
pub fn original_of<'a>(state: &'a State, copy: &Name) -> Option<&'a Store> {
    state.backup_stores.get(&state.store_copies.get(copy)?.of)
}

/// An agent's copying orders, one for each copy in the agent's region. Only a primary gets orders.
pub fn orders<'a>(state: &'a State, agent: &Name, now: Stamp) -> Vec<CopyOrder<'a>> {
    let order = |share: Share<'a>| {
        let (copied, mut backups): (Vec<&Backup>, Vec<&Backup>) =
            share.backups().map(|(_, backup)| backup).partition(|b| b.copied);
        backups.sort_by_key(|backup| std::cmp::Reverse(backup.verified));
        backups.truncate(BATCH_MAX);
        let first = now.0 as usize % copied.len().max(1);
        let samples = copied.iter().cycle().skip(first).take(SAMPLES.min(copied.len()));
        CopyOrder {
            original: share.original,
            copy: share.copy,
            is_started: share.progress.is_started,
            backups,
            samples: samples.copied().collect(),
            archives: share.archives().collect(),
        }
    };
    shares(state, agent).map(order).collect()
}

/// Whether an agent must copy a backup that is encrypted with this tenant's key.
pub fn needs_key(state: &State, agent: &Name, owner: &TenantId) -> bool {
    shares(state, agent).any(|share| share.backups().any(|(_, b)| !b.copied && b.at.owner == *owner))
}

/// How far a copy lags. `None` for a store that is not a copy.
pub fn lag(state: &State, copy: &Store, now: Stamp) -> Option<Lag> {
    let progress = state.store_copies.get(&copy.name)?;
    let backups = state.backups.values().flat_map(|catalog| &catalog.backups);
    let pending = backups.filter(|backup| is_wanted(backup, &progress.of) && !backup.copied);
    let mut waiting: Vec<Stamp> = pending.map(|backup| backup.verified).collect();
    let (pending_backups, mut pending_archives) = (waiting.len() as u64, 0);
    for archive in archives_in(state, &progress.of) {
        let copied = progress.archives.get(&archive.at.folder()).copied();
        pending_archives += u64::from(copied.is_none());
        waiting.extend(copied.or(archive.ranges().first().map(|range| range.from)));
    }
    let mut errors = progress.backup_errors.iter().chain(&progress.archive_errors);
    let error = errors.find(|(group, _)| state.groups.get(*group).is_some_and(|group| !group.fenced));
    let gets_audit = audit::pairs(state).any(|(_, known)| known.name == copy.name);
    let audit = gets_audit.then_some(&progress.audit);
    let audit_error = || Some(format!("the audit log: {}", audit?.error.as_ref()?));
    let oldest = waiting.into_iter().chain(audit.and_then(|audit| audit.behind_since)).min();
    Some(Lag {
        pending_backups,
        pending_archives,
        pending_audit_records: audit.is_some_and(|audit| audit.coverage != Coverage::Complete),
        behind_ms: oldest.map_or(0, |since| now.millis_since(since.max(copy.added))),
        error: error.map(|(group, error)| format!("group {group}: {error}")).or_else(audit_error),
    })
}

/// Finds an expired backup that must be kept, because the copy would otherwise have no usable backup of the tenant.
///
/// That is the case when the tenant has unexpired backups, but none of them has been copied yet. The function then
/// returns the newest backup that has been copied.
pub(crate) fn last_in_copy<'a, R>(reviewed: &[(&'a Backup, Option<R>)]) -> Option<&'a Backup> {
    let usable = || reviewed.iter().filter(|(backup, _)| backup.protects());
    let mut kept = usable().filter(|(_, reason)| reason.is_some()).peekable();
    if kept.peek().is_none() || kept.any(|(backup, _)| backup.copied) {
        return None;
    }
    let copied = usable().map(|(backup, _)| *backup).filter(|backup| backup.copied);
    copied.max_by_key(|backup| backup.data_time)
}

/// Whether a report contains enough new information to be written to the Raft log.
pub fn is_news(state: &State, report: &Report) -> bool {
    let Some(Share { group, progress, .. }) = share_of(state, report) else {
        return false;
    };
    let (errors, has_advanced) = match &report.round {
        Round::Backups { copied, lost } => {
            let starts = !progress.is_started && report.error.is_none();
            (&progress.backup_errors, starts || copied.len() + lost.len() > 0)
        }
        Round::Archives { folders, as_of } => {
            let is_due = |folder| {
                let known = progress.archives.get(folder);
                known.is_none_or(|known| as_of.millis_since(*known) >= REFRESH_MS)
            };
            (&progress.archive_errors, folders.iter().any(is_due))
        }
    };
    has_advanced || errors.get(&group.name) != report.error.as_ref()
}

pub(crate) fn report(state: &mut State, at: Stamp, report: Report) -> Result<Change, Refusal> {
    let Some(share) = share_of(state, &report) else {
        return Ok(Change::none());
    };
    let (group, mut progress) = (share.group.name.clone(), share.progress.clone());
    let errors = match report.round {
        Round::Backups { copied, lost } => {
            let has_lost = share.backups().any(|(_, b)| b.copied && lost.contains(&b.at.id));
            let done = share.backups().filter(|(_, b)| copied.contains(&b.at.id));
            let done: Vec<_> = done.map(|(tenant, b)| (tenant.clone(), b.at.clone())).collect();
            // If the copy has lost one backup, it may have lost others, so mark every backup as not copied. Agents
            // will skip the backups that are still in the copy.
            if has_lost {
                forget_copied(state, &progress.of);
                progress.archives.clear();
            }
            progress.is_started |= report.error.is_none() || !done.is_empty();
            for (tenant, copied) in done {
                crate::backup::edit(state, &tenant, |catalog| {
                    let backups = catalog.backups.iter_mut().filter(|backup| backup.at == copied);
                    backups.for_each(|backup| backup.copied = true);
                });
            }
            &mut progress.backup_errors
        }
        Round::Archives { folders, as_of } => {
            let own = share.archives().map(|archive| archive.at.folder());
            let done = own.filter(|folder| folders.contains(folder));
            progress.archives.extend(done.map(|folder| (folder, as_of.min(at))));
            let existing: BTreeSet<_> = archives_in(state, &progress.of).map(|a| a.at.folder()).collect();
            progress.archives.retain(|folder, _| existing.contains(folder));
            &mut progress.archive_errors
        }
    };
    match report.error {
        Some(error) => errors.insert(group, error),
        None => errors.remove(&group),
    };
    state.store_copies.insert(report.store.clone(), progress);
    Ok(changed(&report.store))
}

/// The change that records progress in copying to a store.
pub(crate) fn changed(copy: &Name) -> Change {
    Change::of(AuditResource::StoreCopy(copy.clone()))
}

/// Validates `order.copy_of`. If the store being added is a copy, returns its original. An existing store cannot
/// change from a copy to an original, or the reverse.
pub(crate) fn validate<'a>(state: &'a State, command: &store::Add) -> Result<Option<&'a Store>, Refusal> {
    let refuse = |why: String| Err(Refusal::field("copy_of", why));
    let original = match (state.backup_stores.contains_key(&command.name), &command.copy_of) {
        (true, wanted) => match original_of(state, &command.name) {
            known if wanted.is_none() || wanted.as_ref() == known.map(|store| &store.name) => known,
            _ => return Err(Refusal::AlreadyExists(format!("backup store {}", command.name))),
        },
        (false, None) => None,
        (false, Some(wanted)) => {
            let original = store::get(state, wanted)?;
            if original.region != command.region {
                return refuse(format!("store {wanted} is in region {}", original.region));
            }
            if state.store_copies.contains_key(wanted) {
                return refuse(format!("store {wanted} is a copy itself"));
            }
            if let Some(copy) = copy_of(state, wanted) {
                return refuse(format!("store {wanted} has a copy already: {}", copy.name));
            }
            let endpoint = |s3: &Option<store::S3>| s3.as_ref().map(|s3| s3.endpoint.clone());
            let mut stores = state.backup_stores.values();
            if let Some(same) =
                stores.find(|s| s.url == command.url && endpoint(&s.s3) == endpoint(&command.s3))
            {
                let why = format!("is that of store {}; a copy needs a place of its own", same.name);
                return Err(Refusal::field("url", why));
            }
            // An old agent would not copy backups, and would not delete expired backups from the copy.
            let groups = state.groups.values().filter(|g| g.region == command.region && !g.fenced);
            let mut members = groups.flat_map(|group| &group.members);
            if let Some(old) = members.find(|member| !store::check::is_capable(member)) {
                return Err(Refusal::AgentTooOld {
                    agent: old.name.clone(),
                    step: store::check::CAPABILITY.to_owned(),
                });
            }
            Some(original)
        }
    };
    if original.is_some() && command.pitr_days.is_some() {
        // Released wording. Users see: "a copy inherits its point-in-time window; set it on the original store".
        let why = "a copy has the window of its original; change that one";
        return Err(Refusal::field("pitr_days", why));
    }
    Ok(original)
}

/// Records that a store was added or changed, and keeps a copy's point-in-time window equal to its original's.
pub(crate) fn added(state: &mut State, store: &Store, original: Option<Name>) {
    if let Some(of) = original {
        state.store_copies.entry(store.name.clone()).or_insert(StoreCopy {
            of,
            is_started: false,
            archives: BTreeMap::new(),
            backup_errors: BTreeMap::new(),
            archive_errors: BTreeMap::new(),
            audit: audit::Progress::default(),
        });
    }
    if let Some(mut copy) = copy_of(state, &store.name).cloned() {
        copy.pitr_days = store.pitr_days;
        state.backup_stores.insert(copy.name.clone(), copy);
    }
}

/// Handles the removal of a store. If the store has a copy, the copy takes the store's place. The backups, WAL
/// archives and audit records that were already copied are reassigned to the copy.
pub(crate) fn removed(state: &mut State, at: Stamp, store: &Store) {
    if let Some(progress) = state.store_copies.remove(&store.name) {
        forget_copied(state, &progress.of);
    }
    let Some(mut copy) = copy_of(state, &store.name).cloned() else {
        return;
    };
    audit::take_over(state, at, store, &copy);
    let progress = state.store_copies.remove(&copy.name);
    let folders = progress.map(|progress| progress.archives).unwrap_or_default();
    edit_copied(state, &store.name, |backup| {
        (backup.at.store, backup.copied) = (copy.name.clone(), false);
    });
    for (group, mut archives) in state.wal_archives.clone() {
        for archive in &mut archives {
            if archive.at.store == store.name && folders.contains_key(&archive.at.folder()) {
                archive.at.store = copy.name.clone();
            }
        }
        state.wal_archives.insert(group, archives);
    }
    copy.revision = store.revision;
    state.backup_stores.insert(copy.name.clone(), copy);
}

/// The part of a store that one group is responsible for copying. Each group copies its own WAL archives and its
/// tenants' backups.
///
/// Groups that are fenced, removed or in another region copy nothing. Their data is copied by the region's first
/// unfenced group, in name order.
struct Share<'a> {
    state: &'a State,
    group: &'a Group,
    original: &'a Store,
    copy: &'a Store,
    progress: &'a StoreCopy,
}

fn shares<'a>(state: &'a State, agent: &Name) -> impl Iterator<Item = Share<'a>> + use<'a> {
    let group = state.group_of_agent(agent);
    let group = group.filter(|group| !group.fenced && state.is_primary(group, agent));
    state.store_copies.iter().filter_map(move |(name, progress)| {
        let share = Share {
            state,
            group: group?,
            original: state.backup_stores.get(&progress.of)?,
            copy: state.backup_stores.get(name)?,
            progress,
        };
        (share.group.region == share.copy.region).then_some(share)
    })
}

fn share_of<'a>(state: &'a State, report: &Report) -> Option<Share<'a>> {
    shares(state, &report.agent).find(|share| share.copy.name == report.store)
}

impl<'a> Share<'a> {
    /// The backups in this share, each with the tenant whose catalog lists it.
    fn backups(&self) -> impl Iterator<Item = (&'a TenantId, &'a Backup)> + use<'a> {
        let (state, original) = (self.state, &self.original.name);
        let tenants: Vec<&TenantId> = match self.is_first() {
            true => {
                let group_of = |id| state.tenants.get(id).map(|tenant| &tenant.placement.group);
                let ids = state.backups.keys();
                ids.filter(|id| group_of(*id).is_none_or(|group| !self.is_another_copier(group))).collect()
            }
            false => state.placed.get(&self.group.name).into_iter().flatten().collect(),
        };
        let catalogs = tenants.into_iter().filter_map(|id| Some((id, state.backups.get(id)?)));
        catalogs
            .flat_map(|(id, catalog)| catalog.backups.iter().map(move |backup| (id, backup)))
            .filter(move |(_, backup)| is_wanted(backup, original))
    }

    fn archives(&self) -> impl Iterator<Item = &'a Archive> {
        let is_first = self.is_first();
        archives_in(self.state, &self.original.name).filter(move |archive| {
            archive.at.group == self.group.name || (is_first && !self.is_another_copier(&archive.at.group))
        })
    }

    fn is_first(&self) -> bool {
        !self.state.groups.keys().any(|name| *name < self.group.name && self.is_another_copier(name))
    }

    fn is_another_copier(&self, name: &Name) -> bool {
        let group = self.state.groups.get(name);
        group.is_some_and(|g| g.name != self.group.name && g.region == self.group.region && !g.fenced)
    }
}

fn is_wanted(backup: &Backup, original: &Name) -> bool {
    backup.at.store == *original && backup.status == Status::Verified
}

fn archives_in<'a>(state: &'a State, store: &'a Name) -> impl Iterator<Item = &'a Archive> {
    let all = state.wal_archives.values().flatten();
    all.filter(move |archive| archive.at.store == *store && !archive.ranges().is_empty())
}

fn forget_copied(state: &mut State, original: &Name) {
    edit_copied(state, original, |backup| backup.copied = false);
}

fn edit_copied(state: &mut State, original: &Name, change: impl Fn(&mut Backup)) {
    let is_copied = |backup: &Backup| backup.copied && backup.at.store == *original;
    for (tenant, catalog) in state.backups.clone() {
        if catalog.backups.iter().any(is_copied) {
            crate::backup::edit(state, &tenant, |catalog| {
                catalog.backups.iter_mut().filter(|b| is_copied(b)).for_each(&change);
            });
        }
    }
}
