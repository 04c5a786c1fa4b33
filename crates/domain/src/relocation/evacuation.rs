//! Evacuations, which take a group's tenants to other groups. A drain or an upgrade moves the tenants. A recovery
//! restores the tenants of a lost group.
//!
//! An evacuation is a list of tenants. The leader proposes [`Advance`] whenever [`due`] names a group. Each `Advance`
//! records the operations that have ended and starts at most one more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::consequences;
use super::list_archive;
use super::online::Options;
use super::survey::{self, Survey};
use super::trial;
use super::unknown_databases::{self, Listing};
use super::upgrade::{Check, Upgrade};
use super::whole_server::{self, ServerRestore};
use crate::backup;
use crate::backup::deleted::marker;
use crate::backup::restore::differences::Accept;
use crate::backup::restore::{self, Source, interrupted, window};
use crate::backup::wal_archive::ArchiveRef;
use crate::cluster::version::RELEASE_0_5;
use crate::group::MemberStatus;
use crate::ids::{OperationId, Stamp, TenantId};
use crate::machine::audit_resource::AuditResource;
use crate::machine::operation::{self, Operation, SchedulingOptions, Status, Task};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::relocation::move_tenant;
use crate::schema::migration::scratch;
use crate::tenant::Tenant;
use crate::values::{Name, Slug};

/// An agent reports this code if it has replayed a WAL archive to the end and found no complete database for the
/// tenant.
pub const NOT_IN_ARCHIVE: &str = "NOT_IN_ARCHIVE";
/// An agent reports this code if the store lacks a file that the replay of a WAL archive needs.
pub const WAL_MISSING: &str = "WAL_MISSING";
/// The maximum number of tenants that are recovered at once. A drain moves one tenant at a time.
const CONCURRENT_RECOVERIES: usize = 4;

/// The kind of evacuation, with its options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Plan {
    Drain {
        /// The target group's name. If no group has this name, it is read as a region's name. `None` means the region
        /// of the drained group.
        to: Option<Name>,
    },
    Recover(Recovery),
    Upgrade(Upgrade),
}

/// How to recover a lost group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Recovery {
    pub to: Name,
    /// The preferred method. If it is not possible, the next is tried, in the order `Server`, `Archive`, `Backup`.
    pub method: Method,
    /// The time to recover to, in microseconds since the Unix epoch. `None` means the end of the WAL archive.
    pub micros: Option<i64>,
}

/// How a tenant's database gets to its new group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Method {
    Move,
    /// pgBackRest restores the whole server, which includes the database.
    Server,
    /// A scratch server replays the WAL archive. The database is dumped from there and loaded on the target.
    Archive,
    Backup,
    /// A trial load. A copy of the database is loaded on the target as a test, before an upgrade moves any tenant.
    Trial,
}

/// A group's last drain, upgrade or recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Evacuation {
    pub plan: Plan,
    pub accept_differences: Accept,
    pub actor: String,
    pub started: Stamp,
    pub ended: Option<Stamp>,
    /// The tenants, in the order in which their operations start.
    pub tenants: Vec<Entry>,
    /// Set if the whole server is restored.
    pub server: Option<ServerRestore>,
    /// Why the recovery does not use a whole-server restore although its plan allows that method. `None` in all other
    /// cases.
    pub why_not_server: Option<String>,
    /// Why the evacuation has stopped. Its remaining tenants are then not moved or recovered.
    pub stopped: Option<String>,
    /// What an upgrade found when it compared the two groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<Check>,
    /// How the tenants are moved. `None` means offline moves, the only kind before cluster version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<Options>,
    /// How the lost group's WAL archive differs from the registry. A recovery makes this comparison only if the
    /// registry was restored from a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listing: Option<Listing>,
    /// The last operation that replayed an archive only to list its databases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listing_operation: Option<OperationId>,
    /// Set if the recovery looks for each tenant's newest state. Until the survey is done, `server` and the tenants'
    /// methods are only predictions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub survey: Option<Survey>,
}

/// One tenant of an evacuation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    pub tenant: TenantId,
    pub slug: Slug,
    pub method: Method,
    pub progress: Progress,
    pub operation: Option<OperationId>,
    pub to: Option<Name>,
    /// For a recovery: the time up to which the database contains commits.
    pub data_time: Option<Stamp>,
    /// The size of the tenant's database when the evacuation started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured_bytes: Option<u64>,
    /// What the operator must know about the source that the survey chose.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The status of one tenant in an evacuation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Progress {
    Waiting,
    Running,
    Done,
    /// The tenant's operation could not start.
    Refused(Box<Refusal>),
    Failed {
        is_undone: bool,
        reason: String,
        detail: String,
    },
    /// The registry was restored from a backup that predates this tenant's deletion. The recovery found out that the
    /// tenant had been deleted, so the registry deleted it again.
    Deleted {
        is_erased: bool,
    },
}

/// Starts an evacuation. Repeating this command while the evacuation runs changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub group: Name,
    pub plan: Plan,
    pub accept_differences: Accept,
    /// The tenants to evacuate. An empty list means all of the group's tenants.
    pub tenants: Vec<TenantId>,
    /// How the tenants are moved. `None` means offline moves, the only kind before cluster version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<Options>,
    /// The sizes of the databases, as their agent last reported them. Set only if `options` is set.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub measured_bytes: BTreeMap<TenantId, u64>,
}

/// The leader's order to continue an evacuation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Advance {
    pub group: Name,
    /// The id of the operation that this command may start.
    pub operation: OperationId,
}

/// Cancels an evacuation, so that it starts no more operations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cancel {
    pub group: Name,
}

pub(crate) fn start(state: &mut State, at: Stamp, actor: &str, command: Start) -> Result<Change, Refusal> {
    let group = state.group(&command.group)?;
    command.options.unwrap_or_default().check()?;
    let tenants = selected_tenants(state, &command);
    if let Some(running) = open(state, &command.group) {
        let is_listed = |id: &TenantId| running.tenants.iter().any(|entry| entry.tenant == *id);
        let is_same = running.plan == command.plan
            && running.accept_differences == command.accept_differences
            && running.options.unwrap_or_default() == command.options.unwrap_or_default();
        if is_same && running.stopped.is_none() && command.tenants.iter().all(is_listed) {
            return Ok(Change::none());
        }
        // A recovery may replace a drain or an upgrade, which cannot finish once its group is lost.
        if !(group.fenced
            && matches!(
                (&running.plan, &command.plan),
                (Plan::Drain { .. } | Plan::Upgrade(_), Plan::Recover(_))
            ))
        {
            let name = &command.group;
            return Err(Refusal::AlreadyExists(format!(
                "an upgrade, drain or recovery of group {name} (see `reeve group progress {name}` and `reeve group cancel {name}`)"
            )));
        }
    }
    let mut evacuation = Evacuation {
        tenants: tenants?.iter().map(|t| Entry::new(t, &command)).collect(),
        plan: command.plan.clone(),
        accept_differences: command.accept_differences,
        actor: actor.to_owned(),
        started: at,
        ended: None,
        server: None,
        why_not_server: None,
        stopped: None,
        options: command.options,
        listing: None,
        listing_operation: None,
        survey: None,
        checks: match &command.plan {
            Plan::Upgrade(upgrade) => upgrade.check(state, group, command.options.unwrap_or_default())?,
            Plan::Drain { .. } | Plan::Recover(_) => Vec::new(),
        },
    };
    if let Plan::Recover(recovery) = &command.plan {
        state.group(&recovery.to)?;
        if !group.fenced {
            let why = format!("is not fenced; if it is lost, run `reeve group fence {}`", group.name);
            return Err(Refusal::field("group", why));
        }
        // Keep the previous recovery's listing, which names the archived databases that the registry does not know. A
        // repeated recovery must still report them, even if it has no tenants left to recover.
        evacuation.listing = state.evacuations.get(&command.group).and_then(|former| former.listing.clone());
        if state.cluster.version >= RELEASE_0_5 {
            scratch::remove_lost(state, at, &command.group);
        }
        for entry in &evacuation.tenants {
            if state.tenant(&entry.tenant)?.placement.group == command.group {
                interrupted::settle(state, at, &entry.tenant);
            }
        }
        survey::begin(state, at, &command.group, recovery, &mut evacuation);
        whole_server::choose(state, at, &command.group, recovery, &mut evacuation)?;
    }
    if matches!(&command.plan, Plan::Upgrade(upgrade) if !upgrade.trial_only) {
        state.cordoned.insert(command.group.clone());
    }
    let is_idle =
        evacuation.tenants.is_empty() && list_archive::wanted(state, &command.group, &evacuation).is_none();
    evacuation.ended = is_idle.then_some(at);
    state.evacuations.insert(command.group.clone(), Arc::new(evacuation));
    Ok(changed(&command.group))
}

/// The tenants that the command names, in the given order. If it names no tenant, returns all of the group's tenants,
/// sorted by slug. Scratch tenants are left out.
pub(super) fn selected_tenants<'a>(state: &'a State, command: &Start) -> Result<Vec<&'a Tenant>, Refusal> {
    let mut seen = BTreeSet::new();
    let named = command.tenants.iter().filter(|id| seen.insert(*id));
    let mut tenants: Vec<&Tenant> = named.map(|id| state.tenant(id)).collect::<Result<_, _>>()?;
    if tenants.is_empty() {
        let placed = state.placed.get(&command.group).into_iter().flatten();
        tenants.extend(placed.filter_map(|id| state.tenant(id).ok()));
        tenants.sort_by_key(|tenant| tenant.slug.as_str());
    }
    if state.cluster.version >= RELEASE_0_5 {
        tenants.retain(|tenant| !scratch::is_scratch(state, &tenant.id));
    }
    Ok(tenants)
}

/// The groups for which an [`Advance`] would change something.
pub fn due(state: &State) -> Vec<Name> {
    let is_due = |e: &Evacuation| {
        e.ended.is_none()
            && (e.may_end(state)
                || survey::is_due(state, e)
                || e.next(state).is_some()
                || e.tenants.iter().any(|entry| e.outcome(state, entry).is_some()))
    };
    let all = state.evacuations.iter();
    all.filter(|(_, e)| is_due(e)).map(|(group, _)| group.clone()).collect()
}

pub(crate) fn advance(state: &mut State, at: Stamp, command: &Advance) -> Result<Change, Refusal> {
    if !due(state).contains(&command.group) {
        return Ok(Change::none());
    }
    // Take the evacuation out of State while a tenant's operation is started. As long as the evacuation is in State,
    // it may reserve its target group. That reservation would keep out even the evacuation's own tenants.
    let mut evacuation = remove_from_state(state, &command.group)?;
    evacuation.record_outcomes(state);
    evacuation.review_upgrade();
    let mut started = survey::advance(state, at, &command.group, &mut evacuation, command.operation.clone());
    while let Some(index) = evacuation.next(state).filter(|_| started.is_none()) {
        started = evacuation.start_tenant(state, at, &command.group, index, command.operation.clone());
        evacuation.review_upgrade();
    }
    if started.is_none() && evacuation.is_finished() {
        started =
            list_archive::advance(state, at, &command.group, &mut evacuation, command.operation.clone());
    }
    evacuation.ended = evacuation.may_end(state).then_some(at);
    state.evacuations.insert(command.group.clone(), Arc::new(evacuation));
    Ok(started.unwrap_or_else(|| changed(&command.group)))
}

pub(crate) fn cancel(state: &mut State, at: Stamp, command: &Cancel) -> Result<Change, Refusal> {
    let mut evacuation = remove_from_state(state, &command.group)?;
    if evacuation.ended.is_some() || evacuation.stopped.is_some() {
        return Ok(Change::none());
    }
    let mut change = changed(&command.group);
    if evacuation.awaits_server() {
        let running = evacuation.tenants.iter().find(|e| e.progress == Progress::Running);
        let running = running.and_then(|entry| state.operations.get(entry.operation.as_ref()?));
        if let Some(operation) = running.filter(|o| !o.has_ended()).map(|o| o.id.clone()) {
            let reason = "its group's recovery was cancelled".to_owned();
            let cancelled = operation::cancel(state, at, operation::Cancel { operation, reason })?;
            change = if cancelled.happened { cancelled } else { change };
        }
    } else if evacuation.server.is_some()
        && evacuation.is_target_ready(state)
        && list_archive::running(state, &evacuation).is_none()
        && (evacuation.listing_operation.is_none() || evacuation.survey.is_some())
    {
        // The whole server has already been restored on the target, so it is too late to cancel.
        let why = "its server is restored already, and the last tenants are being taken over; wait for that";
        return Err(Refusal::field("group", why));
    }
    evacuation.stopped = Some("it was cancelled".to_owned());
    state.evacuations.insert(command.group.clone(), Arc::new(evacuation));
    Ok(change)
}

/// Previews a group's evacuation. For each waiting tenant, the result shows the method and target, or the refusal that
/// the tenant would get now.
pub fn preview(state: &State, at: Stamp, group: &Name) -> Result<Evacuation, Refusal> {
    let mut state = state.clone();
    let mut evacuation = remove_from_state(&mut state, group)?;
    for index in 0..evacuation.tenants.len() {
        if evacuation.tenants[index].progress == Progress::Waiting {
            let operation = OperationId::from_random(u64::MAX - index as u64);
            if evacuation.start_tenant(&mut state, at, group, index, operation).is_some() {
                let entry = &mut evacuation.tenants[index];
                (entry.progress, entry.operation) = (Progress::Waiting, None);
            }
        }
    }
    Ok(evacuation)
}

/// A group's last evacuation.
pub fn get<'a>(state: &'a State, group: &Name) -> Result<&'a Evacuation, Refusal> {
    state.group(group)?;
    let found = state.evacuations.get(group).map(Arc::as_ref);
    found.ok_or_else(|| Refusal::OperationNotFound(format!("that drains or recovers group {group}")))
}

/// Whether a group is retired: the group is fenced, it holds no tenant, and no recovery of it is under way. Its servers
/// raise no alerts. Use this only for reporting: the group's WAL archive may still have data that no recovery has read.
pub fn is_retired(state: &State, group: &Name) -> bool {
    state.group(group).is_ok_and(|found| found.fenced)
        && state.databases_in(group) == 0
        && open(state, group).is_none_or(|evacuation| !matches!(evacuation.plan, Plan::Recover(_)))
}

/// Whether a group is fenced, it holds no tenant, and its recovery has ended.
pub fn is_recovered(state: &State, group: &Name) -> bool {
    let is_ended_recovery =
        |evacuation: &Evacuation| matches!(evacuation.plan, Plan::Recover(_)) && evacuation.ended.is_some();
    state.group(group).is_ok_and(|found| found.fenced)
        && state.databases_in(group) == 0
        && get(state, group).is_ok_and(is_ended_recovery)
}

/// A group's evacuation, if it has not ended.
pub(super) fn open<'a>(state: &'a State, group: &Name) -> Option<&'a Evacuation> {
    get(state, group).ok().filter(|evacuation| evacuation.ended.is_none())
}

fn remove_from_state(state: &mut State, group: &Name) -> Result<Evacuation, Refusal> {
    let evacuation = get(state, group)?.clone();
    state.evacuations.remove(group);
    Ok(evacuation)
}

/// Returns `Progress::Deleted` if the tenant's recovery failed because the tenant had been deleted.
fn as_deleted(state: &State, tenant: &TenantId, outcome: &Progress) -> Option<Progress> {
    let Progress::Failed { is_undone: true, reason, .. } = outcome else {
        return None;
    };
    let is_deleted = unknown_databases::is_search_needed(state)
        && state.tombstones.contains_key(tenant)
        && [marker::DELETED, marker::ERASED, NOT_IN_ARCHIVE].contains(&reason.as_str());
    is_deleted.then_some(Progress::Deleted { is_erased: reason == marker::ERASED })
}

fn changed(group: &Name) -> Change {
    Change::of(AuditResource::Evacuation(group.clone()))
}

impl Plan {
    pub(crate) fn action(&self) -> &'static str {
        match self {
            Plan::Drain { .. } => "group.drain",
            Plan::Recover(_) => "group.recover",
            Plan::Upgrade(_) => "group.upgrade",
        }
    }
}

impl Entry {
    fn new(tenant: &Tenant, command: &Start) -> Entry {
        Entry {
            tenant: tenant.id.clone(),
            slug: tenant.slug.clone(),
            method: match &command.plan {
                Plan::Drain { .. } => Method::Move,
                Plan::Recover(recovery) if recovery.method == Method::Backup => Method::Backup,
                Plan::Recover(_) => Method::Archive,
                Plan::Upgrade(_) => Method::Trial,
            },
            progress: Progress::Waiting,
            operation: None,
            to: None,
            data_time: None,
            measured_bytes: command.measured_bytes.get(&tenant.id).copied(),
            warnings: Vec::new(),
        }
    }

    /// The next WAL archive to try for this tenant: the archive of one of its former groups. `None` if the tenant's
    /// last operation read that same archive, or read no archive.
    fn next_archive(&self, state: &State) -> Option<ArchiveRef> {
        let operation = state.operations.get(self.operation.as_ref()?)?;
        let Some(Task::Restore(restore)) = operation.task.as_deref() else {
            return None;
        };
        let (Source::Archive { archive: tried, .. } | Source::Server(ServerRestore { archive: tried, .. })) =
            &restore.source
        else {
            return None;
        };
        window::earlier_archive(state, state.tenant(&self.tenant).ok()?).filter(|earlier| earlier != tried)
    }

    /// Copies the method, the target and `data_time` from the tenant's operation.
    fn update_from(&mut self, operation: &Operation) {
        match operation.task.as_deref() {
            Some(Task::Move(task)) => self.to = Some(task.to.clone()),
            Some(Task::Restore(restore)) => {
                self.data_time = restore.source.data_time();
                if let Source::Backup { .. } = restore.source {
                    self.method = Method::Backup;
                }
            }
            _ => {}
        }
    }
}

impl Evacuation {
    /// Whether a whole-server restore has yet to replace the target's server. While this is true, only the operation
    /// that replaces the server runs.
    pub fn awaits_server(&self) -> bool {
        self.server.as_ref().is_some_and(|server| server.data_time.is_none())
    }

    /// The group that receives the tenants in a recovery or an upgrade.
    pub fn target(&self) -> Option<&Name> {
        match &self.plan {
            Plan::Drain { .. } => None,
            Plan::Recover(recovery) => Some(&recovery.to),
            Plan::Upgrade(upgrade) => Some(&upgrade.to),
        }
    }

    pub(super) fn is_target_fenced(&self, state: &State) -> bool {
        let target = self.target().and_then(|name| state.groups.get(name));
        target.is_some_and(|group| group.fenced)
    }

    pub(super) fn is_target_ready(&self, state: &State) -> bool {
        let Some(group) = self.target().and_then(|name| state.groups.get(name)) else {
            return true;
        };
        let status = group.primary_member().map(|member| member.status);
        let is_up = status == Some(MemberStatus::Ready) && !state.is_silent(&group.primary);
        !group.fenced && state.has_primary(&group.name) && is_up
    }

    fn count(&self, progress: &Progress) -> usize {
        self.tenants.iter().filter(|e| e.progress == *progress).count()
    }

    fn is_finished(&self) -> bool {
        self.count(&Progress::Running) == 0 && (self.stopped.is_some() || self.count(&Progress::Waiting) == 0)
    }

    fn may_end(&self, state: &State) -> bool {
        self.is_finished() && !list_archive::is_awaited(state, self)
    }

    /// The index of the tenant whose operation may start now. While the target is restarting, the tenants wait. If the
    /// target is fenced, the next tenant is still returned, and its operation is then refused.
    fn next(&self, state: &State) -> Option<usize> {
        let concurrency = match self.plan {
            Plan::Recover(_) if !self.awaits_server() => CONCURRENT_RECOVERIES,
            _ => 1,
        };
        let waiting = match &self.plan {
            Plan::Upgrade(upgrade) => upgrade.next(&self.tenants),
            _ if self.count(&Progress::Running) >= concurrency => None,
            _ => self.tenants.iter().position(|e| e.progress == Progress::Waiting),
        };
        let may_start = self.stopped.is_none()
            && !survey::is_open(self)
            && (self.is_target_ready(state) || self.is_target_fenced(state));
        waiting.filter(|_| may_start)
    }

    fn review_upgrade(&mut self) {
        if let (Plan::Upgrade(upgrade), None) = (&self.plan, &self.stopped) {
            self.stopped = upgrade.review(&mut self.tenants);
        }
    }

    /// The outcome of a tenant's operation, if the entry is still marked as running but the operation has ended. A
    /// stuck operation counts as ended, unless it is the operation that restores the whole server. The other tenants
    /// depend on that operation.
    fn outcome(&self, state: &State, entry: &Entry) -> Option<Progress> {
        let id = entry.operation.as_ref().filter(|_| entry.progress == Progress::Running)?;
        let failed = |is_undone, reason: &str, detail: &str| Progress::Failed {
            is_undone,
            reason: reason.to_owned(),
            detail: operation::clip_line(detail),
        };
        let Some(operation) = state.operations.get(id) else {
            return Some(failed(false, "", "its outcome was not recorded; see `reeve op get`"));
        };
        match operation.status {
            Status::Done => Some(Progress::Done),
            Status::Undone => Some(failed(true, &operation.reason, &operation.detail)),
            Status::Stuck if operation.has_ended() || !self.awaits_server() => {
                Some(failed(false, &operation.reason, &operation.detail))
            }
            _ if self.is_target_fenced(state) => Some(failed(false, "", "the target group was fenced")),
            _ => None,
        }
    }

    fn record_outcomes(&mut self, state: &State) {
        // A survey has already weighed the other sources.
        let tries_other_sources =
            self.survey.is_none() && matches!(self.plan, Plan::Recover(Recovery { micros: None, .. }));
        for index in 0..self.tenants.len() {
            let Some(outcome) = self.outcome(state, &self.tenants[index]) else {
                continue;
            };
            if self.awaits_server() {
                let why = "the server was not restored";
                self.stopped.get_or_insert_with(|| why.to_owned());
            }
            let entry = &mut self.tenants[index];
            if let Some(operation) = entry.operation.as_ref().and_then(|id| state.operations.get(id)) {
                entry.update_from(operation);
            }
            let is_absent = matches!(&outcome, Progress::Failed { is_undone: true, reason, .. } if reason == NOT_IN_ARCHIVE);
            entry.progress = as_deleted(state, &entry.tenant, &outcome).unwrap_or(outcome);
            if !is_absent || !tries_other_sources || matches!(entry.progress, Progress::Deleted { .. }) {
                continue;
            }
            if entry.next_archive(state).is_some() {
                (entry.method, entry.progress) = (Method::Archive, Progress::Waiting);
            } else if backup::find(state, &entry.tenant, None).is_ok() {
                (entry.method, entry.progress) = (Method::Backup, Progress::Waiting);
            }
        }
    }

    /// Starts one tenant's operation, or records why it was refused.
    fn start_tenant(
        &mut self,
        state: &mut State,
        at: Stamp,
        group: &Name,
        index: usize,
        operation: OperationId,
    ) -> Option<Change> {
        // Work on a copy, because an operation may be refused after it has changed State.
        let mut next = state.clone();
        let started = self.open_operation(&mut next, at, group, &self.tenants[index], operation.clone());
        let (target, awaits_server) = (self.target().cloned(), self.awaits_server());
        let entry = &mut self.tenants[index];
        match started {
            Ok(change) => {
                *state = next;
                entry.to = target;
                (entry.progress, entry.operation) = (Progress::Running, Some(operation.clone()));
                entry.update_from(state.operations.get(&operation)?);
                Some(change)
            }
            Err(refusal) => {
                entry.progress = Progress::Refused(Box::new(refusal));
                let needs_server = |e: &Entry| e.method == Method::Server && e.progress == Progress::Waiting;
                if awaits_server && !self.tenants.iter().any(needs_server) {
                    self.server = None;
                }
                None
            }
        }
    }

    /// The options of each move. By starting an upgrade, the operator has chosen the target's major version.
    fn move_options(&self, state: &State) -> Option<Options> {
        if !matches!(self.plan, Plan::Upgrade(_)) || !consequences::are_checked(state) {
            return self.options;
        }
        Some(Options { allow_major_upgrade: true, ..Options::or_offline(self.options) })
    }

    fn open_operation(
        &self,
        state: &mut State,
        at: Stamp,
        group: &Name,
        entry: &Entry,
        operation: OperationId,
    ) -> Result<Change, Refusal> {
        let tenant = state.tenant(&entry.tenant)?;
        if tenant.placement.group != *group {
            return Err(tenant.wrong_state(&format!("it is on group {}", tenant.placement.group)));
        }
        match &self.plan {
            Plan::Upgrade(upgrade) if entry.method == Method::Trial => {
                let command = trial::Start {
                    tenant: entry.tenant.clone(),
                    operation,
                    to: upgrade.to.clone(),
                    accept_differences: self.accept_differences.with_other_settings(
                        self.options.is_some_and(|options| options.allow_other_settings),
                    ),
                };
                trial::start(state, at, &self.actor, command)
            }
            Plan::Drain { .. } | Plan::Upgrade(_) => {
                let command = move_tenant::Start {
                    tenant: entry.tenant.clone(),
                    operation,
                    to: match &self.plan {
                        Plan::Drain { to } => to.clone(),
                        _ => self.target().cloned(),
                    },
                    accept_differences: self.accept_differences,
                    turn: SchedulingOptions { queue: true, ..SchedulingOptions::default() },
                    options: self.move_options(state),
                    measured_bytes: entry.measured_bytes,
                };
                move_tenant::start(state, at, &self.actor, command)
            }
            Plan::Recover(recovery) => {
                let source = match (&self.server, entry.method, recovery.micros) {
                    (Some(server), Method::Server, _) => Some(Source::Server(server.clone())),
                    (_, _, Some(micros)) => Some(whole_server::source_at(state, tenant, micros, &operation)?),
                    _ if self.survey.as_ref().is_some_and(|survey| survey.is_done) => {
                        survey::source(state, group, self, tenant, &operation)?
                    }
                    (_, Method::Archive, None) => entry
                        .next_archive(state)
                        .map(|archive| Source::archive(state, tenant, archive, None, &operation))
                        .transpose()?,
                    _ => None,
                };
                let command = restore::Recover {
                    tenant: entry.tenant.clone(),
                    operation,
                    from: group.clone(),
                    to: recovery.to.clone(),
                    from_backup: entry.method == Method::Backup,
                    accept_differences: self.accept_differences,
                };
                restore::recover(state, at, &self.actor, command, source)
            }
        }
    }
}
