//! Records damage found on this node's disk: logged once, and kept for metrics.

use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use tracing::error;

/// Places that are remembered; the log has all of them.
const KEPT_MAX: usize = 100;

/// Which part of the data folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataDirPart {
    Log,
    Snapshots,
    Archive,
}

impl DataDirPart {
    pub const ALL: [DataDirPart; 3] = [DataDirPart::Log, DataDirPart::Snapshots, DataDirPart::Archive];

    /// As metrics name it.
    pub fn as_str(self) -> &'static str {
        match self {
            DataDirPart::Log => "log",
            DataDirPart::Snapshots => "snapshots",
            DataDirPart::Archive => "archive",
        }
    }
}

/// A cloneable list of damaged places.
#[derive(Clone, Debug, Default)]
pub struct DamageList(Arc<Mutex<DamageListState>>);

#[derive(Debug, Default)]
struct DamageListState {
    locations: VecDeque<String>,
    last: BTreeMap<DataDirPart, SystemTime>,
}

impl DamageList {
    /// Notes a place: the file, and where in it.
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

    /// The newest of them.
    pub fn locations(&self) -> Vec<String> {
        self.0.lock().locations.iter().cloned().collect()
    }

    /// When damage was last found in a part.
    pub fn last(&self, part: DataDirPart) -> Option<SystemTime> {
        self.0.lock().last.get(&part).copied()
    }
}

/// An error with everything that caused it, in one line.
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
    fn the_newest_places_are_kept_and_each_part_has_its_time() {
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
