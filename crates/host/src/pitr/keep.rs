//! Makes every member keep the WAL that is not archived yet, so that a new primary can still archive it.
//!
//! By itself, PostgreSQL keeps unarchived segments only on the primary, and only while archiving is on. So the primary
//! calculates how much WAL must be kept, and its replication reports carry that amount to the standbys. Each member
//! then raises its `wal_keep_size`.

use std::fs;
use std::path::Path;

use reeve_storage::backup::wal::SEGMENT_BYTES;
use tracing::debug;

use crate::handle::Host;
use crate::mode::Mode;

const SEGMENT_MB: u64 = SEGMENT_BYTES >> 20;
/// The default `wal_keep_size` in a group with standbys. The setting changes in steps of this size.
const USUAL_MB: u64 = 1_024;
/// Extra space for the WAL that is written before the standbys have raised their setting.
const MARGIN_MB: u64 = 512;
/// The largest `wal_keep_size`.
const ALL_MB: u64 = i32::MAX as u64;

/// The state of the group's WAL archive, as far as the primary knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Archive {
    /// The registry has not answered yet.
    #[default]
    Unknown,
    /// There is no archive, or it is new and has no history to continue.
    Absent,
    /// The agent has not listed the archive yet. The archive may lack any segment from before this agent began to
    /// write to it.
    NotListed,
    /// The archive lacks only the segments that are waiting in PostgreSQL's archive queue.
    Listed,
}

/// Adjusts `wal_keep_size`. `waiting_segments` is `None` while archiving is off. If the needed amount of WAL is
/// unknown, for example during a change of primary, this uses the last known amount.
pub(super) async fn update(host: &Host, archive: Archive, waiting_segments: Option<u64>) {
    let needed = match archive {
        _ if host.mode() != Mode::Primary => None,
        Archive::Unknown => None,
        Archive::NotListed => Some(ALL_MB),
        Archive::Listed if host.members().has_standbys() => waiting_segments.map(needed_mb),
        Archive::Listed | Archive::Absent => Some(0),
    };
    if let Some(needed) = needed {
        host.members().set_needed_wal_mb(needed);
    }
    let kept = match host.members().needed_wal_mb() {
        0 => Some(0),
        needed => room_mb(&host.settings().data_dir.join("pg_wal")).map(|room| kept_mb(needed, room)),
    };
    if let Some(kept) = kept
        && let Err(error) = host.config_files().set_kept_wal_mb(kept).await
    {
        debug!(%error, "cannot change wal_keep_size");
    }
}

/// How much WAL to keep for this backlog. 0 if the usual setting is enough.
fn needed_mb(waiting_segments: u64) -> u64 {
    above_usual((waiting_segments * SEGMENT_MB + MARGIN_MB).next_multiple_of(USUAL_MB))
}

/// Limits `needed_mb` to half of `room_mb`. The other half stays free, because a standby cannot release WAL
/// immediately, and a full disk may stop commits.
fn kept_mb(needed_mb: u64, room_mb: u64) -> u64 {
    above_usual(needed_mb.min(room_mb / 2).min(ALL_MB) / USUAL_MB * USUAL_MB)
}

fn above_usual(megabytes: u64) -> u64 {
    if megabytes > USUAL_MB { megabytes } else { 0 }
}

/// The free space plus the current size of the WAL.
fn room_mb(folder: &Path) -> Option<u64> {
    let (disk, files) = (rustix::fs::statvfs(folder).ok()?, fs::read_dir(folder).ok()?);
    Some(((disk.f_bavail * disk.f_frsize) >> 20) + files.count() as u64 * SEGMENT_MB)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_wal_includes_a_margin_but_uses_at_most_half_of_the_space() {
        assert_eq!([0, 32, 33, 96, 97].map(needed_mb), [0, 0, 2_048, 2_048, 3_072]);
        assert_eq!(kept_mb(3_072, 100_000), 3_072);
        assert_eq!(kept_mb(ALL_MB, 100_000), 49_152);
        assert_eq!(kept_mb(ALL_MB, 4_000), 0);
        assert!(kept_mb(u64::MAX, u64::MAX) <= ALL_MB);
    }
}
