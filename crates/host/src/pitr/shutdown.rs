//! Gets a primary's last WAL into the archive when its agent stops.
//!
//! PostgreSQL ends its current segment at a clean shutdown, and archives what is waiting. That is not enough: it gives
//! up silently after three failures, and a primary with standbys is killed so that a standby can take over.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use reeve_database::Error;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::keep::Archive;
use super::pgbackrest::PgBackRest;
use super::{Pitr, archive_error, reverted, wal};
use crate::handle::Host;
use crate::mode::Mode;

const POLL: Duration = Duration::from_millis(20);
/// How long a new primary waits for the registry to name its archive.
const REGISTRY_WAIT: Duration = Duration::from_secs(5);
/// How long a new primary may take to archive the segments that its predecessor has left.
const LISTING_WAIT: Duration = Duration::from_secs(120);
/// A backlog that does not shrink for this long is stuck.
const BACKLOG_STALL_MAX: Duration = Duration::from_secs(10);
/// Replaces `BACKLOG_STALL_MAX` while the group has no primary. It is short, because tenants are waiting.
const HANDOVER_STALL_MAX: Duration = Duration::from_secs(3);
/// After PostgreSQL has stopped, the agent gives up on a store that takes no WAL for this long.
const STORE_STALL_MAX: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A handover can wait for this many segments.
const FEW_SEGMENTS: usize = 2;

/// What is left to do for the archive after PostgreSQL has stopped.
pub(crate) struct LastWal {
    host: Host,
    /// Whether the archive keeps up, so that a handover may wait for the last segments.
    pub(crate) keeps_up: bool,
    /// Whether the archive is known to lack only the segments that are waiting in PostgreSQL's queue.
    is_listed: bool,
}

impl Pitr {
    /// Archives as much as possible while PostgreSQL still serves its tenants. Returns `None` if this member archives
    /// nothing.
    pub(crate) async fn prepare_shutdown(&self) -> Option<LastWal> {
        let (host, began) = (&self.host, Instant::now());
        self.is_stopping.store(true, Ordering::SeqCst);
        let is_failing = || self.is_failing.load(Ordering::Relaxed);
        while host.mode() == Mode::Primary && host.postmaster().is_ready() && !is_failing() {
            let limit = match *self.archive.lock() {
                Archive::Unknown => REGISTRY_WAIT,
                Archive::NotListed => LISTING_WAIT,
                Archive::Absent | Archive::Listed => break,
            };
            if began.elapsed() >= limit {
                break;
            }
            sleep(POLL).await;
        }
        let last_wal = self.last_wal()?;
        let keeps_up = host.members().has_standbys()
            && wait_for_backlog(host, FEW_SEGMENTS, BACKLOG_STALL_MAX).await
            && !is_failing();
        Some(LastWal { keeps_up, ..last_wal })
    }

    /// The result of `prepare_shutdown`, for a caller that cannot wait for it any longer.
    pub(crate) fn last_wal(&self) -> Option<LastWal> {
        let host = &self.host;
        let is_listed = *self.archive.lock() != Archive::NotListed;
        if host.mode() == Mode::Standby || (is_listed && !wal::is_on(host)) {
            return None;
        }
        Some(LastWal { host: host.clone(), keeps_up: false, is_listed })
    }
}

/// Waits for PostgreSQL's archiver after the shutdown checkpoint, while it makes progress.
pub(crate) async fn wait_before_handover(host: &Host) {
    wait_for_backlog(host, 0, HANDOVER_STALL_MAX).await;
}

/// Waits until at most `goal` files are waiting. Returns false if the backlog does not shrink for `stall_max`.
async fn wait_for_backlog(host: &Host, goal: usize, stall_max: Duration) -> bool {
    let (mut least, mut advanced) = (usize::MAX, Instant::now());
    loop {
        let count = wal::ready_files(&host.settings().data_dir).count();
        if count < least {
            (least, advanced) = (count, Instant::now());
        }
        if count <= goal || advanced.elapsed() >= stall_max || !host.postmaster().exists() {
            return count <= goal;
        }
        sleep(POLL).await;
    }
}

impl LastWal {
    /// Archives what PostgreSQL has left, and fails unless every commit is in the archive.
    ///
    /// If another member takes over, the rest is left to that member. Two hosts must not archive the same segment at
    /// once, because in a folder they would write to the same temporary file.
    pub(crate) async fn archive(&self, has_successor: impl Fn() -> bool) -> Result<(), Error> {
        let (host, mut advanced) = (&self.host, Instant::now());
        let (pgbackrest, data_dir) = (PgBackRest::from_disk(host), &host.settings().data_dir);
        let is_clean =
            host.installation().control_file().await.is_ok_and(|file| file.shutdown_lsn().is_some());
        let mut waiting: Vec<PathBuf> = wal::ready_files(data_dir).map(|file| file.path()).collect();
        waiting.sort();
        let mut waiting = waiting.as_slice();
        while let [ready, rest @ ..] = waiting
            && !has_successor()
        {
            if reverted::is_held(host) {
                return Err(not_archived(
                    data_dir,
                    "archiving is paused until the server's position is checked",
                ));
            }
            let file = data_dir.join("pg_wal").join(ready.file_stem().unwrap_or_default());
            match pgbackrest.push(&file, STORE_STALL_MAX).await {
                Ok(()) => {
                    std::fs::rename(ready, ready.with_extension("done"))?;
                    (waiting, advanced) = (rest, Instant::now());
                }
                Err(error) if advanced.elapsed() >= STORE_STALL_MAX => {
                    return Err(not_archived(data_dir, error));
                }
                Err(_) => sleep(RETRY_PAUSE).await,
            }
        }
        match (waiting.is_empty() && is_clean && self.is_listed, has_successor()) {
            (true, _) => info!("all WAL is archived"),
            (false, true) => warn!("not all WAL is archived; the new primary archives the rest"),
            (false, false) if is_clean => {
                return Err(archive_error(
                    "the WAL archive could not be read, so whether it has every commit was not checked",
                ));
            }
            (false, false) => return Err(not_archived(data_dir, "PostgreSQL did not shut down cleanly")),
        }
        Ok(())
    }
}

/// Fails if a stopped server has WAL that is waiting to be archived.
pub fn check_archived(data_dir: &Path) -> Result<(), Error> {
    match wal::ready_files(data_dir).next() {
        Some(_) => Err(not_archived(data_dir, "see PostgreSQL's log")),
        None => Ok(()),
    }
}

pub(crate) fn not_archived(data_dir: &Path, why: impl std::fmt::Display) -> Error {
    archive_error(format!(
        "the last commits are not in the backup store (WAL files that are waiting: {}); keep {} until the agent has \
         run again: {why}",
        wal::ready_files(data_dir).count(),
        data_dir.display()
    ))
}
