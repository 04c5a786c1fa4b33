//! Lists the bugs of PostgreSQL's minor releases in features that Reeve uses.
//!
//! The entries come from PostgreSQL's release notes. `docs/guides/minor-updates.md` repeats them, and a test
//! compares the two.

use std::ops::Range;

/// The major versions that the table covers.
pub const MAJORS: [u32; 4] = [15, 16, 17, 18];

/// A bug that a minor release has fixed.
#[derive(Debug, PartialEq, Eq)]
pub struct Bug {
    /// What can happen.
    pub effect: &'static str,
    /// The affected minor releases of each of [`MAJORS`]. A range ends at the release with the fix.
    pub minors: [Range<u32>; 4],
}

/// The state machine uses this entry to choose who takes a backup, so changing its ranges needs a new cluster version.
const STANDBY_SNAPSHOT: Bug = Bug {
    effect: "sharing a standby's snapshot can hide committed rows on that standby",
    minors: NOVEMBER_2026,
};

pub const DEFERRABLE_REINDEX: Bug = Bug {
    effect: "rebuilding a deferrable unique index concurrently can make valid writes fail",
    minors: AUGUST_2026,
};

// A bug in every minor release before those of a date.
const NOVEMBER_2026: [Range<u32>; 4] = [0..20, 0..16, 0..12, 0..7];
const AUGUST_2026: [Range<u32>; 4] = [0..19, 0..15, 0..11, 0..6];
const MAY_2026: [Range<u32>; 4] = [0..18, 0..14, 0..10, 0..4];
const FEBRUARY_2026: [Range<u32>; 4] = [0..16, 0..12, 0..8, 0..2];
const AUGUST_2025: [Range<u32>; 4] = [0..14, 0..10, 0..6, NONE];
const MAY_2025: [Range<u32>; 4] = [0..13, 0..9, 0..5, NONE];
const FEBRUARY_2025: [Range<u32>; 4] = [0..11, 0..7, 0..3, NONE];
const NONE: Range<u32> = 0..0;

const fn bug(effect: &'static str, minors: [Range<u32>; 4]) -> Bug {
    Bug { effect, minors }
}

/// The bugs that can lose data come first, and those that Reeve avoids come last.
#[rustfmt::skip]
pub static BUGS: [Bug; 22] = [
    bug("a commit just after a start may not wait for its standbys", MAY_2025),
    bug("a move or a change stream can decode rows wrongly after DDL that takes no strong lock", MAY_2025),
    bug("`VACUUM FULL` can lose rows that a rolled-back subtransaction had updated", NOVEMBER_2026),
    bug("the first snapshot of a move or a change stream can, rarely, corrupt data", NOVEMBER_2026),
    bug("a move or a change stream can decode rows wrongly after a subtransaction's DDL is rolled back", NOVEMBER_2026),
    bug("a dump can hold a view that does not load, or that loads with another meaning", NOVEMBER_2026),
    bug("a dump omits the `INDENT` of `XMLSERIALIZE` in views and rules", [NONE, 0..9, 0..5, NONE]),
    bug("a standby can accept reads before its data is consistent", [NONE, NONE, NONE, 0..6]),
    bug("an unlogged sequence can be unusable after a promotion", AUGUST_2026),
    bug("a standby's clone can get a torn `pg_control`", NOVEMBER_2026),
    bug("replaying the WAL of an older minor release can hang", [18..19, 14..15, NONE, NONE]),
    bug("replaying the WAL of an older minor release can fail", [16..18, 12..14, 8..10, 2..4]),
    bug("a standby can loop for ever on a WAL record that crosses pages", FEBRUARY_2025),
    bug("a stuck slot synchronization can delay a promotion", [NONE, NONE, 0..10, 0..4]),
    bug("a shutdown can hang while a move or a change stream runs", MAY_2026),
    bug("a new replication slot can be invalidated at once", FEBRUARY_2026),
    bug("a checkpoint can remove WAL that a slot needs after a crash", AUGUST_2025),
    bug("a slot can move backwards, and send changes again", AUGUST_2025),
    bug("logical decoding can run out of memory", [13..14, 9..10, 5..6, NONE]),
    bug("advancing a slot can let vacuum remove catalog rows that the slot needs", MAY_2025),
    DEFERRABLE_REINDEX,
    STANDBY_SNAPSHOT,
];

/// A release of one of [`MAJORS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// The position in [`MAJORS`].
    index: usize,
    minor: u32,
}

impl Release {
    /// Parses a `server_version`, such as `15.18` or `18beta1`. Returns `None` if the table does not cover it.
    pub fn parse(version: &str) -> Option<Release> {
        let number = |text: &str| text.split(|c: char| !c.is_ascii_digit()).next()?.parse::<u32>().ok();
        let major = number(version)?;
        let minor = version.strip_prefix(&format!("{major}.")).and_then(number).unwrap_or(0);
        Some(Release { index: MAJORS.iter().position(|known| *known == major)?, minor })
    }

    pub fn has(self, bug: &Bug) -> bool {
        bug.minors[self.index].contains(&self.minor)
    }

    pub fn bugs(self) -> impl Iterator<Item = &'static Bug> {
        BUGS.iter().filter(move |bug| self.has(bug))
    }

    /// The first release of this major version that has none of the bugs.
    pub fn fixed_in(self) -> String {
        let minor = BUGS.iter().map(|bug| bug.minors[self.index].end).max().unwrap_or_default();
        format!("{}.{minor}", MAJORS[self.index])
    }
}

/// Whether a session on a standby of this version may import another session's snapshot. A version that the table does
/// not cover may not.
///
/// With the bug, the importing session takes an open transaction for aborted if any transaction has more than 64
/// subtransactions. It records that in the rows' hint bits, so the standby hides the rows even after their commit.
pub fn can_share_standby_snapshot(version: &str) -> bool {
    Release::parse(version).is_some_and(|release| !release.has(&STANDBY_SNAPSHOT))
}
