//! Recovers a tenant's database on the scratch server, either to a point in time or to the end of an archive.
//!
//! The scratch server is a temporary second PostgreSQL. A `Run` is a range of archived WAL segments without gaps.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jiff::Timestamp;
use reeve_client::grpc::Api;
use reeve_convert::time;
use reeve_database::progress::Progress;
use reeve_database::provision::CANARY;
use reeve_database::server::connect;
use reeve_database::{Error, Server};
use reeve_domain::TenantId;
use reeve_domain::backup::wal_archive::bases;
use reeve_domain::relocation::evacuation::{NOT_IN_ARCHIVE, WAL_MISSING};
use reeve_proto::v1::{
    BaseBackupReport, GetWalRepositoryRequest, PointInTime, SyncWalArchiveRequest, WalRepository,
};
use reeve_storage::backup::clock::{self, Check, Record};
use reeve_storage::backup::pgbackrest::replay::Stop;
use reeve_storage::backup::pgbackrest::restore_args;
use reeve_storage::backup::wal::Segment;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;
use tracing::warn;

use super::continuity::{Base, Run};
use super::copy::Sources;
use super::listing::Listing;
use super::pgbackrest::PgBackRest;
use super::scratch::{self, Failure, Slot};
use super::wal::{self, Mark};
use super::writer::name_of;
use super::{BASE_DAMAGED, Pitr, archive_error, unsupported};
use crate::disk;
use crate::handle::Host;

const WATCH_EVERY: Duration = Duration::from_millis(250);
/// How far the registry's clock may be ahead of this host's.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const STALLED: &str = "the group cannot archive its WAL at the moment (alert WalArchiveStalled)";
const CUT_SHORT: &str = "is not in the store, although later segments are";

const EXISTS: &str = "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1)";

/// A scratch server that holds the recovered database. The server is removed after this value is dropped.
pub struct Recovered {
    /// Knows the marks and the adopted databases of the restored server, which may differ from the live server's.
    pub server: Server,
    pub reached: Reached,
    pub slot: OwnedMutexGuard<Slot>,
}

/// The point that a replay reached.
pub struct Reached {
    /// The time of the last replayed transaction, in microseconds since the Unix epoch.
    pub time: i64,
    pub warnings: Vec<String>,
}

impl Drop for Recovered {
    fn drop(&mut self) {
        if let Some((.., used)) = &mut self.slot.complete {
            *used = Instant::now();
        }
    }
}

/// The database that a recovery is for.
struct Wanted {
    /// `None` for the canary.
    tenant: Option<TenantId>,
    /// The names that the database may have in the archive. An adopted database is not named after its tenant.
    names: Vec<String>,
}

impl Wanted {
    /// `database` is the canary, a tenant's id, or the name of a tenant's database on the live server.
    fn new(live: &Server, database: &str, point: &PointInTime) -> Wanted {
        let tenant = live.tenant_of_database(database);
        let mut names = vec![database.to_owned(), point.adopted_database.clone()];
        names.extend(tenant.iter().flat_map(|tenant| [tenant.to_string(), live.database(tenant)]));
        Wanted { tenant, names }
    }

    /// Whether to restore this database of a base backup.
    ///
    /// Restores and moves load data into a side database, and then rename it to the tenant's database. The rename may
    /// have happened after the backup, so side databases are included. The canary is included only to keep the list
    /// from being empty, which would restore all databases.
    fn includes(&self, database: &str) -> bool {
        self.names.iter().any(|name| name == database)
            || self.tenant.as_ref().is_some_and(|tenant| database.starts_with(tenant.as_str()))
            || database.starts_with(CANARY)
    }

    fn name_on(&self, server: &Server) -> String {
        self.tenant.as_ref().map_or_else(|| server.canary().to_owned(), |tenant| server.database(tenant))
    }
}

struct Recovery<'a> {
    host: &'a Host,
    api: &'a Api,
    repository: &'a WalRepository,
    pgbackrest: PgBackRest,
    /// The database to recover. With `None`, the entire server is recovered, and other steps cannot reuse the scratch
    /// server.
    database: Option<&'a Wanted>,
    target: Option<Timestamp>,
    /// Whether to restore to the end of the archive if the archive ends before the target.
    or_end: bool,
    /// Whether this server writes the archive.
    is_own: bool,
    /// If this is the store's copy: the original's last segment, if it is known.
    original_end: Option<Segment>,
    /// Replaces the default advice in errors about missing or damaged WAL. The default advice mentions `--time` and
    /// `--from-backups`, which not every command accepts.
    choices: Option<&'static str>,
    progress: &'a Progress,
}

impl Pitr {
    pub async fn recover(
        &self,
        point: &PointInTime,
        database: &str,
        progress: &Progress,
    ) -> Result<Recovered, Error> {
        self.recover_databases(point, Some(database), None, progress).await
    }

    pub(super) async fn recover_databases(
        &self,
        point: &PointInTime,
        database: Option<&str>,
        choices: Option<&'static str>,
        progress: &Progress,
    ) -> Result<Recovered, Error> {
        let host = &self.host;
        let target = point.time.as_ref().map(|wire| {
            let time = time::micros(wire).and_then(|micros| Timestamp::from_microsecond(micros).ok());
            time.ok_or_else(|| Error::permanent("BAD_ORDER", "the recovery target time is not valid"))
        });
        let target = target.transpose()?;
        let mut wanted = database.map(|database| Wanted::new(host.server(), database, point));
        let mut slot = self.wait_for_slot(progress).await;
        let mut sources = Sources::new(self.repository(point).await?);
        slot.occupy();
        let (server, mut reached) = loop {
            let recovering = async {
                let repository = sources.current()?;
                let recovery = Recovery {
                    host,
                    api: &self.api,
                    repository,
                    pgbackrest: PgBackRest::configure(host, repository, scratch::folder(host)).await?,
                    database: wanted.as_ref(),
                    target,
                    or_end: point.or_end,
                    is_own: wal::is_archiving(host, &name_of(repository)),
                    original_end: sources.original_end,
                    choices,
                    progress,
                };
                recovery.run(&mut slot).await
            };
            let recovered = tokio::select! {
                recovered = recovering => recovered,
                error = watch_disk(host) => Err(error),
            };
            match recovered.inspect_err(|_| self.is_listing_due.store(true, Ordering::Relaxed)) {
                Ok((server, reached)) => {
                    let Some(wanted) = &mut wanted else { break (server, reached) };
                    let name = wanted.name_on(&server);
                    if wanted.includes(&name) {
                        break (server, reached);
                    }
                    // Only the restored server still knows the adopted name, so its files may have been left out.
                    wanted.names.push(name);
                }
                Err(error) => {
                    sources.note_end(host, &error).await;
                    sources.fall_back(error)?;
                }
            }
        };
        reached.warnings.extend(sources.warning());
        Ok(Recovered { server, reached, slot })
    }

    pub(super) async fn wait_for_slot(&self, progress: &Progress) -> OwnedMutexGuard<Slot> {
        let mut slot = pin!(self.scratch.clone().lock_owned());
        loop {
            match tokio::time::timeout(WATCH_EVERY, &mut slot).await {
                Ok(slot) => return slot,
                Err(_) => {
                    self.scratch_wanted.notify_waiters();
                    progress.begin("waiting for another recovery on this host", 0, "");
                }
            }
        }
    }

    async fn repository(&self, point: &PointInTime) -> Result<WalRepository, Error> {
        let request = GetWalRepositoryRequest { archive: point.archive.clone() };
        let response = self.api.agents().get_wal_repository(request).await.map_err(|status| {
            Error::retry(
                "CREDENTIAL",
                format!("cannot get the WAL archive from the registry: {}", status.message()),
            )
        })?;
        Ok(response.into_inner().repository.unwrap_or_default())
    }
}

impl Recovery<'_> {
    async fn run(&self, slot: &mut Slot) -> Result<(Server, Reached), Error> {
        if !self.is_own {
            return self.recover(slot, None).await;
        }
        if let Some(mark) = self.archive_newest_commits().await? {
            return self.recover(slot, Some(mark)).await;
        }
        // Archiving is stalled, but the WAL that is already archived may reach the target.
        let (server, mut reached) = self.recover(slot, None).await.map_err(|error| error.of(STALLED))?;
        if self.target.is_none() {
            reached.warnings.push(format!("{STALLED}, so the newest commits may be missing"));
        }
        Ok((server, reached))
    }

    /// `mark` is the commit that this server has just archived, if any.
    async fn recover(&self, slot: &mut Slot, mark: Option<Mark>) -> Result<(Server, Reached), Error> {
        self.progress.begin("reading the WAL archive", 0, "");
        let repository = name_of(self.repository);
        let listing = match mark {
            Some(mark) => self.pgbackrest.list_own(mark.segment, &[]).await?,
            None => self.pgbackrest.list().await?,
        };
        let own = self.host.installation().major_version().await?;
        if listing.postgres != own {
            return Err(unsupported(format!(
                "the WAL archive is from PostgreSQL {}, but this host has version {own}; restore a backup instead",
                listing.postgres
            )));
        }
        let (run, newest) = self.choose(&listing)?;
        // PostgreSQL would mistake a gap for the end of the archive, and silently lose the commits after the gap.
        let gap = listing.gap_after(run).filter(|_| self.target.is_none());
        // Fail early, so that the caller tries the store's copy, which may have the missing file.
        if let Some(gap) = gap.as_ref().filter(|_| self.repository.copy.is_some()) {
            return Err(Error::permanent(WAL_MISSING, format!("{gap} {CUT_SHORT}")));
        }
        if let Some(end) = self.later_in_original(run).filter(|_| self.target.is_none()) {
            let repair = "Put the copy's intact files in the store";
            let choices = self.advice(&listing, run, run.last.number + 1, None, repair).await;
            return Err(Error::permanent(WAL_MISSING, format!("it lacks WAL segment {end}. {choices}")));
        }
        let is_there =
            slot.complete.as_ref().is_some_and(|(of, last, _)| (of, *last) == (&repository, run.last));
        let has_all = self.target.is_none() && !self.is_own;
        let reused = run.bases.iter().find(|base| base.label == slot.base);
        let base = match reused.filter(|_| is_there && has_all && slot.is_running()) {
            Some(base) => base,
            None => self.replay_first_intact(slot, &listing, run, newest).await?,
        };
        slot.base.clone_from(&base.label);
        slot.complete = (has_all && self.database.is_some()).then(|| (repository, run.last, Instant::now()));
        let mut warnings = match self.check_clock(slot, &listing, run).await {
            Ok(check) => {
                if let Some(lsn) = check.replay_to() {
                    self.restore_and_replay(slot, &listing, run, base, Stop::Lsn(lsn)).await?;
                }
                check.warnings()
            }
            Err(error) => vec![format!("jumps of the server's clock were not checked: {error}")],
        };
        if base != newest {
            let (damaged, used) = (&newest.label, &base.label);
            warnings
                .push(format!("base backup {damaged} is damaged, so the older base backup {used} was used"));
        }
        if let Some(gap) = gap {
            return Err(self.cut_short(&listing, run, &gap, slot.last_commit).await);
        }
        let server = scratch::server(self.host).as_found().await?;
        if let Some(wanted) = self.database {
            let mut session = connect(&server.bulk_options("ctl_agent", "postgres")).await?;
            let exists: bool =
                sqlx::query_scalar(EXISTS).bind(wanted.name_on(&server)).fetch_one(&mut session).await?;
            if !exists {
                return Err(match self.target {
                    Some(_) => Error::permanent(
                        "RECOVERY_FAILED",
                        "the tenant had no database on this group at that time",
                    ),
                    None => {
                        Error::permanent(NOT_IN_ARCHIVE, "the WAL archive has no database for this tenant")
                    }
                });
            }
        }
        Ok((server, Reached { time: slot.last_commit.unwrap_or(base.usable_from), warnings }))
    }

    /// The original's last segment, if the copy's run ends before it. The copy's end is then not the archive's end.
    fn later_in_original(&self, run: &Run) -> Option<Segment> {
        self.original_end.filter(|end| *end > run.last)
    }

    /// Archives a commit that is later than the target, because replay can stop at the target only if a later commit
    /// exists. Returns `None` if archiving is stalled.
    async fn archive_newest_commits(&self) -> Result<Option<Mark>, Error> {
        self.progress.begin("waiting for the group's newest WAL to reach the store", 0, "");
        let mut mark = Mark::write(self.host).await?;
        let behind = self.target.map(|target| target.as_microsecond() - mark.time);
        if let Some(behind) = behind.and_then(|micros| u64::try_from(micros).ok()).map(Duration::from_micros)
        {
            if behind <= CLOCK_SKEW_MAX {
                tokio::time::sleep(behind).await;
                mark = Mark::write(self.host).await?;
            } else if !self.or_end {
                let why = format!(
                    "the clock of the group's primary shows {}, which is before the requested time; correct the \
                     clock, or use --time latest",
                    clock::show(mark.time)
                );
                return Err(Error::permanent("RECOVERY_FAILED", why));
            }
        }
        while !mark.wait(self.host, WATCH_EVERY).await {
            if mark.is_stalled(self.host).await? {
                return Ok(None);
            }
            self.progress.keep_alive();
        }
        Ok(Some(mark))
    }

    /// Checks before a long replay whether the archive reaches the target time.
    async fn reachable(&self, stop: Stop, listing: &Listing, run: &Run) -> Result<Stop, Error> {
        let Stop::Time(target) = stop else {
            return Ok(stop);
        };
        let (target, data_dir) = (target.as_microsecond(), scratch::data_dir(self.host));
        let is_whole = listing.gap_after(run).is_none() && self.later_in_original(run).is_none();
        match self.pgbackrest.last_commit(run, &listing.history, &data_dir, target).await {
            Ok(Some(end)) if end <= target && self.or_end && is_whole => Ok(Stop::End),
            Ok(Some(end)) if end <= target => Err(self.not_reached(listing, run, Some(end)).await),
            // A damaged segment after the target must not fail the restore.
            Ok(_) | Err(_) => Ok(stop),
        }
    }

    /// Checks for jumps of the server's clock near the target time. Reads the WAL around the position where replay
    /// stopped.
    async fn check_clock(&self, slot: &Slot, listing: &Listing, run: &Run) -> Result<Check, Error> {
        let Some(target) = self.target else {
            return Ok(Check::default());
        };
        self.progress.begin("checking the timestamps in the WAL", 0, "segments");
        let mut check = Check::new(target.as_microsecond(), slot.replayed_lsn, slot.last_commit);
        for segment in run.starting_near(&listing.history, slot.replayed_lsn, clock::SEGMENTS_BEFORE) {
            if !check.wants_segment() {
                break;
            }
            self.pgbackrest
                .read_segment(segment, &scratch::data_dir(self.host), |record| check.read(record))
                .await?;
            self.progress.advance(1);
        }
        Ok(check)
    }

    /// The newest base backup that ended before the target.
    fn choose<'a>(&self, listing: &'a Listing) -> Result<(&'a Run, &'a Base), Error> {
        let runs = listing.continuity.runs.iter();
        let mut bases = runs.flat_map(|run| run.bases.iter().map(move |base| (run, base)));
        let found = bases
            .rfind(|(_, base)| self.target.is_none_or(|target| base.usable_from <= target.as_microsecond()));
        let why = "the store has no usable base backup from before that time; `reeve backup ls` shows what can be \
            restored";
        found.ok_or_else(|| Error::permanent(WAL_MISSING, why))
    }

    /// Restores the base backup `newest` and replays the WAL. If that backup is damaged, tries the other base backups
    /// of `run` in [`fallback_order`]. Returns the base backup that was used.
    async fn replay_first_intact<'a>(
        &self,
        slot: &mut Slot,
        listing: &Listing,
        run: &'a Run,
        newest: &Base,
    ) -> Result<&'a Base, Error> {
        let stop = self.target.map_or(Stop::End, Stop::Time);
        let known =
            self.repository.bases.as_ref().map(|orders| orders.damaged.as_slice()).unwrap_or_default();
        let mut first_error = None;
        for base in fallback_order(&run.bases, newest, known) {
            match self.restore_and_replay(slot, listing, run, base, stop).await {
                Ok(()) => return Ok(base),
                Err(error) if error.code() == BASE_DAMAGED => {
                    self.report_damage(base, &error).await?;
                    first_error.get_or_insert(error.of(format!("base backup {} is damaged", base.label)));
                }
                Err(error) => return Err(error),
            }
        }
        let why = first_error.map(|error| error.to_string()).unwrap_or_default();
        // A server takes a new base backup when its own backups are damaged. A retry can restore the end of the
        // archive from the new backup.
        Err(match self.is_own && self.target.is_none() && self.database.is_some() {
            true => Error::retry(BASE_DAMAGED, format!("waiting for a new base backup: {why}")),
            false => Error::permanent(BASE_DAMAGED, format!("no base backup for that time is intact: {why}")),
        })
    }

    /// Reports a damaged base backup to the registry. Returns an error instead if the store is down or the backup has
    /// expired, because an unreadable file is then no sign of damage.
    async fn report_damage(&self, base: &Base, error: &Error) -> Result<(), Error> {
        if !self.pgbackrest.bases().await?.contains(base) {
            return Err(archive_error(format!("base backup {} expired while it was read", base.label)));
        }
        warn!(%error, label = base.label, "a base backup is damaged");
        if self.repository.bases.is_none() {
            return Ok(());
        }
        let report = BaseBackupReport {
            archive: self.repository.archive.clone(),
            damaged: vec![base.label.clone()],
            ..BaseBackupReport::default()
        };
        let request = SyncWalArchiveRequest { bases: Some(report), ..SyncWalArchiveRequest::default() };
        let mut agents = self.api.agents();
        let sent = tokio::time::timeout(REPORT_TIMEOUT, agents.sync_wal_archive(request)).await;
        if !matches!(sent, Ok(Ok(_))) {
            warn!(
                label = base.label,
                "the registry did not record the damage; run `reeve backup base verify`"
            );
        }
        Ok(())
    }

    /// Restores `base`, and replays the WAL up to `stop`.
    ///
    /// Normally only the tenant's databases are restored. But if a lost group's archive is replayed to its end, all
    /// databases are restored, so that the group's tenants can share one scratch server.
    async fn restore_and_replay(
        &self,
        slot: &mut Slot,
        listing: &Listing,
        run: &Run,
        base: &Base,
        stop: Stop,
    ) -> Result<(), Error> {
        let mut only = Vec::new();
        if let Some(wanted) = self.database.filter(|_| self.target.is_some() || self.is_own) {
            // Listing the databases fails if, for example, the backup's manifest is damaged. All databases are then
            // restored, and the exit code of the restore shows whether the backup is damaged.
            only = self.pgbackrest.databases(base).await.unwrap_or_default();
            only.retain(|name| wanted.includes(name));
        }
        loop {
            slot.stop(self.host).await?;
            if let Err(error) = self.restore(base, &only).await {
                // A database may be dropped while a base backup runs, for example by a restore drill. The backup then
                // lists the database but has no files for it. Retry without that database.
                let (message, before) = (error.to_string(), only.len());
                only.retain(|name| {
                    !message.contains(&format!("database to include '{name}' does not exist"))
                });
                match only.len() < before {
                    true => continue,
                    false => return Err(error),
                }
            }
            self.progress.begin("replaying WAL", 0, "");
            let stop = self.reachable(stop, listing, run).await?;
            match slot.replay(self.host, listing.history.timeline, stop, self.progress).await {
                // PostgreSQL mistakes a damaged record for the end of the WAL, and silently loses the later commits.
                Ok(()) if matches!(stop, Stop::End) => {
                    return match self.damage_at(listing, run, slot.replayed_lsn).await? {
                        Some(segment) => Err(self.damaged_wal(listing, run, segment, slot.last_commit).await),
                        None => Ok(()),
                    };
                }
                Ok(()) => return Ok(()),
                Err(Failure::Unreadable(segment)) => {
                    return Err(self.damaged_wal(listing, run, segment, None).await);
                }
                Err(Failure::Panic(why)) if !only.is_empty() => {
                    warn!(
                        why,
                        "WAL replay failed with only some databases restored; retrying with all databases"
                    );
                    only.clear();
                }
                Err(Failure::Panic(why)) => {
                    return Err(Error::permanent("RECOVERY_FAILED", format!("replay failed: {why}")));
                }
                Err(Failure::Other(error)) => return Err(error),
                Err(Failure::TargetNotReached { last_record, last_commit }) => {
                    return Err(match last_record.and_then(|lsn| run.unfinished(&listing.history, lsn)) {
                        Some(segment) => self.damaged_wal(listing, run, segment, last_commit).await,
                        None => self.not_reached(listing, run, last_commit).await,
                    });
                }
            }
        }
    }

    /// The damaged segment, if a replay of the whole run has ended at `lsn` because of damage.
    async fn damage_at(&self, listing: &Listing, run: &Run, lsn: u64) -> Result<Option<Segment>, Error> {
        let unfinished = run.unfinished(&listing.history, lsn);
        if unfinished.is_some() || run.last.is_finished_by(lsn) {
            return Ok(unfinished);
        }
        let is_intact = self.pgbackrest.is_segment_intact(run.last, &scratch::data_dir(self.host)).await?;
        Ok((!is_intact).then_some(run.last))
    }

    async fn restore(&self, base: &Base, only: &[String]) -> Result<(), Error> {
        self.progress.begin("restoring a base backup", 0, "files");
        let restore = restore_args(&scratch::folder(self.host))?;
        let mut args: Vec<&str> = restore.iter().map(String::as_str).collect();
        args.extend(["--set", base.label.as_str()]);
        args.extend(only.iter().flat_map(|name| ["--db-include", name.as_str()]));
        let advance = || self.progress.advance(1);
        match self.database.is_none() || super::server::check_replaceable(self.host).await.is_ok() {
            true => self.pgbackrest.copy_on_idle_host(&args, advance).await,
            false => self.pgbackrest.copy(&args, advance).await,
        }
    }

    /// The error for a target beyond the archive's end. `end` is the time of the run's last transaction, if known.
    async fn not_reached(&self, listing: &Listing, run: &Run, end: Option<i64>) -> Error {
        if let Some(gap) = listing.gap_after(run) {
            return self.cut_short(listing, run, &gap, end).await;
        }
        let last = end.map(|end| format!("; its last commit is at {}", clock::show(end)));
        let why = format!(
            "the WAL up to segment {} has no commit after that time{}. Use an earlier time, or --time latest",
            run.last,
            last.unwrap_or_default()
        );
        archive_error(why).for_good()
    }

    async fn damaged_wal(
        &self,
        listing: &Listing,
        run: &Run,
        segment: Segment,
        last_commit: Option<i64>,
    ) -> Error {
        let repair = "If the group is running, run `reeve backup base verify`, which triggers a new base backup. \
            Otherwise put an intact copy of the segment in the store";
        let choices = self.advice(listing, run, segment.number, last_commit, repair).await;
        let why = format!("replay ended early, because WAL segment {segment} is damaged. {choices}");
        Error::permanent(WAL_MISSING, why)
    }

    async fn cut_short(&self, listing: &Listing, run: &Run, gap: &str, last_commit: Option<i64>) -> Error {
        let repair = "Put the missing file back";
        let choices = self.advice(listing, run, run.last.number + 1, last_commit, repair).await;
        Error::permanent(WAL_MISSING, format!("{gap} {CUT_SHORT}. {choices}"))
    }

    /// Says what the operator can do if replay cannot get past the segment with the number `end`. `last_commit` is the
    /// time of the last transaction that replay can reach, if known.
    async fn advice(
        &self,
        listing: &Listing,
        run: &Run,
        end: u64,
        mut last_commit: Option<i64>,
        repair: &str,
    ) -> String {
        if let Some(choices) = self.choices {
            return choices.to_owned();
        }
        // PostgreSQL does not log its last commit if it cannot fetch a segment. So search the earlier segments.
        let data_dir = scratch::data_dir(self.host);
        for segment in run.tail(&listing.history) {
            if last_commit.is_some() {
                break;
            }
            if segment.number >= end {
                continue;
            }
            self.progress.keep_alive();
            let note = |record: Record| {
                if let Record::TransactionEnd { time, .. } = record {
                    last_commit = last_commit.max(Some(time));
                }
            };
            if let Err(error) = self.pgbackrest.read_segment(segment, &data_dir, note).await {
                warn!(%error, %segment, "cannot search the WAL for its last commit");
                break;
            }
        }
        format!("{repair}, {}", other_choices(&run.bases, last_commit))
    }
}

/// The base backups up to `newest`, in the order in which a recovery tries them. Newer backups come first, and backups
/// that are known to be damaged come last. A damaged backup may still work, because a recovery reads only one tenant's
/// files.
fn fallback_order<'a>(all: &'a [Base], newest: &Base, damaged: &[String]) -> Vec<&'a Base> {
    let mut order: Vec<&Base> = all.iter().rev().skip_while(|base| *base != newest).collect();
    order.sort_by_key(|base| bases::is_among(damaged, &base.label));
    order
}

/// The choices that need no repair of the WAL. The value of `--time` must come last, because `reeve recover` copies it
/// from the error message into a suggested command.
fn other_choices(bases: &[Base], last_commit: Option<i64>) -> String {
    let backup = "restore a backup (for a lost group, add --from-backups)";
    // Replay stops only at a commit that is later than its target. So the latest usable target is one microsecond
    // before the last commit. A base backup must also have ended by that target.
    let latest = last_commit.map(|micros| micros - 1);
    let latest = latest.filter(|micros| bases.iter().any(|base| base.usable_from <= *micros));
    match latest.and_then(|micros| Timestamp::from_microsecond(micros).ok()) {
        Some(time) => format!("{backup}, or give up the later commits with --time {time}"),
        None => format!(
            "or {backup}. Replay cannot stop earlier, because no commit was found between the base backup and that \
             file"
        ),
    }
}

/// Waits until the disk is nearly full, and then returns the error.
pub(super) async fn watch_disk(host: &Host) -> Error {
    loop {
        if let Some(free) = disk::low_space(&scratch::folder(host)) {
            let why = format!(
                "the recovery was stopped with {} MiB free on PostgreSQL's disk; the scratch server needs more space",
                free >> 20
            );
            return Error::permanent("NO_SPACE", why);
        }
        tokio::time::sleep(WATCH_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_includes_the_adopted_database_and_the_side_databases_but_no_similar_name() {
        let wanted =
            Wanted { tenant: TenantId::parse("t_0123456789ab").ok(), names: vec!["shop1".to_owned()] };
        for (database, expected) in [
            ("shop1", true),
            ("t_0123456789ab_new_0123456789abcdef", true),
            ("ctl_canary_0a1b2c3d", true),
            ("shop10", false),
            ("t_ba9876543210", false),
        ] {
            assert_eq!(wanted.includes(database), expected, "{database}");
        }
    }

    #[test]
    fn a_time_is_suggested_only_if_a_replay_can_stop_there() {
        let bases = [Base {
            label: "1F".to_owned(),
            is_full: true,
            start: Segment { timeline: 1, number: 1 },
            stop_lsn: 0,
            usable_from: 5_000_000,
            size_bytes: 0,
        }];
        assert!(other_choices(&bases, Some(5_000_001)).ends_with("--time 1970-01-01T00:00:05Z"));
        for last_commit in [None, Some(5_000_000)] {
            let choices = other_choices(&bases, last_commit);
            assert!(choices.contains("--from-backups") && !choices.contains("--time"), "{choices}");
        }
    }

    #[test]
    fn base_backups_that_are_known_to_be_damaged_are_tried_last() {
        let all = ["1F", "1F_2D", "3F", "3F_4D", "5F"].map(|label| Base {
            label: label.to_owned(),
            is_full: label.ends_with('F'),
            start: Segment { timeline: 1, number: 1 },
            stop_lsn: 0,
            usable_from: 0,
            size_bytes: 0,
        });
        let order = fallback_order(&all, &all[3], &["3F".to_owned()]);
        let labels: Vec<&str> = order.iter().map(|base| base.label.as_str()).collect();
        assert_eq!(labels, ["1F_2D", "1F", "3F_4D", "3F"]);
    }
}
