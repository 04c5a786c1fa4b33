//! The archive's coverage, which records the revisions that are present and the revisions that are missing.

use serde::{Deserialize, Serialize};

use super::gaps::Gaps;

/// The layout that stores changes in blocks, and has one index entry for each audit record. Layout 1 had no blocks.
pub(super) const SINGLES: u32 = 2;
/// The layout that adds index pages.
pub(super) const PAGES: u32 = 3;

#[derive(Clone, Debug)]
pub(super) struct Coverage {
    /// The layout version of the sled trees, such as `SINGLES` or `PAGES`.
    pub layout: u32,
    pub last: u64,
    pub gaps: Gaps,
    /// Revisions that a restore skipped. They never existed, so they do not count as missing.
    pub revision_bumps: Gaps,
}

/// The stored form of `Coverage`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct StoredCoverage {
    #[serde(default = "first")]
    layout: u32,
    last: u64,
    gaps: Vec<(u64, u64)>,
    #[serde(rename = "leaps", default)]
    revision_bumps: Vec<(u64, u64)>,
}

fn first() -> u32 {
    1
}

impl Default for Coverage {
    fn default() -> Coverage {
        Coverage { layout: SINGLES, last: 0, gaps: Gaps::default(), revision_bumps: Gaps::default() }
    }
}

impl From<StoredCoverage> for Coverage {
    fn from(meta: StoredCoverage) -> Coverage {
        Coverage {
            layout: meta.layout,
            last: meta.last,
            gaps: Gaps::from_pairs(meta.gaps),
            revision_bumps: Gaps::from_pairs(meta.revision_bumps),
        }
    }
}

impl Coverage {
    pub(super) fn to_meta(&self) -> StoredCoverage {
        StoredCoverage {
            layout: self.layout,
            last: self.last,
            gaps: self.gaps.to_pairs(),
            revision_bumps: self.revision_bumps.to_pairs(),
        }
    }

    /// Marks a revision as present. Returns false if the revision was already present.
    pub(super) fn take(&mut self, revision: u64) -> bool {
        if revision <= self.last && !self.gaps.holds(revision) {
            return false;
        }
        if revision > self.last {
            self.miss(self.last + 1, revision - 1);
            self.last = revision;
        }
        self.gaps.fill(revision);
        true
    }

    pub(super) fn miss(&mut self, from: u64, to: u64) {
        self.gaps.add(from, to);
        self.exclude_revision_bumps();
    }

    pub(super) fn exclude_revision_bumps(&mut self) {
        for (from, to) in self.revision_bumps.to_pairs() {
            self.gaps.remove(from, to);
        }
    }

    /// Returns `revision`. If a restore skipped `revision`, returns the first revision after the skipped range instead.
    pub(super) fn real(&self, revision: u64) -> u64 {
        self.revision_bumps.end_of(revision).map_or(revision, |to| to + 1)
    }
}
