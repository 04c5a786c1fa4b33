//! Chooses the intervals in which a time range of the load history is shown.

use super::{INTERVAL_MS, INTERVALS, Point, merge};
use crate::ids::Stamp;

/// The shortest time range that a caller may ask for.
pub const RANGE_MIN_MS: u64 = 60_000;
/// The longest time range that a caller may ask for.
pub const RANGE_MAX_MS: u64 = INTERVALS * INTERVAL_MS;
/// The length of an interval of the recent points, which agents keep only in memory.
pub const RECENT_INTERVAL_MS: u64 = 30_000;
/// The number of such intervals in an hour.
pub const RECENT_INTERVALS: u64 = 120;

/// Consecutive intervals of equal length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    pub start: Stamp,
    pub interval_ms: u64,
    pub intervals: u64,
}

impl Window {
    /// The intervals that together last at least `range_ms`, and end with the interval that contains `now`.
    pub fn ending(now: Stamp, range_ms: u64, interval_ms: u64) -> Window {
        let intervals = range_ms.div_ceil(interval_ms);
        let first = (now.0 / interval_ms + 1).saturating_sub(intervals);
        Window { start: Stamp(first * interval_ms), interval_ms, intervals }
    }

    pub fn length_ms(&self) -> u64 {
        self.intervals * self.interval_ms
    }

    pub fn start_of(&self, index: u64) -> Stamp {
        self.start.plus_millis(index * self.interval_ms)
    }

    pub fn end(&self) -> Stamp {
        self.start_of(self.intervals)
    }

    /// The index of the interval that contains `at`. `None` if `at` is outside the window.
    pub fn index_of(&self, at: Stamp) -> Option<u64> {
        let index = at.0.checked_sub(self.start.0)?.checked_div(self.interval_ms)?;
        (index < self.intervals).then_some(index)
    }
}

/// One member's history of a tenant or of its group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MemberPoints {
    /// The points of five minutes.
    pub day: Vec<Point>,
    /// The points of 30 seconds. An agent has none from before its last start.
    pub recent: Vec<Point>,
}

impl MemberPoints {
    /// Whether the member took samples after `start` that only its five-minute points contain.
    fn lacks_recent_points(&self, start: Stamp) -> bool {
        let first_recent = self.recent.iter().map(|point| point.first).min().unwrap_or(Stamp(u64::MAX));
        let mut in_range = self.day.iter().filter(|point| point.last >= start);
        in_range.any(|point| first_recent.millis_since(point.first.max(start)) > RECENT_INTERVAL_MS)
    }
}

/// Merges the members' points of the last `range_ms`. Returns at most one point for each interval, oldest first.
///
/// The result has the recent points only if they cover the whole range. Otherwise a chart would hide the time before
/// an agent's restart, or the load of a member whose agent is too old.
pub fn of_range(members: &[&MemberPoints], now: Stamp, range_ms: u64) -> (Window, Vec<Point>) {
    let fine = Window::ending(now, range_ms, RECENT_INTERVAL_MS);
    let is_lacking = members.iter().any(|member| member.lacks_recent_points(fine.start));
    if fine.intervals <= RECENT_INTERVALS && !is_lacking {
        return (fine, merge(members.iter().flat_map(|member| &member.recent).copied(), &fine));
    }
    let coarse = Window::ending(now, range_ms, INTERVAL_MS);
    (coarse, merge(members.iter().flat_map(|member| &member.day).copied(), &coarse))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::usage::Load;

    const MINUTE: u64 = 60_000;
    const END: u64 = 6_000_000 * INTERVAL_MS;

    /// The points of a primary that took a sample every five seconds in the last `minutes`.
    fn points(minutes: u64, interval_ms: u64) -> Vec<Point> {
        let samples: Vec<u64> = (END - minutes * MINUTE..END).step_by(5_000).collect();
        let intervals = samples.chunk_by(|one, next| one / interval_ms == next / interval_ms);
        let point = |samples: &[u64]| {
            let mut point = Point::default();
            for at in samples {
                point.add(Stamp(*at), &Load::default(), true, None);
            }
            point
        };
        intervals.map(point).collect()
    }

    #[test]
    fn the_recent_points_are_used_only_if_they_cover_the_range() {
        for (case, day_minutes, recent_minutes, range_minutes, expected) in [
            ("a quarter of an hour", 120, 60, 15, (RECENT_INTERVAL_MS, 30)),
            ("an hour", 120, 60, 60, (RECENT_INTERVAL_MS, 120)),
            ("over an hour", 120, 60, 120, (INTERVAL_MS, 24)),
            ("a new tenant", 7, 7, 60, (RECENT_INTERVAL_MS, 14)),
            ("a restart in the range", 120, 20, 60, (INTERVAL_MS, 12)),
            ("a restart before the range", 120, 20, 15, (RECENT_INTERVAL_MS, 30)),
            ("an old agent", 120, 0, 15, (INTERVAL_MS, 3)),
        ] {
            let member = MemberPoints {
                day: points(day_minutes, INTERVAL_MS),
                recent: points(recent_minutes, RECENT_INTERVAL_MS),
            };
            let members = [&member, &MemberPoints::default()];
            let (window, merged) = of_range(&members, Stamp(END - 1), range_minutes * MINUTE);
            assert_eq!((window.interval_ms, merged.len()), expected, "{case}");
            assert_eq!((window.length_ms(), window.end()), (range_minutes * MINUTE, Stamp(END)), "{case}");
        }
    }
}
