//! Compares a tenant's transactions before and since its migration, where the agent cannot read the server's log.
//!
//! A rollback is not always an error: some frameworks end every read with one. So only a large change counts.

use super::errors::ErrorRates;
use crate::ids::Stamp;
use crate::tenant::traffic::Interval;

/// Only this much of the time since the migration is compared, because a migration's own lock timeouts are rollbacks.
const LATEST_MS: u64 = 60_000;
/// The rollbacks per commit must have grown by this factor.
const GROWTH: f64 = 10.0;
/// Fewer rollbacks per commit than this never count.
const RATIO_MIN: f64 = 0.01;
/// Up to this many rollbacks may be Reeve's own, in addition to one burst.
const OWN_ROLLBACKS_MAX: u64 = 10;
/// An interval with fewer rollbacks says little about their usual ratio.
const ROLLBACKS_FOR_RATIO: u64 = 3;

/// Compares the intervals after `migrated` with those from `baseline_from` until then. Returns `None` if no whole
/// interval has passed since the migration.
pub(super) fn compare(intervals: &[Interval], baseline_from: Stamp, migrated: Stamp) -> Option<ErrorRates> {
    // The first interval after each of the two times began before that time.
    let (earlier, later) = intervals.split_at(intervals.partition_point(|one| one.end <= migrated));
    let outdated = earlier.partition_point(|one| one.end <= baseline_from);
    let before = earlier.get(outdated + usize::from(outdated > 0)..).unwrap_or_default();
    let later = later.get(1..)?;
    let end = later.last()?.end;
    let since = &later[later.partition_point(|one| end.millis_since(one.end) > LATEST_MS)..];

    let (old, new) = (total(before), total(since));
    let peaks = before.iter().filter(|one| one.rollbacks >= ROLLBACKS_FOR_RATIO);
    let usual = peaks.map(ratio).fold(ratio(&old), f64::max);
    let burst = since.iter().map(|one| one.rollbacks).max().unwrap_or_default();
    let rolls_back = new.rollbacks - burst > OWN_ROLLBACKS_MAX && ratio(&new) > RATIO_MIN.max(usual * GROWTH);
    let is_unreported = new.unreported >= 2 && old.unreported.saturating_mul(10) <= old.active;
    let top = match (rolls_back, is_unreported) {
        (true, _) => Some("its transactions are rolled back far more often than before"),
        (false, true) => Some("its application sends statements, but PostgreSQL counts no transaction"),
        (false, false) => None,
    };
    let expected = (usual * new.commits as f64) as u64;
    Some(ErrorRates {
        before: old.rollbacks,
        since: new.rollbacks,
        new: if rolls_back { new.rollbacks.saturating_sub(expected) } else { 0 },
        top: top.map(str::to_owned),
        is_broken: is_unreported,
    })
}

fn total(intervals: &[Interval]) -> Interval {
    intervals.iter().fold(Interval::default(), |sum, one| Interval {
        end: one.end,
        commits: sum.commits.saturating_add(one.commits),
        rollbacks: sum.rollbacks.saturating_add(one.rollbacks),
        active: sum.active.saturating_add(one.active),
        unreported: sum.unreported.saturating_add(one.unreported),
    })
}

/// The rollbacks per commit.
fn ratio(one: &Interval) -> f64 {
    one.rollbacks as f64 / (one.commits as f64 + 1.0)
}
