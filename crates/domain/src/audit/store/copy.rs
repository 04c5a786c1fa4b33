//! Tracks the audit records in the copy of a backup store, and lets the copy take its original's place as an audit
//! store. A copy is in its original's region, so the records stay in that region.

use serde::{Deserialize, Serialize};

use super::{UsedStore, regional};
use crate::backup::Store;
use crate::backup::store::copy;
use crate::cluster::version::RELEASE_0_5;
use crate::ids::Stamp;
use crate::machine::operation::clip_line;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// How many of its original's audit records a copy has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Coverage {
    #[default]
    Nothing,
    Partial,
    Complete,
}

/// The progress of copying audit records to one store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Progress {
    pub coverage: Coverage,
    /// When the copy fell behind, or when copying was first tried. `None` while the copy is complete.
    pub behind_since: Option<Stamp>,
    /// Why the leader cannot copy.
    pub error: Option<String>,
}

/// The leader's report about one copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    pub store: Name,
    pub coverage: Coverage,
    pub error: Option<String>,
}

/// The store that must get a copy of the audit records in `original`.
pub fn of<'a>(state: &'a State, original: &Store) -> Option<&'a Store> {
    copy::copy_of(state, &original.name).filter(|_| state.cluster.version >= RELEASE_0_5)
}

/// Each store that holds audit records and has a copy, with that copy.
pub fn pairs(state: &State) -> impl Iterator<Item = (&Store, &Store)> {
    let originals = regional::all(state).into_iter().filter_map(|used| used.find(state));
    originals.filter_map(|original| Some((original, of(state, original)?)))
}

/// The progress of a copy. It is the default for a store that is not a copy.
pub fn progress(state: &State, copy: &Name) -> Progress {
    state.store_copies.get(copy).map(|known| known.audit.clone()).unwrap_or_default()
}

impl Progress {
    pub fn is_empty(&self) -> bool {
        *self == Progress::default()
    }
}

impl Report {
    /// Whether the report must be written to the Raft log. A new text of an error is not enough, because the text can
    /// differ at each attempt.
    pub fn is_news(&self, state: &State) -> bool {
        let known = progress(state, &self.store);
        (known.coverage, known.error.is_some()) != (self.coverage, self.error.is_some())
    }

    pub(super) fn apply(self, state: &mut State, at: Stamp) -> Change {
        let Some(known) = state.store_copies.get_mut(&self.store) else {
            return Change::none();
        };
        known.audit = Progress {
            coverage: self.coverage,
            behind_since: known
                .audit
                .behind_since
                .or(Some(at))
                .filter(|_| self.coverage != Coverage::Complete),
            error: self.error.as_deref().map(clip_line),
        };
        copy::changed(&self.store)
    }

    pub(super) fn summary(&self) -> String {
        let what = match self.coverage {
            Coverage::Nothing => "has no audit records",
            Coverage::Partial => "lacks some audit records",
            Coverage::Complete => "has all audit records",
        };
        let error = self.error.as_ref().map(|error| format!("; {}", clip_line(error)));
        format!("{} {what}{}", self.store, error.unwrap_or_default())
    }
}

/// Makes `copy` the audit store wherever `original` was. Call this before the record of the copy is removed.
///
/// The original is forgotten only if the copy has all its records. Otherwise searches keep saying that records are in
/// a store that was removed.
pub(crate) fn take_over(state: &mut State, at: Stamp, original: &Store, copy: &Store) {
    if state.cluster.version < RELEASE_0_5 {
        return;
    }
    let (coverage, new) = (progress(state, &copy.name).coverage, UsedStore::of(copy));
    for used in [&mut state.audit_store.used, &mut state.audit_regions.used] {
        let Some(position) = used.iter().position(|one| one.url == original.url) else {
            continue;
        };
        if coverage != Coverage::Nothing && !used[position..].iter().any(|one| one.url == copy.url) {
            used.insert(position + 1, new.clone());
        }
        if coverage == Coverage::Complete {
            used.remove(position);
        }
    }
    state.audit_regions.replace(original, &new, coverage == Coverage::Complete, at);
    let replaced = &mut state.audit_store.replaced;
    let earlier = replaced.clone().into_iter().filter(|(_, by)| *by == original.name);
    for name in earlier.map(|(name, _)| name).chain([original.name.clone()]) {
        replaced.insert(name, copy.name.clone());
    }
}
