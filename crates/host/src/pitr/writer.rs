//! Keeps one pgBackRest repository up to date. The writer creates the repository, makes PostgreSQL archive its newest
//! commits, lists the repository's contents, and takes base backups.

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_convert::time::from_micros;
use reeve_database::Error;
use reeve_domain::backup::wal_archive::RANGES_MAX;
use reeve_proto::backoff::Backoff;
use reeve_proto::v1::{BaseBackupReport, TimeRange, WalArchiveContents, WalArchiveReport, WalRepository};
use reeve_storage::backup::Expected;
use reeve_storage::backup::pgbackrest::ROOT;
use reeve_storage::backup::wal::Segment;
use reeve_storage::store::Store;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{info, warn};

use super::bases::Bases;
use super::clock::ClockWatch;
use super::continuity::Base;
use super::listing::Listing;
use super::pgbackrest::PgBackRest;
use super::wal::{self, Mark};
use super::{archive_error, backlog, config, keep, unsupported};
use crate::config_files::archive_command;
use crate::handle::Host;
use crate::store;

/// How often the writer archives a [`Mark`] (a commit followed by a switch of WAL segments) in a busy group. This
/// interval, plus one tick and one upload, is the longest span of commits that the archive lacks if the group is lost.
const MARK_EVERY: Duration = Duration::from_secs(50);
/// The interval between marks in an idle group. It is longer because each mark uses up a WAL segment, and the standbys
/// receive the entire segment.
const IDLE_MARK_EVERY: Duration = Duration::from_secs(600);
const MARK_WAIT: Duration = Duration::from_secs(3);
/// When the group switches repositories, the writer waits this long for the last WAL to reach the old repository. WAL
/// that is not archived by then goes to the new repository.
const FINISH_WAIT: Duration = Duration::from_secs(60);
/// Replaces `FINISH_WAIT` if both repositories are in the same store. It is longer, because an outage of the store may
/// have left a backlog.
const BACKLOG_WAIT: Duration = Duration::from_secs(900);
const LIST_EVERY: Duration = Duration::from_secs(300);
const BACKUP_PAUSE_MIN: Duration = Duration::from_secs(10);
const BACKUP_PAUSE_MAX: Duration = Duration::from_secs(1_800);
const DAY_MICROS: i64 = 86_400_000_000;
const FULL_EVERY_DAYS: u32 = 7;

pub(super) struct Writer {
    host: Host,
    pub(super) repository: WalRepository,
    /// Set once the repository is known to exist.
    pgbackrest: Option<PgBackRest>,
    clock: ClockWatch,
    pending: Option<Mark>,
    archived: Option<(Mark, Instant)>,
    contents: Option<WalArchiveContents>,
    /// `None`: a listing is due.
    listed: Option<Instant>,
    /// The time of the last commit before each gap, keyed by the last segment before the gap.
    gap_times: BTreeMap<Segment, Option<i64>>,
    /// The running base backup, if any. Dropping the set stops the backup.
    backup: JoinSet<Result<(), Error>>,
    /// If an operator requested the running base backup, the number of that request.
    backup_request: Option<u64>,
    bases: Bases,
    backup_pause: Backoff,
    backup_error: Option<Error>,
    error: Option<Error>,
}

impl Writer {
    pub(super) fn new(host: Host, repository: WalRepository) -> Writer {
        if !wal::is_archiving(&host, &name_of(&repository)) {
            wal::stop_archiving(&host);
        }
        Writer {
            host,
            repository,
            pgbackrest: None,
            clock: ClockWatch::default(),
            pending: None,
            archived: None,
            contents: None,
            listed: None,
            gap_times: BTreeMap::new(),
            backup: JoinSet::new(),
            backup_request: None,
            bases: Bases::default(),
            backup_pause: backup_pause(),
            backup_error: None,
            error: None,
        }
    }

    pub(super) fn archive(&self) -> keep::Archive {
        match (&self.contents, self.repository.exists) {
            (Some(_), _) => keep::Archive::Listed,
            (None, true) => keep::Archive::NotListed,
            (None, false) => keep::Archive::Absent,
        }
    }

    /// The report for the registry. Returns `None` if the writer has neither listed the existing archive nor met an
    /// error yet. A report would then be empty, and would wrongly clear any earlier error in the registry.
    pub(super) fn report(&self) -> Option<WalArchiveReport> {
        let error = self.error.as_ref().or(self.backup_error.as_ref());
        (error.is_some() || self.archive() != keep::Archive::NotListed).then(|| WalArchiveReport {
            archive: self.repository.archive.clone(),
            contents: self.contents.clone(),
            error: error.map(Error::to_string).unwrap_or_default(),
        })
    }

    /// The report about the base backups. Returns `None` if the registry does not support this report yet.
    pub(super) fn bases_report(&self) -> Option<BaseBackupReport> {
        let archive = self.repository.archive.clone();
        self.repository.bases.is_some().then(|| BaseBackupReport { archive, ..self.bases.report.clone() })
    }

    pub(super) fn is_failing(&self) -> bool {
        self.error.is_some()
    }

    pub(super) fn list_soon(&mut self) {
        self.listed = None;
    }

    /// Archives the last commits before the group changes its repository,
    /// and returns the old repository's final report.
    pub(super) async fn finish(mut self, next: Option<&WalRepository>) -> Option<WalArchiveReport> {
        // A new repository in the same store means that the WAL's encryption key has changed. A new key takes effect
        // only after its key ring has been written to the store. If the store was down, the switch therefore comes
        // right after the outage, when there is a backlog of WAL. That backlog needs the longer wait.
        let wait = match next.is_some_and(|next| next.store == self.repository.store) {
            true => BACKLOG_WAIT,
            false if self.error.is_none() => FINISH_WAIT,
            false => return None,
        };
        // List the repository first, because listing also archives the segments that a former primary left unarchived.
        let deadline = Instant::now() + wait;
        while self.archive() == keep::Archive::NotListed && Instant::now() < deadline {
            self.advance().await.ok()?;
        }
        if !wal::is_archiving(&self.host, &name_of(&self.repository)) || !self.contents.as_ref()?.growing {
            return None;
        }
        let (mark, began) = (Mark::write(&self.host).await.ok()?, Instant::now());
        while !mark.wait(&self.host, MARK_WAIT).await {
            if began.elapsed() >= wait || mark.is_stalled(&self.host).await.ok()? {
                return None;
            }
        }
        self.extend_to(&mark);
        self.contents.as_mut()?.growing = false;
        self.report()
    }

    /// Writes a mark, lists the repository and starts a base backup, each when it is due. The base backup continues in
    /// the background.
    pub(super) async fn tick(&mut self) {
        let error = match backlog::fault(&self.host).await {
            // Report a new fault at once, because a call to a hung store takes a long time to fail.
            Some(fault) if self.error.is_none() => Some(fault),
            fault => self.advance().await.err().or(fault),
        };
        // PostgreSQL is down. A different alert covers that, so do not report an archiving error.
        if error.as_ref().is_some_and(|error| error.code() == "CONNECTION" || error.code().starts_with("57P"))
        {
            return;
        }
        match (&error, &self.error) {
            (Some(error), None) => warn!(%error, "cannot archive WAL; the agent keeps trying"),
            (None, Some(_)) => info!("WAL is archived again"),
            _ => {}
        }
        self.error = error;
    }

    async fn advance(&mut self) -> Result<(), Error> {
        let pgbackrest = match self.pgbackrest.clone() {
            Some(ready) if wal::is_archiving(&self.host, &name_of(&self.repository)) => ready,
            _ => self.prepare().await?,
        };
        if !pgbackrest.is_intact() {
            warn!("pgBackRest's configuration is lost or damaged; writing it again");
            pgbackrest.write_files()?;
        }
        wal::start_archiving(&self.host, &name_of(&self.repository))?;
        self.collect_backup();
        if self.bases.follow(self.repository.bases.clone().unwrap_or_default()) {
            self.list_soon();
        }
        // A verification may find a damaged segment, but only a listing reports that segment to the registry. So list
        // the repository after each verification.
        if self.bases.verify_if_due(&pgbackrest, &self.repository) {
            self.list_soon();
        }
        let Some(mark) = self.mark(&pgbackrest).await? else {
            return Ok(());
        };
        // Do not list while a backup runs. A backup ends by deleting expired backups and WAL, and a listing at that
        // moment would find gaps.
        if self.backup.is_empty() && self.listed.is_none_or(|at| at.elapsed() >= LIST_EVERY) {
            let listing = pgbackrest.list_own(mark.segment, &self.bases.damaged_segments()).await?;
            let now = jiff::Timestamp::now().as_microsecond();
            self.contents = Some(self.contents_of(&pgbackrest, &listing, now).await?);
            self.listed = Some(Instant::now());
            self.bases.listed(&listing.bases);
            self.back_up_if_due(pgbackrest, &listing, now);
        }
        self.extend_to(&mark);
        Ok(())
    }

    fn extend_to(&mut self, mark: &Mark) {
        let growing = self.contents.as_mut().filter(|contents| contents.growing);
        if let Some(range) = growing.and_then(|contents| contents.ranges.last_mut()) {
            let from = range.start_time.as_ref().and_then(reeve_convert::time::micros);
            range.end_time = Some(from_micros(from.unwrap_or(0).max(mark.time - 1_000)));
        }
    }

    async fn prepare(&mut self) -> Result<PgBackRest, Error> {
        // Stop any running base backup. Archiving was off, so the backup would wait for WAL that has been discarded.
        self.backup = JoinSet::new();
        let host = &self.host;
        let pgbackrest =
            PgBackRest::configure(host, &self.repository, archive_command::folder(host.installation()))
                .await?;
        let mode: String = sqlx::query_scalar("SHOW archive_mode").fetch_one(host.server()).await?;
        if mode == "off" {
            return Err(unsupported(
                "PostgreSQL was started without archive_mode; restart it once with `reeve group restart`",
            ));
        }
        let store = store::store(&self.repository.store.clone().unwrap_or_default())?;
        if self.repository.exists {
            pgbackrest.check().await?;
        } else {
            expected_of(&self.repository).check_mounted(&store)?;
            make_folders(host, &store, &self.repository)?;
            pgbackrest.run(&["stanza-create"]).await?;
        }
        wal::start_archiving(host, &name_of(&self.repository))?;
        info!(folder = self.repository.folder, "archiving WAL");
        (self.archived, self.listed) = (None, None);
        Ok(self.pgbackrest.insert(pgbackrest).clone())
    }

    /// Writes a mark if one is due, and returns the newest mark that is archived.
    async fn mark(&mut self, pgbackrest: &PgBackRest) -> Result<Option<Mark>, Error> {
        let host = &self.host;
        let has_jumped = self.clock.check(host).await?;
        let is_due = match &self.archived {
            _ if has_jumped => true,
            _ if self.pending.is_some() => false,
            Some((_, at)) if at.elapsed() < MARK_EVERY => false,
            Some((mark, at)) if at.elapsed() < IDLE_MARK_EVERY => mark.has_later_commits(host).await?,
            _ => true,
        };
        if is_due {
            self.clock.record(host).await?;
            self.pending = Some(Mark::write(host).await?);
        }
        if let Some(pending) = self.pending.clone() {
            if pending.wait(host, MARK_WAIT).await {
                (self.pending, self.archived) = (None, Some((pending, Instant::now())));
            } else if pending.is_stalled(host).await? {
                pgbackrest.check().await?;
                return Err(archive_error(
                    "archive_command fails or hangs; see its output in PostgreSQL's log",
                ));
            }
        }
        Ok(self.archived.as_ref().map(|(mark, _)| mark.clone()))
    }

    async fn contents_of(
        &mut self,
        pgbackrest: &PgBackRest,
        listing: &Listing,
        now: i64,
    ) -> Result<WalArchiveContents, Error> {
        let runs = &listing.continuity.runs;
        let mut ranges = Vec::new();
        for run in &runs[runs.len().saturating_sub(RANGES_MAX)..] {
            if run.gap.is_some() && !self.gap_times.contains_key(&run.last) {
                let data_dir = &self.host.settings().data_dir;
                let end = pgbackrest.last_commit(run, &listing.history, data_dir, 0).await?;
                self.gap_times.insert(run.last, end);
            }
            let from = run.bases.first().map_or(0, |base| base.usable_from);
            let last_commit = self.gap_times.get(&run.last).copied().flatten();
            let until = if run.gap.is_some() { last_commit.map_or(0, |time| time - 1_000) } else { from };
            ranges.extend((from <= until).then(|| TimeRange {
                start_time: Some(from_micros(from)),
                end_time: Some(from_micros(until)),
            }));
        }
        let growing = runs.last().filter(|run| run.gap.is_none());
        // An old gap cannot be repaired, so its alert would fire forever. Stop reporting the gap once a base backup
        // after the gap is one day old.
        let is_old =
            growing.and_then(|run| run.bases.first()).is_some_and(|base| now - base.usable_from > DAY_MICROS);
        let missing = listing.continuity.missing.last().filter(|_| !is_old);
        Ok(WalArchiveContents {
            ranges,
            growing: growing.is_some(),
            missing_segment: missing.map(Segment::to_string).unwrap_or_default(),
        })
    }

    fn back_up_if_due(&mut self, pgbackrest: PgBackRest, listing: &Listing, now: i64) {
        let growing = listing.continuity.runs.last().filter(|run| run.gap.is_none());
        let usable = growing.and_then(|run| run.bases.last());
        let wanted = self.bases.wants_full(&listing.bases).then_some("full");
        let Some(kind) = wanted.or(due_backup(&listing.bases, usable, self.repository.keep_days, now)) else {
            self.backup_error = None;
            return;
        };
        info!(kind, "taking a base backup");
        self.backup_request = self.bases.open_request();
        self.backup.spawn(pgbackrest.back_up(kind));
    }

    fn collect_backup(&mut self) {
        let ended: Option<Result<(), Error>> =
            self.backup.try_join_next().map(|ended| ended.map_err(archive_error)?);
        if let Some((request, ended)) = self.backup_request.zip(ended.as_ref()) {
            self.bases.backup_ended(request, ended.as_ref().err());
        }
        match ended {
            Some(Ok(())) => {
                info!("the base backup is complete");
                (self.backup_error, self.backup_pause) = (None, backup_pause());
                (self.archived, self.listed) = (None, None);
            }
            Some(Err(error)) => {
                let pause = self.backup_pause.note(Instant::now());
                warn!(%error, retry_in = ?pause, "the base backup failed");
                self.backup_error = Some(error);
                // Each listing starts a backup if one is due. So schedule the retry by making the next listing due
                // after `pause`.
                self.listed = (Instant::now() + pause).checked_sub(LIST_EVERY);
            }
            None => {}
        }
    }
}

/// Creates the folders of a new repository, if the store is a folder in the file system.
pub(super) fn make_folders(host: &Host, store: &Store, repository: &WalRepository) -> Result<(), Error> {
    if let Some(root) = store.folder() {
        // The agent creates the folders, because PostgreSQL's user may lack the permission. An error is ignored here,
        // because pgBackRest then fails and reports the cause.
        for (name, mode) in [(ROOT.to_owned(), 0o755), (config::folder_of(repository)?, 0o750)] {
            if !root.join(&name).exists() {
                let _ = host.installation().make_owned_folder(&root.join(name), mode);
            }
        }
    }
    Ok(())
}

pub(super) fn expected_of(repository: &WalRepository) -> Expected {
    Expected { backups: repository.store_has_backups, archives: repository.store_has_archives }
}

/// A name that identifies the repository in the files that turn archiving on.
pub(super) fn name_of(repository: &WalRepository) -> String {
    let store = repository.store.as_ref().map_or("", |store| &store.url);
    format!("{store} {}\n", repository.folder)
}

fn backup_pause() -> Backoff {
    Backoff::between(BACKUP_PAUSE_MIN, BACKUP_PAUSE_MAX)
}

/// The type of base backup that is due: full each week, differential each day. `usable` is the newest backup from
/// which the WAL can be replayed up to the present. If there is no such backup, a new backup is due at once.
fn due_backup(all: &[Base], usable: Option<&Base>, keep_days: u32, now: i64) -> Option<&'static str> {
    let is_within = |base: &Base, days: u32| now - base.usable_from < i64::from(days) * DAY_MICROS;
    if usable.is_some_and(|base| is_within(base, 1)) {
        return None;
    }
    let has_full = all.iter().any(|base| base.is_full && is_within(base, keep_days.min(FULL_EVERY_DAYS)));
    Some(if has_full { "diff" } else { "full" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_base_backup_is_due_daily_and_immediately_after_a_gap() {
        let full = Base {
            label: String::new(),
            is_full: true,
            start: Segment { timeline: 1, number: 1 },
            stop_lsn: 0,
            usable_from: 0,
            size_bytes: 0,
        };
        let all = std::slice::from_ref(&full);
        assert_eq!(due_backup(&[], None, 7, 0), Some("full"));
        assert_eq!(due_backup(all, Some(&full), 7, DAY_MICROS - 1), None);
        assert_eq!(due_backup(all, None, 7, 1), Some("diff"));
        assert_eq!(due_backup(all, Some(&full), 7, DAY_MICROS), Some("diff"));
        assert_eq!(due_backup(all, Some(&full), 1, DAY_MICROS), Some("full"));
        assert_eq!(due_backup(all, Some(&full), 35, 7 * DAY_MICROS), Some("full"));
    }
}
