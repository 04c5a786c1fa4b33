//! Formats and parses the names of backup objects. Objects with other names are never touched.
//!
//! ```text
//! <cluster>-<id>-<slot>-r<revision>-n<node>-<random>.snapshot     a backup; complete once a marker names it
//! <cluster>-<id>-<slot>.kept                                      the completion marker; one for each slot
//! <cluster>-<8 letters of id>-<saved>-r<revision>.snapshot        an older format; complete without a marker
//! ```

use super::Slot;

const FILE: &str = ".snapshot";
const MARK: &str = ".kept";
const EARLIER_ID: usize = 8;
const EARLIER_PART: &str = ".snapshot.part";

/// The kind of an object, as parsed from its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    File(Slot),
    Mark(Slot),
    Earlier(Slot),
    /// An unfinished upload from an older release, which wrote no markers.
    EarlierPart(Slot),
}

/// The object names of one cluster.
#[derive(Clone, Debug)]
pub struct ObjectNames {
    own: String,
    earlier: String,
}

impl ObjectNames {
    pub fn new(cluster: &str, cluster_id: &str) -> ObjectNames {
        let id: String = cluster_id.chars().take(EARLIER_ID).collect();
        ObjectNames { own: format!("{cluster}-{cluster_id}-"), earlier: format!("{cluster}-{id}-") }
    }

    pub fn file(&self, slot: Slot, revision: u64, node: u64, chance: u32) -> String {
        format!("{}{:013}-r{revision}-n{node}-{chance:08x}{FILE}", self.own, slot.0)
    }

    pub fn mark(&self, slot: Slot) -> String {
        format!("{}{:013}{MARK}", self.own, slot.0)
    }

    /// The prefix that all of this cluster's names share.
    pub fn begin(&self) -> &str {
        self.earlier.trim_end_matches('-')
    }

    pub fn read(&self, name: &str) -> Option<ObjectKind> {
        if let Some(rest) = name.strip_prefix(&self.own)
            && let Some(found) = read_own(rest)
        {
            return Some(found);
        }
        let rest = name.strip_prefix(&self.earlier)?;
        let (rest, kind): (_, fn(Slot) -> ObjectKind) = match rest.strip_suffix(EARLIER_PART) {
            Some(rest) => (rest, ObjectKind::EarlierPart),
            None => (rest.strip_suffix(FILE)?, ObjectKind::Earlier),
        };
        let (saved, revision) = rest.split_once("-r")?;
        number(revision)?;
        Some(kind(slot(saved)?))
    }
}

/// Parses the name of a completion marker, whichever cluster wrote it. A restore uses this function to find the newest
/// backup without knowing the cluster's name or id.
pub fn mark_of_any(name: &str) -> Option<(String, Slot)> {
    let (cluster, at) = name.strip_suffix(MARK)?.rsplit_once('-')?;
    Some((cluster.to_owned(), slot(at)?))
}

/// Like `mark_of_any`, for a backup in the older format, which has no marker.
pub fn earlier_of_any(name: &str) -> Option<(String, Slot)> {
    let (rest, revision) = name.strip_suffix(FILE)?.rsplit_once("-r")?;
    number(revision)?;
    let (cluster, saved) = rest.rsplit_once('-')?;
    Some((cluster.to_owned(), slot(saved)?))
}

/// The revision in the name of a backup's file.
pub fn revision_of(file: &str) -> Option<u64> {
    let (_, rest) = file.rsplit_once("-r")?;
    number(rest.split(['-', '.']).next()?)
}

fn read_own(rest: &str) -> Option<ObjectKind> {
    if let Some(at) = rest.strip_suffix(MARK) {
        return slot(at).map(ObjectKind::Mark);
    }
    let mut parts = rest.strip_suffix(FILE)?.split('-');
    let at = slot(parts.next()?)?;
    number(parts.next()?.strip_prefix('r')?)?;
    number(parts.next()?.strip_prefix('n')?)?;
    let chance = parts.next()?;
    let is_chance = chance.len() == 8 && chance.bytes().all(|b| b.is_ascii_hexdigit());
    (is_chance && parts.next().is_none()).then_some(ObjectKind::File(at))
}

fn slot(text: &str) -> Option<Slot> {
    (text.len() == 13).then(|| number(text).map(Slot))?
}

fn number(text: &str) -> Option<u64> {
    let is_number = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    is_number.then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: Slot = Slot(1_764_000_000_000);

    #[test]
    fn formatted_names_parse_back() {
        let names = ObjectNames::new("hospital", "0190-ab");
        assert_eq!(names.read(&names.file(AT, 7, 2, 9)), Some(ObjectKind::File(AT)));
        assert_eq!(names.read(&names.mark(AT)), Some(ObjectKind::Mark(AT)));
        let id = ObjectNames::new("hospital", "0123456789");
        let earlier = "hospital-01234567-1764000000000-r9.snapshot";
        assert_eq!(id.read(earlier), Some(ObjectKind::Earlier(AT)));
        assert_eq!(id.read(&format!("{earlier}.part")), Some(ObjectKind::EarlierPart(AT)));
        assert!(names.mark(AT).starts_with(names.begin()) && earlier.starts_with(id.begin()));
        assert_eq!(mark_of_any(&names.mark(AT)), Some(("hospital-0190-ab".into(), AT)));
        assert_eq!(earlier_of_any(earlier), Some(("hospital-01234567".into(), AT)));
        assert_eq!(earlier_of_any(&names.file(AT, 7, 2, 9)), None);
        assert_eq!((revision_of(&names.file(AT, 7, 2, 9)), revision_of(earlier)), (Some(7), Some(9)));
    }

    #[test]
    fn other_names_are_not_recognised() {
        let names = ObjectNames::new("hospital", "0123456789");
        let other = ObjectNames::new("hospital", "012345678a");
        for name in [
            "letter.txt",
            "hospital-0123456789-1764000000000",
            "hospital-0123456789-176400000000.kept",
            "hospital-0123456789-1764000000000.kept.old",
            "hospital-0123456789-+764000000000.kept",
            "hospital-0123456789-1764000000000-r7-n2.snapshot",
            "hospital-0123456789-1764000000000-r7-n2-0000000z.snapshot",
            "hospital-0123456789-1764000000000-r7-n2-00000009-x.snapshot",
            "hospital-01234567-1764000000000-r.snapshot",
            "hospital-01234567-9-r7.snapshot",
            "xhospital-0123456789-1764000000000.kept",
            &other.mark(AT),
            &other.file(AT, 7, 2, 9),
        ] {
            assert_eq!(names.read(name), None, "{name}");
        }
    }
}
