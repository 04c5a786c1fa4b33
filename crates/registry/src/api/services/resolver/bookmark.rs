//! Computes the staleness that a watch stream reports in its bookmarks, which are periodic progress messages.
//!
//! Staleness is called "age" here. This node knows the age of its own view of the State, but a stream may lag behind
//! that view. The view's age applies to the stream only once the stream has reached the view's revision.

use std::time::Duration;

use reeve_domain::Revision;
use tokio::time::Instant;

/// This node's view of the State at the time when a bookmark was due.
#[derive(Clone, Copy, Debug)]
pub(super) struct ViewPosition {
    pub revision: Revision,
    /// The view includes everything committed by this time. `None` if unknown.
    pub as_of: Option<Instant>,
}

/// Remembers a view that is ahead of the stream. The stream's age becomes known when the stream reaches this view.
#[derive(Debug, Default)]
pub(super) struct Bookmarks {
    ahead: Option<ViewPosition>,
}

impl Bookmarks {
    /// The age of the stream at `cursor`, given the node's current view. `None` if it is not known yet.
    pub(super) fn age(&mut self, cursor: Revision, view: ViewPosition, now: Instant) -> Option<Duration> {
        let reached = match self.ahead {
            _ if view.revision <= cursor => view,
            Some(ahead) if ahead.revision <= cursor => ahead,
            Some(_) => return None,
            None => {
                self.ahead = Some(view);
                return None;
            }
        };
        self.ahead = None;
        let as_of = reached.as_of?;
        Some(now.saturating_duration_since(as_of))
    }

    /// Whether an extra bookmark is due: an earlier bookmark was sent without an age, and the age has become known.
    pub(super) fn is_owed(&self, cursor: Revision) -> bool {
        self.ahead.is_some_and(|ahead| ahead.revision <= cursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_streams_age_is_never_understated() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let view = |revision, as_of| ViewPosition { revision: Revision(revision), as_of: Some(at(as_of)) };
        let age = |ms| Some(Duration::from_millis(ms));
        let mut bookmarks = Bookmarks::default();
        assert_eq!(bookmarks.age(Revision(7), view(7, 100), at(150)), age(50), "the stream has caught up");

        // The view is at revision 9, but the stream has not delivered 8 and 9 yet.
        assert_eq!(bookmarks.age(Revision(7), view(9, 200), at(200)), None);
        assert_eq!(bookmarks.age(Revision(8), view(12, 300), at(300)), None);
        assert!(!bookmarks.is_owed(Revision(8)) && bookmarks.is_owed(Revision(9)));
        assert_eq!(
            bookmarks.age(Revision(9), view(20, 390), at(400)),
            age(200),
            "the stream has the age of the view that it has reached"
        );
        assert!(!bookmarks.is_owed(Revision(9)), "the age was already sent");
        assert_eq!(bookmarks.age(Revision(9), view(20, 390), at(400)), None);
        assert_eq!(bookmarks.age(Revision(20), view(20, 500), at(500)), age(0));
        assert!(!bookmarks.is_owed(Revision(20)));
    }

    #[test]
    fn an_unknown_age_is_not_reported() {
        let now = Instant::now();
        let view = ViewPosition { revision: Revision(7), as_of: None };
        assert_eq!(Bookmarks::default().age(Revision(7), view, now), None);
    }
}
