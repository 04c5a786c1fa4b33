//! Keeps a group's archives restorable after the registry went back in time together with the group's server.
//!
//! Such a registry does not know the archives that the server began after the snapshot. The server's agent finds
//! those archives in the store.

use serde::{Deserialize, Serialize};

use super::{Archive, ArchiveRef, Contents, Generation, Range, archiving_store, of, set, wanted};
use crate::group::Group;
use crate::ids::Stamp;
use crate::machine::state::State;

/// An archive that a server began after the archive that the server now writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LaterArchive {
    pub generation: Generation,
    /// From the end of the first base backup to the last segment, by the times of their files. `None` if the archive
    /// has no base backup.
    pub range: Option<Range>,
}

/// Adds those of a server's later archives that the registry does not know. `later` is sorted, oldest first. An archive
/// whose WAL key the registry lacks is left out, because the registry cannot derive that archive's passphrase.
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
        // An archive expires `keep_days` after its last report. A reverted registry knows only a report from before the
        // snapshot, but the server went on writing this archive.
        known.reported = at;
        known.at.generation()
    });
    for LaterArchive { generation, range } in later.iter().copied() {
        if Some(generation) > newest && generation.wal_key <= current.wal_key {
            let Generation { epoch, wal_key } = generation;
            let archive =
                Archive::unlisted(ArchiveRef { epoch, wal_key, ..current.clone() }, store.pitr_days, at);
            // A file's time comes from the store's clock, so the archive may reach further than its range.
            let contents =
                range.map(|range| Contents { ranges: vec![range], is_growing: true, missing: None });
            archives.push(Archive { contents, ..archive });
        }
    }
    set(state, &group.name, archives);
}
