//! Records damage found on this node's disk. Each report is logged once, and is kept in memory for metrics.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use tracing::error;

/// How many damage locations are kept in memory. Older locations can still be found in the node's log messages.
const KEPT_MAX: usize = 100;

/// A part of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataDirPart {
    Log,
    Snapshots,
    Archive,
}

impl DataDirPart {
    pub const ALL: [DataDirPart; 3] = [DataDirPart::Log, DataDirPart::Snapshots, DataDirPart::Archive];

    /// The value of the metric label.
    pub fn as_str(self) -> &'static str {
        match self {
            DataDirPart::Log => "log",
            DataDirPart::Snapshots => "snapshots",
            DataDirPart::Archive => "archive",
        }
    }
}

/// The locations at which damage was found. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct DamageList(Arc<Mutex<DamageListState>>);

#[derive(Debug, Default)]
struct DamageListState {
    locations: VecDeque<String>,
    last: BTreeMap<DataDirPart, SystemTime>,
}

impl DamageList {
    /// Logs and records damage. `location` names the file and the position in it.
    pub fn found(&self, part: DataDirPart, location: impl Into<String>) {
        let location = location.into();
        error!(part = part.as_str(), location = location, "found damaged data on the disk");
        let mut kept = self.0.lock();
        kept.last.insert(part, SystemTime::now());
        if kept.locations.len() == KEPT_MAX {
            kept.locations.pop_front();
        }
        kept.locations.push_back(location);
    }

    /// The most recently recorded locations, oldest first.
    pub fn locations(&self) -> Vec<String> {
        self.0.lock().locations.iter().cloned().collect()
    }

    /// When damage was last found in a part.
    pub fn last(&self, part: DataDirPart) -> Option<SystemTime> {
        self.0.lock().last.get(&part).copied()
    }
}

/// Formats an error and all its causes as one line.
pub fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(next) = cause {
        text = format!("{text}: {next}");
        cause = next.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_locations_and_a_time_for_each_part_are_kept() {
        let damages = DamageList::default();
        for n in 0..=KEPT_MAX {
            damages.found(DataDirPart::Log, format!("wal at byte {n}"));
        }
        let locations = damages.locations();
        assert_eq!((locations.len(), locations[0].as_str()), (KEPT_MAX, "wal at byte 1"));
        assert!(damages.last(DataDirPart::Log).is_some());
        assert_eq!(damages.last(DataDirPart::Archive), None);
    }
}
