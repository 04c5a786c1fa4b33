//! Distinguishes the agent's heartbeat transactions from all others, so that heartbeats do not make an idle group look
//! busy.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

/// The transaction ids of an instance's latest heartbeats. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Heartbeats(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The latest range of consecutive transaction ids that were all heartbeats.
    ids: Range<u64>,
    /// The number of running heartbeats. They may already have committed, but their ids are not known yet.
    running: usize,
}

/// One heartbeat that is under way.
pub(crate) struct Running(Heartbeats);

impl Heartbeats {
    pub(crate) fn begin(&self) -> Running {
        self.0.lock().running += 1;
        Running(self.clone())
    }

    /// Whether a transaction other than a heartbeat ended between the snapshots `earlier` and `later`, which come from
    /// `pg_current_snapshot()`. While a heartbeat is running, its transaction id is unknown, so one unknown
    /// transaction is assumed to be that heartbeat. If the assumption was wrong, a later call detects the transaction.
    pub(crate) fn have_others_ended(&self, earlier: &str, later: &str) -> bool {
        let (Some((from, were_open)), Some((to, are_open))) = (parse(earlier), parse(later)) else {
            return true;
        };
        let state = self.0.lock();
        let ids = were_open.into_iter().chain(from..to);
        let mut others = ids.filter(|id| !are_open.contains(id) && !state.ids.contains(id));
        others.nth(state.running).is_some()
    }
}

impl Running {
    pub(crate) fn committed(self, id: u64) {
        let mut state = self.0.0.lock();
        let first = if state.ids.end == id { state.ids.start } else { id };
        state.ids = first..id + 1;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.0.lock().running -= 1;
    }
}

/// Parses a snapshot of the form `xmin:xmax:xip,xip`. Returns `xmax`, and the ids of the earlier transactions that
/// were still open.
fn parse(snapshot: &str) -> Option<(u64, Vec<u64>)> {
    let mut parts = snapshot.split(':').skip(1);
    let next = parts.next()?.parse().ok()?;
    let open = parts.next()?.split_terminator(',').map(|id| id.parse().ok());
    Some((next, open.collect::<Option<_>>()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_transactions_other_than_heartbeats_count() {
        let heartbeats = Heartbeats::default();
        assert!(!heartbeats.have_others_ended("10:10:", "10:10:"));
        assert!(heartbeats.have_others_ended("10:10:", "11:11:"));
        for id in [8, 10, 11, 12] {
            heartbeats.begin().committed(id);
        }
        for (earlier, later, expected) in [
            ("10:10:", "13:13:", false),
            ("10:10:", "14:14:", true),
            ("9:9:", "13:13:", true),
            ("5:10:5,7", "5:13:5,7", false),
            ("5:10:5,7", "5:13:5", true),
            ("10:10:", "unreadable", true),
        ] {
            assert_eq!(heartbeats.have_others_ended(earlier, later), expected, "{earlier} to {later}");
        }
        let running = heartbeats.begin();
        assert!(!heartbeats.have_others_ended("10:10:", "14:14:"));
        assert!(heartbeats.have_others_ended("10:10:", "15:15:"));
        drop(running);
        assert!(heartbeats.have_others_ended("10:10:", "14:14:"));
    }
}
