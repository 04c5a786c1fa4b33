//! Decides whether PostgreSQL runs with `wal_level = logical`. Also makes sure that PostgreSQL can still start after
//! the level is lowered.
//!
//! An instance that this release creates or takes over always uses `logical`. An instance from an earlier release uses
//! `logical` while its group has change streams, or once an operator has set `wal_level`.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::{fs, io};

use reeve_database::cdc::slots::STREAMS_MAX;
use tracing::info;

use super::{Tuning, Values};

/// This file exists in the agent's state directory while the group has streams. It lets the agent start PostgreSQL
/// with the right `wal_level` even if the registry is unreachable.
pub(crate) const STREAMS_FILE: &str = "logical-wal";
/// A file in the data directory of an instance that always uses `wal_level = logical`. Clones, rewinds and base backups
/// copy the file, so a standby has its primary's level from its first start.
const MARKER: &str = "reeve_logical_wal";
/// How many replication slots and WAL senders are configured in addition to one per stream. This is twice PostgreSQL's
/// default of 10, because a stream's old WAL sender may still be running when its new one starts.
const RESERVED: usize = 20;
/// The value of `max_locks_per_transaction`, which sizes the lock table that all sessions share. The table must be
/// large: a migration that creates 2,000 tables holds 26,000 locks.
const LOCKS_PER_TRANSACTION: u32 = 256;
/// The bytes of a slot's `state` file that hold the OID of the slot's database. The OID is 0 for a physical slot.
const DATABASE_BYTES: std::ops::Range<usize> = 80..84;

/// Whether the group has streams.
pub(crate) struct LogicalWal {
    pub(crate) has_streams: AtomicBool,
    /// Counts the reloads that applied a change of `has_streams`.
    pub reloads: AtomicU32,
}

impl LogicalWal {
    pub(super) fn open(state_dir: &Path) -> LogicalWal {
        LogicalWal {
            has_streams: AtomicBool::new(state_dir.join(STREAMS_FILE).exists()),
            reloads: AtomicU32::new(0),
        }
    }
}

impl Tuning {
    /// Whether the group has change streams, as the registry last reported. The value survives a restart of the agent.
    pub fn has_streams(&self) -> bool {
        self.logical.has_streams.load(Ordering::SeqCst)
    }

    /// Whether postgresql.conf has the settings for logical decoding. PostgreSQL may not have restarted since.
    pub(crate) fn wants_logical_wal(&self) -> bool {
        self.has_streams()
            || self.is_always_logical()
            || self.stored.lock().values().contains_key("wal_level")
    }

    fn is_always_logical(&self) -> bool {
        self.installation.is_taken_over() || self.installation.settings().data_dir.join(MARKER).exists()
    }

    /// Makes the instance in this directory, and every later copy of it, always run with `wal_level = logical`.
    pub(crate) fn keep_logical_wal(&self, data_dir: &Path) -> io::Result<()> {
        self.installation.write_owned(&data_dir.join(MARKER), b"")
    }

    /// Merges the memory-based defaults, the group's settings, and any settings for logical decoding. Later sources
    /// override earlier ones.
    pub(crate) fn tuned_values(&self) -> Values {
        let mut values = self.values();
        let at_least = |name: &str, needed: String| larger(needed, self.installation.inherited(name));
        if self.wants_logical_wal() {
            for (name, needed) in settings() {
                let value = at_least(&name, needed);
                values.insert(name, value);
            }
        }
        // Enlarge the lock table only if the instance has the marker file. An instance from an earlier release has no
        // marker and keeps PostgreSQL's default size, because changing the size would need a restart.
        if self.is_always_logical() {
            let name = "max_locks_per_transaction";
            values
                .entry(name.to_owned())
                .or_insert_with(|| at_least(name, LOCKS_PER_TRANSACTION.to_string()));
        }
        values
    }

    /// Command-line options that keep `wal_level = logical` while leftover logical slots exist. PostgreSQL refuses to
    /// start with a lower `wal_level` until those slots are gone.
    pub(crate) fn options_for_logical_slots(&self) -> Vec<String> {
        if self.wants_logical_wal() || self.logical_slots_on_disk().is_empty() {
            return Vec::new();
        }
        info!("wal_level stays logical until PostgreSQL restarts with no logical replication slots left");
        let slots = STREAMS_MAX + RESERVED;
        vec!["--wal_level=logical".to_owned(), format!("--max_replication_slots={slots}")]
    }

    /// The names of the logical slots, read from the data directory. Needs no running server.
    pub(crate) fn logical_slots_on_disk(&self) -> Vec<String> {
        logical_slots(&self.installation.settings().data_dir.join("pg_replslot"))
    }
}

pub(crate) fn settings() -> Vec<(String, String)> {
    let count = (STREAMS_MAX + RESERVED).to_string();
    vec![
        ("wal_level".to_owned(), "logical".to_owned()),
        ("max_replication_slots".to_owned(), count.clone()),
        ("max_wal_senders".to_owned(), count),
    ]
}

/// The limit that Reeve needs, unless a taken-over server already had a larger one.
fn larger(needed: String, inherited: Option<String>) -> String {
    let number = |text: &str| text.trim().parse::<u64>().ok();
    inherited.filter(|inherited| number(inherited) > number(&needed)).unwrap_or(needed)
}

fn logical_slots(folder: &Path) -> Vec<String> {
    let is_logical = |name: &String| {
        let state = fs::read(folder.join(name).join("state")).unwrap_or_default();
        // PostgreSQL deletes `.tmp` folders when it starts.
        !name.ends_with(".tmp") && state.get(DATABASE_BYTES).is_some_and(|oid| oid != [0; 4])
    };
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(is_logical).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_limit_is_never_lowered() {
        for (inherited, expected) in [(None, "256"), (Some("64"), "256"), (Some("1024"), "1024")] {
            assert_eq!(larger("256".to_owned(), inherited.map(str::to_owned)), expected);
        }
    }

    #[test]
    fn only_complete_slots_with_a_database_are_logical() {
        let folder = tempfile::tempdir().unwrap();
        for (name, length, oid) in [("a", 200, 5), ("b", 200, 0), ("c.tmp", 200, 5), ("d", 81, 5)] {
            let mut state = vec![0_u8; length];
            state[80] = oid;
            fs::create_dir(folder.path().join(name)).unwrap();
            fs::write(folder.path().join(name).join("state"), state).unwrap();
        }
        assert_eq!(logical_slots(folder.path()), ["a"]);
        assert!(logical_slots(&folder.path().join("missing")).is_empty());
    }
}
