//! Uses the WAL archive to detect and repair a server whose data has reverted to an older state. This module pauses
//! archiving, finds the archive's end, and replays the archive.

use std::path::PathBuf;
use std::{fs, io};

use reeve_database::Error;
use reeve_database::progress::Progress;
use reeve_domain::group::replication::Lsn;
use reeve_domain::group::reverted::WalPosition;
use reeve_proto::v1::{PointInTime, WalArchiveRef};
use reeve_storage::backup::clock;
use reeve_storage::backup::wal::SEGMENT_BYTES;
use tracing::{info, warn};

use super::pgbackrest::PgBackRest;
use super::replace::{replace_data_dir, start_replaced};
use super::{Pitr, scratch, unsupported, wal};
use crate::config_files::archive_command::{HOLD_FILE, folder};
use crate::handle::Host;

/// If archiving is on, makes PostgreSQL keep its finished WAL segments instead of archiving them.
pub(crate) fn hold_archiving(host: &Host) {
    if wal::is_on(host)
        && !is_held(host)
        && let Err(error) = host.installation().write_owned(&hold_file(host), b"")
    {
        warn!(%error, "cannot hold WAL archiving, so the server's position is not checked against the archive");
    }
}

pub(crate) fn is_held(host: &Host) -> bool {
    hold_file(host).exists()
}

pub(crate) fn release_archiving(host: &Host) -> io::Result<()> {
    if is_held(host) {
        fs::remove_file(hold_file(host))?;
        // A reload wakes PostgreSQL's archiver. The signal fails only if PostgreSQL is down.
        let _ = host.postmaster().signal_reload();
    }
    Ok(())
}

fn hold_file(host: &Host) -> PathBuf {
    folder(host.installation()).join(HOLD_FILE)
}

/// The end of the newest segment in the archive that this server writes. `None` if there is no such segment.
pub(crate) async fn archived_end(host: &Host, system_identifier: u64) -> Result<Option<WalPosition>, Error> {
    if !wal::is_on_for(host, system_identifier) {
        return Ok(None);
    }
    let newest = PgBackRest::from_disk(host).newest_segment().await?;
    Ok(newest.map(|segment| WalPosition {
        system_identifier,
        timeline: segment.timeline,
        lsn: Lsn((segment.number + 1) * SEGMENT_BYTES),
    }))
}

impl Pitr {
    /// Replaces this server with its archive's last state, and keeps the former data directory. `own` is the end of
    /// the server's WAL.
    ///
    /// The archive cannot be replayed onto the server itself, because PostgreSQL wrote new WAL when it started.
    pub(crate) async fn replay_own_archive(&self, archive: WalArchiveRef, own: Lsn) -> Result<(), Error> {
        let (host, progress) = (&self.host, Progress::default());
        let point = PointInTime { archive: Some(archive), ..PointInTime::default() };
        let mut recovered = self.recover_databases(&point, None, &progress).await?;
        let restored = scratch::data_dir(host);
        if fs::read_dir(restored.join("pg_tblspc"))?.next().is_some() {
            return Err(unsupported("the archived server has a tablespace"));
        }
        if recovered.slot.replayed_lsn < own.0 {
            let why = "the archive ends before this server's own WAL does; use --from-here, which loses less";
            return Err(Error::permanent("RECOVERY_FAILED", why));
        }
        recovered.slot.shut_down(host, &progress).await?;
        replace_data_dir(host, &restored).await?;
        info!(last_commit = %clock::show(recovered.reached.time), "the server was restored from its WAL archive");
        start_replaced(host).await
    }
}
