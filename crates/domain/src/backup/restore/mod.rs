//! The operations that load a database under another name, verify it, and swap it in.
//!
//! ```text
//! restore:                            [take_backup] ─► load_database ─► swap_database
//! undo:                                                                 swap_database
//! clone, undelete, import, recover:   create roles, an empty database and HBA rules ─► restore ─► checks ─► activate
//! ```
//! An import can keep applying its source's changes after the dump. It then runs `receive_changes` and `finish_copy`
//! instead of `swap_database`.
//!
//! To restore to a point in time, `take_backup` first replays the WAL on a scratch server and takes an ordinary backup
//! there.

pub mod differences;
pub(crate) mod interrupted;
pub mod older_schema;
pub(crate) mod onboarding;
pub mod placement;
pub mod reclaim;
pub mod sequences;
pub mod window;

use std::fmt;

use serde::{Deserialize, Serialize};

use self::differences::Accept;
use self::older_schema::{OLDER_SCHEMA, OlderSchema};
use super::deleted::{self, Identity, Profile, marker};
use super::take::Take;
use super::wal_archive::ArchiveRef;
use super::{Backup, BackupRef, KeptDatabase, policy, verify};
use crate::backup::mask::{self, Masking};
use crate::backup::wal_archive::deleted_tenants;
use crate::cluster::version::RELEASE_0_5;
use crate::group::external::features::{self, Feature};
use crate::group::{self, encryption};
use crate::ids::{BackupId, OperationId, Stamp, TenantId};
use crate::machine::operation::task::{self, NewTask, Next, Workflow};
use crate::machine::operation::{
    self, Executor, Goal, Kind, Operation, SchedulingOptions, Status, StepResult, Task,
};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::relocation::online::{Online, Options, SwitchMode};
use crate::relocation::unknown_databases;
use crate::relocation::whole_server::{ADOPTION, ServerRestore};
use crate::tenant::{self, Create, Tenant, adoption, database_settings, profile};
use crate::values::{Name, Slug};

/// A restore keeps the database that it replaces. This is the maximum number of such databases per tenant. Each is a
/// full copy on its group's disks.
pub const KEPT_MAX: usize = 8;
/// The tenant that a rehearsal of an import creates expires after this many days.
pub const REHEARSAL_DAYS: u64 = 7;

/// The backup or the point in time that a person asks to restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Point {
    Latest,
    Backup(BackupId),
    /// Microseconds since the Unix epoch.
    Time(i64),
    /// The latest time to which the WAL archive can restore the tenant.
    LatestTime,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Point::Latest => f.write_str("the latest backup"),
            Point::LatestTime => f.write_str("the latest time"),
            Point::Backup(id) => write!(f, "backup {id}"),
            Point::Time(micros) => f.write_str(&Stamp(micros.unsigned_abs() / 1_000).rfc3339()),
        }
    }
}

/// Where the database comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Source {
    Backup {
        backup: BackupRef,
        data_time: Stamp,
    },
    /// A group's WAL archive, up to a time in microseconds since the Unix epoch, or to its end.
    Archive {
        archive: ArchiveRef,
        micros: Option<i64>,
        take: Take,
        /// If true, an archive that ends before `micros` is restored to its end.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        or_end: bool,
    },
    /// A dump that the operation's actor sends to the agent.
    Upload {
        schema_version: Option<u32>,
    },
    /// A database that an earlier restore replaced.
    Kept(KeptDatabase),
    /// The whole server of a lost group. It replaces the target group's server.
    Server(ServerRestore),
    /// A database that is already on the tenant's server, under the tenant's id.
    InPlace,
}

/// What the loaded database is for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Purpose {
    /// It replaces the tenant's current database. The replaced database is kept under another name.
    Replace,
    /// It becomes a new tenant's database. It comes from a dump, or from a backup of the given tenant.
    NewTenant(Option<TenantId>),
    /// It becomes the database of a new tenant that replaces the given deleted tenant.
    Undelete(TenantId),
    /// It recovers a tenant from the lost group `from`. If the operation fails, the tenant is placed on `from` again,
    /// and its status is reset to `status`. A tenant that was `Provisioning` becomes active if the operation succeeds.
    Recover { from: Name, status: tenant::Status },
    /// It becomes the database of a tenant that the registry did not know. See [`reclaim`].
    Reclaim,
}

/// A restore in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    pub source: Source,
    pub purpose: Purpose,
    pub loaded: Option<Loaded>,
    #[serde(default, skip_serializing_if = "Accept::is_nothing")]
    pub accept_differences: Accept,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub masking: Option<Box<Masking>>,
    /// Set for an import whose client applies the source's changes after the dump.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follow: Option<Box<Online>>,
    /// See [`Replace::refuses_older_schema`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_older_schema: bool,
    /// See [`Replace::refuses_reused_ids`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_reused_ids: bool,
}

/// The result of the step `load_database`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Loaded {
    pub schema_version: u32,
    pub schema_checksum: String,
    /// The connection limit that a reclaimed database was given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connections: Option<u32>,
    pub rows: u64,
    /// The differences that were accepted. If there are many, only the first few are kept.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<String>,
    /// Schema versions that the database has applied after a gap in its migration history.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub later_versions: Vec<u32>,
    /// How the database's settings differ from those that the registry has for it. An empty value stands for none.
    #[serde(default, skip_serializing_if = "database_settings::DatabaseSettings::is_empty")]
    pub settings: database_settings::DatabaseSettings,
}

/// Replaces a tenant's database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replace {
    pub tenant: TenantId,
    pub operation: OperationId,
    /// The caller accepts the loss of the database's replication slots.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drop_slots: bool,
    pub point: Point,
    /// The tenant's slug, typed as confirmation.
    pub confirm: String,
    pub turn: SchedulingOptions,
    #[serde(default, skip_serializing_if = "Accept::is_nothing")]
    pub accept_differences: Accept,
    /// Stop before the swap if the loaded database has an older schema version than the tenant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_older_schema: bool,
    /// Stop before the swap if a sequence cannot be advanced to its position in the replaced database.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_reused_ids: bool,
}

/// Swaps the most recently replaced database back in. The current database is then kept as a replaced database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Undo {
    pub tenant: TenantId,
    pub operation: OperationId,
    /// The caller accepts the loss of the database's replication slots.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drop_slots: bool,
    /// The tenant's slug, typed as confirmation.
    pub confirm: String,
    pub turn: SchedulingOptions,
    /// See [`Replace::refuses_reused_ids`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_reused_ids: bool,
}

/// Restores an existing or deleted tenant into a new tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CloneTenant {
    pub original: TenantId,
    pub point: Point,
    pub slug: Slug,
    pub identity: Identity,
    #[serde(default, skip_serializing_if = "Accept::is_nothing")]
    pub accept_differences: Accept,
}

/// Creates a tenant from a dump.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Import {
    pub create: Create,
    /// `None`: the version is read from the dump's migration history.
    pub schema_version: Option<u32>,
    #[serde(default, skip_serializing_if = "Accept::is_nothing")]
    pub accept_differences: Accept,
    /// Set if the client applies the source's changes after the dump.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follow: Option<SwitchMode>,
    /// The tenant is a copy that expires.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rehearsal: bool,
}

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

pub(super) fn replace(state: &mut State, at: Stamp, actor: &str, order: Replace) -> Result<Change, Refusal> {
    state.tenant(&order.tenant)?.check_confirmed(&order.confirm)?;
    let source = Source::at(state, at, &order.tenant, &order.point, &order.operation)?;
    let mut restore = Restore::new(source, Purpose::Replace).accepting(order.accept_differences);
    restore.refuses_older_schema = order.refuses_older_schema;
    restore.refuses_reused_ids = order.refuses_reused_ids;
    restore.start(state, at, actor, order.operation, order.tenant, order.turn)
}

pub(super) fn undo(state: &mut State, at: Stamp, actor: &str, order: Undo) -> Result<Change, Refusal> {
    let tenant = state.tenant(&order.tenant)?;
    tenant.check_confirmed(&order.confirm)?;
    let mut restore = Restore::new(Source::Kept(last_kept(state, tenant)?.clone()), Purpose::Replace);
    restore.refuses_reused_ids = order.refuses_reused_ids;
    restore.start(state, at, actor, order.operation, order.tenant, order.turn)
}

/// The database that an undo would bring back.
pub fn last_kept<'a>(state: &'a State, tenant: &Tenant) -> Result<&'a KeptDatabase, Refusal> {
    let last = state.backups.get(&tenant.id).and_then(|c| c.kept.last());
    // A database that a move left behind cannot be swapped in: it has lost its owner and its grants.
    last.filter(|kept| Some(kept.replaced) > window::arrival(state, &tenant.id))
        .filter(|kept| kept.group == tenant.placement.group && !kept.dropping)
        .ok_or_else(|| {
            tenant.wrong_state("it has no replaced database to bring back; restore a backup instead")
        })
}

pub(crate) fn clone_tenant(
    state: &mut State,
    at: Stamp,
    actor: &str,
    order: CloneTenant,
    masking: Option<Box<Masking>>,
) -> Result<Change, Refusal> {
    let source = Source::at(state, at, &order.original, &order.point, &order.identity.operation)?;
    let mut profile = Profile {
        display_name: order.slug.to_string(),
        slug: order.slug,
        claims: Vec::new(),
        // Rollouts leave a copy out anyway, and a pin would keep it from trying the next migration.
        pinned: None,
        ..Profile::of(state, &order.original)?
    };
    // The copy keeps the original's labels only if policies exist. A policy may use those labels to protect the
    // original's data, and must protect the copy too.
    if !state.policies.are_in_force() {
        profile.labels.clear();
    }
    let create = profile.into_create(order.identity);
    let restore = Restore { masking, ..Restore::new(source, Purpose::NewTenant(Some(order.original))) };
    into_new_tenant(state, at, actor, create, restore.accepting(order.accept_differences))
}

pub(super) fn import(state: &mut State, at: Stamp, actor: &str, order: Import) -> Result<Change, Refusal> {
    let channel = &order.create.channel;
    let newest = state.schemas.get(channel).map(|pushed| pushed.versions.len());
    if let Some((version, newest)) = order.schema_version.zip(newest).filter(|(v, n)| *v as usize > *n) {
        let newest = crate::schema::migration::version_names::label(state, channel, newest as u32);
        let why = format!("channel {channel} has no version {version}; its newest is {newest}");
        return Err(Refusal::field("import.schema_version", why));
    }
    if order.rehearsal && order.follow.is_some() {
        return Err(Refusal::field("import.rehearsal", "cannot follow, because that would close the source"));
    }
    let source = Source::Upload { schema_version: order.schema_version };
    let mut restore = Restore::new(source, Purpose::NewTenant(None)).accepting(order.accept_differences);
    restore.follow =
        order.follow.map(|switch_mode| Online::new(Options { switch_mode, ..Options::default() }));
    // Mark the copy first, so that the new tenant gets no stream from its channel.
    if order.rehearsal {
        let (id, expires) = (&order.create.id, Some(at.plus_millis(REHEARSAL_DAYS * 86_400_000)));
        let copy = mask::copy::TenantCopy { original: id.clone(), masked: false, expires };
        state.masks.copies.insert(id.clone(), copy);
        mask::copy::mark(state, id);
    }
    into_new_tenant(state, at, actor, order.create, restore)
}

pub(super) fn into_new_tenant(
    state: &mut State,
    at: Stamp,
    actor: &str,
    mut create: Create,
    restore: Restore,
) -> Result<Change, Refusal> {
    use crate::tenant::profile::registered::Registered;
    let inherited = match &restore.purpose {
        Purpose::NewTenant(Some(original)) => Some(Registered::of(state, original).for_copy()),
        Purpose::Undelete(original) => Some(Registered::of(state, original)),
        _ => None,
    };
    if let Some(inherited) = &inherited {
        create.encrypted = inherited.encrypted;
    }
    let (tenant, operation, scheduling) = (create.id.clone(), create.operation.clone(), create.turn);
    // If none of the tenant's regions has a group that can host the copy, use the region that the original is in now.
    // The original may have been recovered there after its home region was lost.
    let fallback = match &restore.purpose {
        Purpose::NewTenant(Some(original))
            if state.cluster.version >= crate::cluster::version::RELEASE_0_3 =>
        {
            let group = state.tenants.get(original).and_then(|t| state.groups.get(&t.placement.group));
            group.map(|group| group.region.clone())
        }
        _ => None,
    };
    let chosen = match &restore.purpose {
        Purpose::NewTenant(Some(original)) => placement::choose(state, &create, original, false),
        Purpose::Undelete(original) => placement::choose(state, &create, original, true),
        _ => None,
    };
    match chosen {
        Some(group) => tenant::reserve_on(state, at, create, group)?,
        None => tenant::reserve(state, at, create, fallback.as_ref())?,
    }
    if let Purpose::NewTenant(Some(original)) | Purpose::Undelete(original) = &restore.purpose
        && let Some(from) = placement::last_group(state, original)
    {
        let to = state.group(&state.tenant(&tenant)?.placement.group)?;
        placement::check_version(state, from, to).map_err(|why| Refusal::field("tenant", why))?;
    }
    if let Some(inherited) = inherited.filter(|_| state.cluster.version >= RELEASE_0_5) {
        let inherited = inherited.fitted_to(state, &state.tenant(&tenant)?.placement.group);
        inherited.give_to(state, &tenant);
    }
    match &restore.purpose {
        Purpose::NewTenant(Some(_)) => mask::copy::mark(state, &tenant),
        Purpose::Undelete(original) if state.migrations.leaves_out(original) => {
            mask::copy::mark(state, &tenant)
        }
        Purpose::Undelete(original) if state.cdc.copies.contains(original) => {
            crate::stream::cdc::mark_copy(state, &tenant)
        }
        _ => crate::stream::cdc::follow_channel(state, &tenant),
    }
    restore.start(state, at, actor, operation, tenant, scheduling)
}

/// Starts a recovery. The tenant is placed on its new group at once, so that this group's agents get the tenant's
/// credential and HBA rules. If `source` is `None`, the recovery replays the WAL archive to its end, or else uses the
/// last backup.
pub(crate) fn recover(
    state: &mut State,
    at: Stamp,
    actor: &str,
    order: Recover,
    source: Option<Source>,
) -> Result<Change, Refusal> {
    let tenant = state.tenant(&order.tenant)?.clone();
    if tenant.placement.group != order.from {
        return Err(tenant.wrong_state(&format!("it is on group {}", tenant.placement.group)));
    }
    if !state.group(&order.from)?.fenced {
        let next = format!("its group is not fenced; if it is lost, run `reeve group fence {}`", order.from);
        return Err(tenant.wrong_state(&next));
    }
    group::check_fits(state, &tenant, &order.to).map_err(|why| Refusal::field("to_group", why))?;
    let (from, status) = origin(state, &tenant);
    if let Some((lost, to)) = state.groups.get(&from).zip(state.groups.get(&order.to)) {
        placement::check_version(state, lost, to).map_err(|why| Refusal::field("to_group", why))?;
    }
    if !matches!(status, tenant::Status::Active | tenant::Status::Suspended)
        && !onboarding::is_unresolved(state, &tenant)
    {
        return Err(tenant.wrong_state("only an active or a suspended tenant can be recovered"));
    }
    let archive =
        window::archive_to_end(state, &tenant, &from).or_else(|| window::earlier_archive(state, &tenant));
    let archive = archive.filter(|_| !order.from_backup);
    let source = match (source, archive) {
        (Some(source), _) => source,
        (None, Some(archive)) => Source::archive(state, &tenant, archive, None, &order.operation)?,
        (None, None) => Source::of(super::find(state, &tenant.id, None)?),
    };
    operation::abandon(state, at, "its group was lost", |o| o.tenant == tenant.id);
    state.set_placement(&tenant.id, at, &order.to)?;
    state.edit_tenant(&tenant.id, at, |tenant| {
        tenant.status = tenant::Status::Provisioning;
        tenant.operation = Some(order.operation.clone());
        tenant.unready = None;
        Ok(())
    })?;
    let restore = Restore::new(source, Purpose::Recover { from, status }).accepting(order.accept_differences);
    restore.start(state, at, actor, order.operation, tenant.id, SchedulingOptions::default())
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

impl Source {
    pub(super) fn of(backup: &Backup) -> Source {
        Source::Backup { backup: backup.at.clone(), data_time: backup.data_time }
    }

    pub(super) fn at(
        state: &State,
        now: Stamp,
        tenant: &TenantId,
        point: &Point,
        operation: &OperationId,
    ) -> Result<Source, Refusal> {
        let (part, micros) = match point {
            Point::Latest => return super::find(state, tenant, None).map(Source::of),
            Point::Backup(id) => return super::find(state, tenant, Some(id)).map(Source::of),
            Point::Time(micros) => (window::part_at(state, tenant, *micros, now)?, Some(*micros)),
            Point::LatestTime => {
                let part = window::last_part(state, tenant, now)?;
                (part, (!part.holds_end).then_some(part.range.until.0 as i64 * 1_000))
            }
        };
        Ok(Source::Archive {
            archive: part.archive.clone(),
            micros,
            take: match state.tenants.get(part.database) {
                Some(tenant) => Take::new(state, tenant, operation, super::Kind::PointInTime)?,
                None => deleted_tenants::take(state, &part, operation)?,
            },
            or_end: *point == Point::LatestTime && micros.is_some(),
        })
    }

    pub(crate) fn archive(
        state: &State,
        tenant: &Tenant,
        archive: ArchiveRef,
        micros: Option<i64>,
        operation: &OperationId,
    ) -> Result<Source, Refusal> {
        Ok(Source::Archive {
            archive,
            micros,
            take: Take::new(state, tenant, operation, super::Kind::PointInTime)?,
            or_end: false,
        })
    }

    /// The time up to which the restored database contains commits.
    pub fn data_time(&self) -> Option<Stamp> {
        match self {
            Source::Backup { data_time, .. } => Some(*data_time),
            Source::Archive { take, .. } => take.data_time,
            Source::Kept(kept) => Some(kept.replaced),
            Source::Server(server) => server.data_time,
            Source::Upload { .. } | Source::InPlace => None,
        }
    }
}

impl Restore {
    pub(super) fn new(source: Source, purpose: Purpose) -> Restore {
        Restore {
            source,
            purpose,
            loaded: None,
            accept_differences: Accept::Nothing,
            masking: None,
            follow: None,
            refuses_older_schema: false,
            refuses_reused_ids: false,
        }
    }

    /// Whether the operation takes over a database that the registry did not know. The tenant itself may be known.
    pub fn is_reclaim(&self) -> bool {
        self.purpose == Purpose::Reclaim || self.source == Source::InPlace
    }

    pub(super) fn accepting(self, accept_differences: Accept) -> Restore {
        Restore { accept_differences, ..self }
    }

    fn start(
        self,
        state: &mut State,
        at: Stamp,
        actor: &str,
        id: OperationId,
        tenant: TenantId,
        scheduling: SchedulingOptions,
    ) -> Result<Change, Refusal> {
        let load: &[Goal] = match self.source {
            Source::Archive { .. } => &[Goal::TakeBackup, Goal::LoadDatabase, Goal::SwapDatabase],
            Source::Upload { .. } if self.follow.is_some() => {
                &[Goal::LoadDatabase, Goal::ReceiveChanges, Goal::FinishCopy]
            }
            Source::Backup { .. } | Source::Upload { .. } => &[Goal::LoadDatabase, Goal::SwapDatabase],
            Source::Kept(_) => &[Goal::SwapDatabase],
            Source::Server(_) | Source::InPlace => &[],
        };
        let before: &[Goal] = &[Goal::CreateRoles, Goal::CreateDatabase, Goal::OpenDoors];
        // Dropping a database waits for a checkpoint, so an import whose source is closed activates the tenant first.
        let is_paused =
            self.follow.is_some() && state.cluster.version >= crate::cluster::version::RELEASE_0_4;
        let after: &[Goal] = match is_paused {
            true => &[Goal::Probe, Goal::Audit, Goal::Activate, Goal::DropSideDatabase],
            false => &[Goal::DropSideDatabase, Goal::Probe, Goal::Audit, Goal::Activate],
        };
        let (kind, goals) = match self.purpose {
            Purpose::Replace => (Kind::Restore, load.to_vec()),
            Purpose::NewTenant(_) | Purpose::Undelete(_) => (Kind::Onboard, [before, load, after].concat()),
            Purpose::Recover { .. } | Purpose::Reclaim => match &self.source {
                Source::InPlace => (Kind::Recover, ADOPTION.to_vec()),
                Source::Server(server) => (Kind::Recover, server.goals()),
                _ => (Kind::Recover, [before, load, after].concat()),
            },
        };
        if matches!(self.source, Source::Archive { .. }) {
            let replays = self.executor(state, Goal::TakeBackup).group(state, &tenant)?;
            features::require(state, &replays.name, Feature::PointInTimeRestore, "source.time")?;
        }
        if self.follow.is_some() {
            let group = &state.tenant(&tenant)?.placement.group;
            features::require(state, group, Feature::OnlineMovesIn, "import.follow")?;
        }
        self.check_encryption(state, state.tenant(&tenant)?)?;
        differences::check_supported(
            state,
            &state.tenant(&tenant)?.placement.group,
            self.accept_differences,
        )?;
        if self.masking.is_some() {
            self.check_can_mask(state, &tenant)?;
        }
        let new = NewTask {
            id,
            kind,
            tenant,
            steps: goals.into_iter().map(|goal| (goal, self.executor(state, goal))).collect(),
            task: Task::Restore(self),
            turn: scheduling,
        };
        task::start(state, at, actor, new)
    }

    /// Refuses a masked copy from a lost group's WAL archive, because replaying that archive would put unmasked rows
    /// on the copy's host.
    fn check_can_mask(&self, state: &State, copy: &TenantId) -> Result<(), Refusal> {
        if matches!(self.source, Source::Archive { .. })
            && self.executor(state, Goal::TakeBackup) == Executor::Primary
        {
            let why = "the group that wrote this WAL is fenced, and replaying it on the copy's host would put unmasked \
                       rows there; copy a backup instead";
            return Err(Refusal::field("source.time", why));
        }
        mask::check_supported(state, copy)
    }

    /// Checks that each group that receives data meets the encryption requirement of that data. A group that replays a
    /// WAL archive receives the data of every tenant in the archive.
    fn check_encryption(&self, state: &State, tenant: &Tenant) -> Result<(), Refusal> {
        let is_required = encryption::is_required_by(state, tenant);
        let own = state.group(&tenant.placement.group)?;
        let obstacle = match &self.source {
            Source::Kept(_) => None,
            Source::Archive { archive, .. } => {
                let origin = state.groups.get(&archive.group);
                let is_shared = origin.is_some_and(|group| encryption::is_required_of(state, group));
                let replays = origin.filter(|group| !group.fenced).unwrap_or(own);
                encryption::obstacle(state, own, is_required)
                    .or_else(|| encryption::obstacle(state, replays, is_required || is_shared))
            }
            _ => encryption::obstacle(state, own, is_required),
        };
        obstacle
            .map_or(Ok(()), |why| Err(tenant.wrong_state(&format!("{why}; see `reeve encryption status`"))))
    }

    /// Chooses the agent for a step. An archive is replayed by the primary that writes it, because only that primary
    /// can flush the latest WAL to the archive on demand. If that primary's group is fenced, the tenant's own primary
    /// replays the archive.
    fn executor(&self, state: &State, goal: Goal) -> Executor {
        match (&self.source, goal) {
            (Source::Archive { archive, .. }, Goal::TakeBackup)
                if state.group(&archive.group).is_ok_and(|g| !g.fenced) =>
            {
                Executor::PrimaryOf(archive.group.clone())
            }
            _ => Executor::Primary,
        }
    }

    /// Set if the database that is about to be swapped in has an older schema than the tenant's services use.
    fn older_schema<'a>(&self, state: &'a State, id: &TenantId) -> Option<OlderSchema<'a>> {
        let version = match &self.source {
            Source::Kept(kept) => kept.schema_version,
            _ => self.loaded.as_ref()?.schema_version,
        };
        match self.purpose {
            Purpose::Replace | Purpose::Recover { .. } => older_schema::of_tenant(state, id, version),
            Purpose::Undelete(_) if !mask::copy::is_copy(state, id) => {
                let tenant = state.tenant(id).ok()?;
                let pinned = Some(tenant.schema.target).filter(|target| *target > 0);
                older_schema::of_newcomer(state, &tenant.slug, &tenant.schema.channel, pinned, version)
            }
            _ => None,
        }
    }

    /// Records the new database's schema version. A restore in place also adds the replaced database to the catalog.
    fn swapped(&self, state: &mut State, at: Stamp, operation: &Operation) -> Result<(), Refusal> {
        let tenant = state.tenant(&operation.tenant)?.clone();
        let (version, checksum, brought_back) = match (&self.source, &self.loaded) {
            (Source::Kept(kept), _) => (kept.schema_version, &kept.schema_checksum, Some(&kept.name)),
            (_, Some(loaded)) => (loaded.schema_version, &loaded.schema_checksum, None),
            (_, None) => return Err(task::missing_result()),
        };
        state.set_schema(&tenant.id, at, version, checksum)?;
        if let Some(loaded) = &self.loaded {
            let later = loaded.later_versions.iter().filter(|later| **later > version);
            state.migrations.set_later(&tenant.id, later.copied().collect());
            profile::arrival::record(state, &tenant.id, &loaded.settings);
        }
        if self.purpose != Purpose::Replace {
            return Ok(());
        }
        state.set_placement(&tenant.id, at, &tenant.placement.group)?;
        let kept = KeptDatabase {
            name: super::kept_database(&tenant.id, &operation.id),
            group: tenant.placement.group,
            replaced: at,
            until: at.plus_millis(policy::of(state, &tenant.id).keep_replaced_ms),
            schema_version: tenant.schema.applied,
            schema_checksum: tenant.schema.checksum,
            dropping: false,
        };
        super::edit(state, &tenant.id, |catalog| {
            catalog.kept.retain(|kept| Some(&kept.name) != brought_back);
            catalog.kept.push(kept);
            catalog.replaced = Some(at);
        });
        Ok(())
    }

    fn activated(&self, state: &mut State, at: Stamp, tenant: &TenantId) -> Result<(), Refusal> {
        match &self.purpose {
            Purpose::Undelete(former) => deleted::inherit(state, at, former, tenant),
            Purpose::Recover { from, status } => {
                adoption::record_left(state, tenant, false);
                window::depart(state, at, tenant, from);
                super::edit(state, tenant, |catalog| {
                    catalog.kept.retain(|kept| kept.group != *from);
                    // The last backup may be newer than the restored time, so a new backup is due.
                    if let Source::Server(ServerRestore { micros: Some(_), .. })
                    | Source::Archive { micros: Some(_), .. } = self.source
                    {
                        catalog.replaced = Some(at);
                    }
                });
                let is_unknown_database = match &self.source {
                    Source::InPlace => true,
                    Source::Archive { archive, .. } => {
                        unknown_databases::places(state, tenant).contains(&archive.group)
                    }
                    _ => false,
                };
                if is_unknown_database {
                    unknown_databases::remove(state, tenant);
                }
                let is_new = *status == tenant::Status::Provisioning;
                state.set_status(tenant, at, if is_new { tenant::Status::Active } else { *status })
            }
            Purpose::Reclaim => {
                unknown_databases::remove(state, tenant);
                Ok(())
            }
            Purpose::Replace | Purpose::NewTenant(_) => Ok(()),
        }
    }
}

/// Whether the tenant is in use although the operation has a step left. Undoing the operation would lose its writes.
fn is_activated(operation: &Operation) -> bool {
    operation.steps.iter().take(operation.cursor).any(|step| step.goal == Goal::Activate)
}

impl Workflow for Restore {
    /// Only a restore in place needs this check, because it may wait in the queue while the tenant changes. The other
    /// kinds of restore lock their tenant from the start.
    fn check(&self, state: &State, tenant: &TenantId) -> Result<(), Refusal> {
        let tenant = state.tenant(tenant)?;
        tenant.check_has_database()?;
        self.check_encryption(state, tenant)?;
        if let Source::Kept(kept) = &self.source {
            return match last_kept(state, tenant)?.name == kept.name {
                true => Ok(()),
                false => Err(tenant.wrong_state("it was restored again while this undo waited")),
            };
        }
        if state.backups.get(&tenant.id).is_some_and(|c| c.kept.len() >= KEPT_MAX) {
            let next = format!(
                "it has {KEPT_MAX} replaced databases, which is the limit; drop them with `reeve restore discard {}`, \
                 or restore with --as",
                tenant.slug
            );
            return Err(tenant.wrong_state(&next));
        }
        Ok(())
    }

    fn step_done(
        &mut self,
        state: &mut State,
        at: Stamp,
        operation: &Operation,
        result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        if operation.is_running(Goal::LoadDatabase) {
            let Some(StepResult::DatabaseLoaded(loaded)) = result else {
                return Err(task::missing_result());
            };
            self.loaded = Some(loaded);
            Ok(())
        } else if operation.is_running(Goal::SwapDatabase) || operation.is_running(Goal::FinishCopy) {
            self.swapped(state, at, operation)
        } else if operation.is_running(Goal::AdoptDatabase) {
            let Some(StepResult::DatabaseLoaded(loaded)) = result else {
                return Err(task::missing_result());
            };
            state.set_schema(&operation.tenant, at, loaded.schema_version, &loaded.schema_checksum)?;
            profile::arrival::record(state, &operation.tenant, &loaded.settings);
            if self.is_reclaim() {
                let later = loaded.later_versions.iter().filter(|later| **later > loaded.schema_version);
                state.migrations.set_later(&operation.tenant, later.copied().collect());
            }
            reclaim::keep_connections(state, at, &operation.tenant, loaded.connections)
        } else if operation.is_running(Goal::ListArchive) || operation.is_running(Goal::RestoreServer) {
            // The result may have no list of the archive's databases. `restore_server` returns the list only if the
            // registry asked for it and the agent supports it.
            if let (Purpose::Recover { from, .. }, Some(StepResult::ArchiveListed(listed))) =
                (&self.purpose, &result)
            {
                unknown_databases::record(state, from, listed);
            }
            Ok(())
        } else if operation.is_running(Goal::ReplaceServer) {
            let (Source::Server(server), Some(StepResult::ServerReplaced(data_time))) =
                (&mut self.source, result)
            else {
                return Err(task::missing_result());
            };
            server.replaced(state, data_time.min(at));
            Ok(())
        } else if operation.is_running(Goal::ReceiveChanges) {
            if let (Some(online), Some(StepResult::SourceClosed(ms))) = (&mut self.follow, result) {
                online.source_closed = Some(Stamp(at.0.saturating_sub(ms.into())));
            }
            Ok(())
        } else if operation.is_running(Goal::Activate) {
            if let Some(online) = &mut self.follow {
                online.switched = online.source_closed.map(|_| at);
            }
            self.activated(state, at, &operation.tenant)
        } else if let Source::Archive { take, .. } = &mut self.source {
            take.step_done(state, at, operation, result)
        } else {
            Ok(())
        }
    }

    fn warnings(&self, state: &State, operation: &Operation) -> Vec<String> {
        let is_due = operation.is_running(Goal::SwapDatabase) && state.cluster.version >= RELEASE_0_5;
        let older = self.older_schema(state, &operation.tenant).filter(|_| is_due);
        Vec::from_iter(older.map(|older| older.describe(state, "has")))
    }

    /// Stops a restore that has loaded an older schema version, unless the caller has accepted that.
    ///
    /// Also adjusts a tenant's recovery in two cases. If the tenant was still being created and its database is
    /// incomplete, the recovery fails. If the databases in the lost group's WAL archive still need to be listed, the
    /// step `list_archive` is added.
    fn next(&self, state: &State, operation: &Operation) -> Next {
        if self.refuses_older_schema
            && operation.is_running(Goal::LoadDatabase)
            && let Some(older) = self.older_schema(state, &operation.tenant)
        {
            let why = older.describe(state, "would have");
            let error = format!("{why}; to accept that, repeat the restore with --keep-version");
            return Next::Fail { code: OLDER_SCHEMA, error };
        }
        if matches!(self.purpose, Purpose::Recover { status: tenant::Status::Provisioning, .. })
            && operation.is_running(Goal::Probe)
            && let Ok(tenant) = state.tenant(&operation.tenant)
            && let Some(error) = onboarding::obstacle(state, tenant)
        {
            return Next::Fail { code: "RECOVERY_FAILED", error };
        }
        let (Purpose::Recover { from, .. }, Source::Archive { archive, .. }) = (&self.purpose, &self.source)
        else {
            return Next::Advance;
        };
        let primary = operation.group(state).ok().and_then(|group| group.primary_member());
        if !(operation.is_running(Goal::OpenDoors)
            && archive.group == *from
            && unknown_databases::needs_listing(state, from)
            && primary.is_some_and(|primary| operation::supports(primary, Goal::ListArchive)))
        {
            return Next::Advance;
        }
        let rest = operation.steps.iter().skip(operation.cursor + 1);
        let rest = rest.map(|step| (step.goal, step.executor.clone()));
        Next::Replace(std::iter::once((Goal::ListArchive, Executor::Primary)).chain(rest).collect())
    }

    fn failure_warning(&self, operation: &Operation) -> Option<&'static str> {
        if is_activated(operation) {
            return Some("the empty database that the import replaced was not dropped");
        }
        operation.is_running(Goal::ListArchive).then_some("the WAL archive's databases could not be listed")
    }

    /// A reclaim never undoes `adopt_database`. The undo would drop the database, which may be the tenant's only copy.
    fn skips_undo(&self, goal: Goal) -> bool {
        self.is_reclaim() && goal == Goal::AdoptDatabase
    }

    fn ended(&self, state: &mut State, at: Stamp, operation: &Operation) {
        state.masks.keys.remove(&operation.id);
        if let Source::Archive { take, .. } = &self.source {
            take.ended(state, at, operation);
        }
        if self.purpose == Purpose::Reclaim {
            if operation.status == Status::Undone {
                reclaim::undone(state, at, &operation.tenant, &self.source);
            }
            return;
        }
        let is_deleted = matches!(&self.purpose, Purpose::Recover { from, .. } if marker::is_confirmed(state, operation, from));
        let listed_under = match &self.purpose {
            Purpose::NewTenant(Some(tenant)) | Purpose::Undelete(tenant) => tenant,
            _ => &operation.tenant,
        };
        if let Some((backup, status)) =
            self.backups().first().zip(super::Status::after_failure(state, operation))
        {
            super::edit(state, listed_under, |catalog| catalog.set_verified(backup, status, at));
        }
        // A masked load proves nothing about the backup: the loaded rows are not compared with the backup, and the
        // masking rules alone may make the load fail. A refused consequence is no fault of the backup either.
        if !is_deleted
            && ![OLDER_SCHEMA, sequences::REUSED_IDS, tenant::slots::SLOT_LOSS, profile::OTHER_SETTINGS]
                .contains(&operation.reason.as_str())
            && self.masking.is_none()
            && !matches!(self.source, Source::Upload { .. } | Source::Kept(_))
        {
            // After an undelete, the backups have passed to the new tenant.
            let is_undeleted =
                matches!((&self.purpose, operation.status), (Purpose::Undelete(_), Status::Done));
            let tenant = if is_undeleted { &operation.tenant } else { listed_under };
            verify::record_restore(state, at, operation, tenant);
        }
        if let (Purpose::Recover { from, status }, Status::Undone) = (&self.purpose, operation.status) {
            // These calls cannot fail: the tenant exists, because the operation has locked it.
            let _ = state.set_placement(&operation.tenant, at, from);
            let _ = state.set_status(&operation.tenant, at, *status);
        }
        if is_deleted {
            marker::delete_again(state, at, &operation.tenant, operation.reason == marker::ERASED);
        }
    }

    fn stays_forward(&self, operation: &Operation) -> Option<(&'static str, &'static str)> {
        let step = operation.steps.get(operation.cursor)?;
        if is_activated(operation) {
            return Some(("already active", "go back with `reeve tenant import --go-back`"));
        }
        if step.goal == Goal::ReplaceServer {
            return Some(("being recovered", "its new group's server is being replaced; wait for that"));
        }
        let why = "its database is being swapped; wait for that, then run `reeve restore undo`";
        (self.purpose == Purpose::Replace && step.goal == Goal::SwapDatabase)
            .then_some(("being restored", why))
    }

    fn backups(&self) -> &[BackupRef] {
        match &self.source {
            Source::Backup { backup, .. } => std::slice::from_ref(backup),
            Source::Archive { take, .. } => take.backups(),
            Source::Upload { .. } | Source::Kept(_) | Source::Server(_) | Source::InPlace => &[],
        }
    }
}
