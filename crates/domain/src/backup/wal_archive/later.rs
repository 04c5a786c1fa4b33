//! Keeps a group's WAL archives restorable after both the registry and the group's server were reverted to a snapshot.
//!
//! The reverted registry does not know the archives that the server began after the snapshot. The server's agent finds
//! those archives in the store.

use serde::{Deserialize, Serialize};

use super::{Archive, ArchiveRef, Contents, Generation, Range, archiving_store, of, set, wanted};
use crate::group::Group;
use crate::ids::Stamp;
use crate::machine::state::State;

/// An archive that a server began before it was reverted. It is newer than the archive that the reverted server writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LaterArchive {
    pub generation: Generation,
    /// The range from the end of the first base backup to the last WAL segment, according to the files' timestamps.
    /// `None` if the archive has no base backup.
    pub range: Option<Range>,
}

/// Adds each archive in `later` that the registry does not know yet. `later` is sorted, oldest first. An archive is
/// skipped if the registry lacks its WAL key, because the registry needs that key to derive the archive's passphrase.
pub(crate) fn adopt_later(
    state: &mut State,
    at: Stamp,
    group: &Group,
    system_identifier: u64,
    later: &[LaterArchive],
) {
    let (Some(store), Some(current)) =
        (archiving_store(state, group), wanted(state, group, system_identifier))
    else {
        return;
    };
    let mut archives = of(state, &group.name).to_vec();
    let known = archives.iter_mut().rfind(|archive| archive.at.system_identifier == system_identifier);
    let newest = known.map(|known| {
        // Reset the report time, so that the archive does not expire too early. An archive expires `keep_days` after
        // its last report. The reverted registry's last report is from before the snapshot, but the server kept
        // writing to the archive after that.
        known.reported = at;
        known.at.generation()
    });
    for LaterArchive { generation, range } in later.iter().copied() {
        if Some(generation) > newest && generation.wal_key <= current.wal_key {
            let Generation { epoch, wal_key } = generation;
            let archive =
                Archive::unlisted(ArchiveRef { epoch, wal_key, ..current.clone() }, store.pitr_days, at);
            // Mark the archive as growing, because it may extend past `range`. The range is based on file timestamps,
            // which come from the store's clock.
            let contents =
                range.map(|range| Contents { ranges: vec![range], is_growing: true, missing: None });
            archives.push(Archive { contents, ..archive });
        }
    }
    set(state, &group.name, archives);
}
