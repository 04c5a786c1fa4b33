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
    pub fn word(self) -> &'static str {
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
    places: VecDeque<String>,
    last: BTreeMap<DataDirPart, SystemTime>,
}

impl DamageList {
    /// Notes a place: the file, and where in it.
    pub fn found(&self, part: DataDirPart, place: impl Into<String>) {
        let place = place.into();
        error!(
            part = part.word(),
            location = place,
            "found damaged data on the disk"
        );
        let mut kept = self.0.lock();
        kept.last.insert(part, SystemTime::now());
        if kept.places.len() == KEPT_MAX {
            kept.places.pop_front();
        }
        kept.places.push_back(place);
    }

    /// The newest of them.
    pub fn places(&self) -> Vec<String> {
        self.0.lock().places.iter().cloned().collect()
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
        let places = damages.places();
        assert_eq!((places.len(), places[0].as_str()), (KEPT_MAX, "wal at byte 1"));
        assert!(damages.last(DataDirPart::Log).is_some());
        assert_eq!(damages.last(DataDirPart::Archive), None);
    }
}
