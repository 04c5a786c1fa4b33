//! Uses the WAL archive to detect and repair a server whose data has reverted to an older state. This module pauses
//! archiving, finds the archive's end, and replays the archive.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

use reeve_database::Error;
use reeve_database::progress::Progress;
use reeve_domain::Stamp;
use reeve_domain::backup::wal_archive::{Generation, LaterArchive, Range, later_generation};
use reeve_domain::group::replication::Lsn;
use reeve_domain::group::reverted::WalPosition;
use reeve_proto::v1::{PointInTime, WalArchiveRef};
use reeve_storage::backup::clock;
use reeve_storage::backup::pgbackrest::{CONFIG_FILE, segments};
use reeve_storage::backup::wal::{SEGMENT_BYTES, Segment};
use serde::Deserialize;
use tracing::{info, warn};

use super::pgbackrest::PgBackRest;
use super::replace::{replace_data_dir, start_replaced};
use super::{Pitr, archive_error, scratch, tablespaces, unsupported, wal};
use crate::config_files::archive_command::{HOLD_FILE, folder};
use crate::handle::Host;

/// What the operator can do if the replay ends early.
const CHOICES: &str = "The server stays closed. Put an intact copy of the WAL segment in the store, and the agent \
    tries again. Or resume with --from-here, and restore each tenant to a time before that segment";

/// If archiving is on, makes PostgreSQL keep its finished WAL segments instead of archiving them.
pub(crate) fn hold_archiving(host: &Host) {
    if wal::is_on(host)
        && !is_held(host)
        && let Err(error) = host.installation().write_owned(&hold_file(host), b"")
    {
        warn!(%error, "cannot pause WAL archiving, so the server's WAL position is not checked against the archive");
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

/// Returns the end of the newest WAL segment that this server has archived, or `None` if there is no segment.
///
/// Searches the server's configured archive and its [`later_archives`] in the same store. The later archives are
/// returned too, oldest first.
pub(crate) async fn archived_end(
    host: &Host,
    system_identifier: u64,
) -> Result<Option<(WalPosition, Vec<LaterArchive>)>, Error> {
    if !wal::is_on_for(host, system_identifier) {
        return Ok(None);
    }
    let pgbackrest = PgBackRest::from_disk(host);
    let later = later_archives(&pgbackrest).await?;
    let own = match pgbackrest.newest_segment().await {
        Ok(own) => own,
        Err(error) if later.is_empty() => return Err(error),
        // The server was reverted, and the archive that it used at that older time may have expired.
        Err(_) => None,
    };
    let newest = later.values().map(|(segment, _)| *segment).chain(own).max();
    let later = later.into_iter().map(|(generation, (_, range))| LaterArchive { generation, range });
    Ok(newest.map(|segment| {
        let lsn = Lsn((segment.number + 1) * SEGMENT_BYTES);
        (WalPosition { system_identifier, timeline: segment.timeline, lsn }, later.collect())
    }))
}

/// The [`extent`] of each archive of this server that is newer than its configured archive. Such an archive exists
/// only if the server was reverted to an older state. File names are not encrypted, so the listing needs no
/// passphrase.
async fn later_archives(pgbackrest: &PgBackRest) -> Result<BTreeMap<Generation, Extent>, Error> {
    let config = fs::read_to_string(pgbackrest.folder.join(CONFIG_FILE))?;
    let path = config.lines().find_map(|line| line.strip_prefix("repo1-path=")?.rsplit_once('/'));
    let (root, own) = path.ok_or_else(|| archive_error("pgBackRest's configuration names no repository"))?;
    let root = format!("--repo1-path={root}");
    let folders = pgbackrest.run(&["repo-ls", &root]).await?;
    let mut later = BTreeMap::new();
    for folder in folders.lines() {
        let Some(generation) = later_generation(own, folder) else {
            continue;
        };
        let wal = format!("{folder}/archive");
        let files = pgbackrest.run(&["repo-ls", &root, "--recurse", "--output=json", &wal]).await?;
        later.extend(extent(&files)?.map(|extent| (generation, extent)));
    }
    Ok(later)
}

/// An archive's newest segment, and the time range that can be restored. The range is `None` without a base backup.
type Extent = (Segment, Option<Range>);

/// Reads an archive's extent from the output of `repo-ls --output=json`. `None` if the archive has no segment.
fn extent(listing: &str) -> Result<Option<Extent>, Error> {
    #[derive(Deserialize)]
    struct Entry {
        /// In seconds since the Unix epoch, rounded down. A folder has no time.
        #[serde(default)]
        time: u64,
    }
    let files: BTreeMap<String, Entry> = serde_json::from_str(listing)
        .map_err(|error| archive_error(format!("cannot read the output of pgbackrest repo-ls: {error}")))?;
    let newest = files.iter().filter_map(|(path, file)| Some((segments(path).next()?, file.time))).max();
    // PostgreSQL archives a file with this extension when a base backup ends.
    let bases = files.iter().filter(|(path, _)| path.rsplit('.').next() == Some("backup"));
    let from = bases.map(|(_, file)| Stamp((file.time + 1) * 1_000)).min();
    Ok(newest.map(|(segment, time)| {
        (segment, from.map(|from| Range { from, until: from.max(Stamp(time * 1_000)) }))
    }))
}

impl Pitr {
    /// Replaces this server with its archive's last state, and keeps the former data directory. `own` is the end of
    /// the server's WAL.
    ///
    /// The archive cannot be replayed onto the server itself, because PostgreSQL wrote new WAL when it started.
    pub(crate) async fn replay_own_archive(&self, archive: WalArchiveRef, own: Lsn) -> Result<(), Error> {
        let (host, progress) = (&self.host, Progress::default());
        if tablespaces::exist_in(&host.settings().data_dir)? {
            return Err(unsupported(
                "this server has a tablespace, so it cannot be replaced by a restored server",
            ));
        }
        let point = PointInTime { archive: Some(archive), ..PointInTime::default() };
        let mut recovered = self.recover_databases(&point, None, Some(CHOICES), &progress).await?;
        let restored = scratch::data_dir(host);
        if tablespaces::exist_in(&restored)? {
            return Err(unsupported("the archived server has a tablespace"));
        }
        if recovered.slot.replayed_lsn < own.0 {
            let why =
                "the archive ends before this server's own WAL does; use --from-here, which loses less data";
            return Err(Error::permanent("RECOVERY_FAILED", why));
        }
        recovered.slot.shut_down(host, &progress).await?;
        replace_data_dir(host, &restored).await?;
        info!(last_commit = %clock::show(recovered.reached.time), "the server was restored from its WAL archive");
        start_replaced(host).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_restorable_from_its_first_base_backup_to_its_last_segment() {
        let listing = r#"{".":{"type":"path"},
            "reeve/15-1/0000000200000000/000000020000000000000005-f191.zst":{"type":"file","size":9,"time":100},
            "reeve/15-1/0000000200000000/000000020000000000000005.00000028.backup":{"type":"file","size":4,"time":100},
            "reeve/15-1/0000000200000000/000000020000000000000006-3d3e.zst":{"type":"file","size":8,"time":160},
            "reeve/archive.info":{"type":"file","size":3,"time":900}}"#;
        let newest = Segment { timeline: 2, number: 6 };
        let range = Range { from: Stamp(101_000), until: Stamp(160_000) };
        assert_eq!(extent(listing).unwrap(), Some((newest, Some(range))));
        assert_eq!(extent(&listing.replace(".backup", ".tmp")).unwrap(), Some((newest, None)));
        assert_eq!(extent(r#"{".":{"type":"path"}}"#).unwrap(), None);
    }
}
