//! Log time is the timestamp that the leader writes into each entry. Everything that expires in the replicated
//! `State` expires by log time.
//!
//! A machine's clock may be off by years. One entry stamped years ahead would expire every token and every stored
//! request id. The error could not be corrected either, because log time never goes back.
//!
//! So the leader uses the median of the voters' clocks, which the voters send in their status responses. Log time
//! advances only while the leader has recent readings from a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_domain::Stamp;
use tokio::time::Instant;

use crate::mutant::Mutant;

/// Clock samples older than this are ignored.
const LATELY: Duration = Duration::from_secs(10);

/// Computes log time from the clocks that the voters reported.
#[derive(Clone, Default)]
pub(crate) struct LogTime(Arc<Mutex<ClockSamples>>);

#[derive(Default)]
struct ClockSamples {
    /// The last timestamp that this node issued.
    last: u64,
    voters: BTreeSet<u64>,
    /// The wall-clock time that each node reported, and when the report arrived.
    clocks: BTreeMap<u64, (u64, Instant)>,
}

/// The node that needs a timestamp, and the readings of its own clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StampRequest {
    pub(crate) node: u64,
    /// Whether the node is the only voter.
    pub(crate) is_alone: bool,
    pub(crate) wall_ms: u64,
    /// The reading of the monotonic clock.
    pub(crate) at: Instant,
}

impl LogTime {
    /// Records the wall clock that a node reported.
    pub(crate) fn record_clock(&self, node: u64, wall_ms: u64, at: Instant) {
        self.0.lock().clocks.insert(node, (wall_ms, at));
    }

    /// Sets the voters, and forgets the clocks of other nodes.
    pub(crate) fn group(&self, voters: BTreeSet<u64>) {
        let mut clocks = self.0.lock();
        clocks.clocks.retain(|node, _| voters.contains(node));
        clocks.voters = voters;
    }

    /// The current log time. It is never earlier than `applied` or than a timestamp already issued.
    pub(crate) fn stamp(&self, applied: Stamp, asking: StampRequest) -> Stamp {
        let mut clocks = self.0.lock();
        let now = match asking.is_alone || Mutant::OwnClock.is_injected() {
            true => Some(asking.wall_ms),
            false => clocks.middle(asking),
        };
        clocks.last = now.unwrap_or_default().max(clocks.last).max(applied.0);
        Stamp(clocks.last)
    }

    /// Each voter's offset from the median clock, in milliseconds.
    /// The map is empty unless there are recent readings from a majority.
    pub(crate) fn offsets(&self, asking: StampRequest) -> BTreeMap<u64, i64> {
        let samples = self.0.lock();
        let Some(middle) = samples.middle(asking) else {
            return BTreeMap::new();
        };
        let own = (asking.node, asking.wall_ms);
        let clocks = samples.others(asking).chain([own]);
        let offset = |clock: u64| {
            let offset = i128::from(clock) - i128::from(middle);
            offset.clamp(i64::MIN.into(), i64::MAX.into()) as i64
        };
        clocks.map(|(node, clock)| (node, offset(clock))).collect()
    }
}

impl ClockSamples {
    /// Estimates the current time on each other voter's clock. Skips voters that have not reported recently.
    fn others(&self, asking: StampRequest) -> impl Iterator<Item = (u64, u64)> {
        let others = self.voters.iter().filter(move |node| **node != asking.node);
        others.filter_map(move |node| {
            let (wall_ms, at) = self.clocks.get(node)?;
            let since = asking.at.saturating_duration_since(*at);
            let now = match wall_ms {
                0 => asking.wall_ms,
                wall_ms => wall_ms.saturating_add(since.as_millis() as u64),
            };
            (since <= LATELY).then_some((*node, now))
        })
    }

    /// The median of the clocks. With an even number of clocks, this is the earlier of the two middle values.
    /// Too early is safer than too late, because log time can catch up but cannot go back.
    fn middle(&self, asking: StampRequest) -> Option<u64> {
        let others = self.others(asking).map(|(_, now)| now);
        let mut clocks: Vec<u64> = others.chain([asking.wall_ms]).collect();
        clocks.sort_unstable();
        let is_majority = clocks.len() * 2 > self.voters.len() && !self.voters.is_empty();
        is_majority.then(|| clocks[(clocks.len() - 1) / 2])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3_600_000;
    const TRUE: u64 = 20_000 * DAY;

    fn asking(wall_ms: u64, at: Instant) -> StampRequest {
        StampRequest { node: 1, is_alone: false, wall_ms, at }
    }

    fn group(clocks: &[(u64, u64)], at: Instant) -> LogTime {
        let time = LogTime::default();
        time.group((1..=clocks.len() as u64 + 1).collect());
        clocks.iter().for_each(|(node, wall_ms)| time.record_clock(*node, *wall_ms, at));
        time
    }

    #[test]
    fn clock_offset_is_measured_from_the_median() {
        let at = Instant::now();
        let time = group(&[(2, TRUE + 7_000), (3, TRUE)], at);
        let own = asking(TRUE - 3_000, at);
        assert_eq!(time.offsets(own), [(1, -3_000), (2, 7_000), (3, 0)].into());
        let far = group(&[(2, u64::MAX), (3, TRUE)], at).offsets(own);
        assert_eq!((far[&1], far[&2]), (-3_000, i64::MAX));
        let late = at + LATELY + Duration::from_millis(1);
        assert!(time.offsets(asking(TRUE, late)).is_empty(), "no peer has reported recently");
    }

    #[test]
    fn one_clock_that_is_years_off_is_outvoted_even_on_the_leader() {
        let at = Instant::now();
        let later = at + Duration::from_millis(500);
        let off = TRUE + 3_650 * DAY;
        for (own, others, now) in [
            (off, [(2, TRUE), (3, TRUE + 7)], TRUE + 507),
            (TRUE + 500, [(2, off), (3, TRUE)], TRUE + 500),
            (TRUE + 500, [(2, 1), (3, TRUE)], TRUE + 500),
            (1, [(2, TRUE), (3, TRUE + 7)], TRUE + 500),
        ] {
            let stamped = group(&others, at).stamp(Stamp(0), asking(own, later));
            assert_eq!(stamped, Stamp(now), "{own} {others:?}");
        }
    }

    #[test]
    fn the_earlier_of_two_clocks_is_used_and_a_sole_voter_uses_its_own() {
        let at = Instant::now();
        let two = group(&[(2, TRUE)], at);
        assert_eq!(two.stamp(Stamp(0), asking(TRUE + DAY, at)), Stamp(TRUE));
        let three = group(&[(2, TRUE + DAY), (3, TRUE)], at - 2 * LATELY);
        three.record_clock(3, TRUE, at);
        assert_eq!(three.stamp(Stamp(0), asking(TRUE + DAY, at)), Stamp(TRUE));
        let sole_voter = StampRequest { is_alone: true, ..asking(TRUE, at) };
        assert_eq!(LogTime::default().stamp(Stamp(0), sole_voter), Stamp(TRUE));
    }

    #[test]
    fn log_time_stops_without_a_majority_and_never_goes_back() {
        let at = Instant::now();
        let silent = group(&[(2, TRUE), (3, TRUE)], at);
        let later = at + LATELY + Duration::from_millis(1);
        assert_eq!(silent.stamp(Stamp(TRUE - 9), asking(TRUE, later)), Stamp(TRUE - 9));
        assert_eq!(LogTime::default().stamp(Stamp(5), asking(TRUE, at)), Stamp(5));
        let behind = group(&[(2, TRUE), (3, TRUE)], at);
        assert_eq!(behind.stamp(Stamp(TRUE + 9), asking(TRUE, at)), Stamp(TRUE + 9));
        assert_eq!(behind.stamp(Stamp(0), asking(TRUE, at)), Stamp(TRUE + 9));
    }

    #[test]
    fn a_peer_that_reports_no_clock_is_assumed_to_match_the_leader() {
        let at = Instant::now();
        let old = group(&[(2, 0), (3, 0)], at);
        assert_eq!(old.stamp(Stamp(0), asking(TRUE, at)), Stamp(TRUE));
    }

    #[test]
    fn the_clock_of_a_removed_voter_is_ignored() {
        let at = Instant::now();
        let left = group(&[(2, TRUE), (3, TRUE)], at);
        left.group([1, 2, 4].into());
        left.record_clock(4, TRUE + DAY, at);
        assert_eq!(left.stamp(Stamp(0), asking(TRUE + DAY, at)), Stamp(TRUE + DAY));
    }
}
