//! Chooses the databases whose sequences are checked before their routine measurement is due.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use reeve_convert::time;
use reeve_domain::TenantId;
use reeve_domain::monitoring::sequences::Check;
use tokio::time::Instant;

use super::DatabaseHealth;
use crate::hosting::Hosting;

/// After early measurements, the agent takes no others for this many times their duration. They run one after the
/// other, and therefore use at most half a percent of a core, whatever the number of tenants.
pub(super) const PAUSE_FACTOR: u32 = 200;
/// The most early measurements in one round.
const PER_ROUND: usize = 4;
/// A routine measurement skips the sequences until this many times the duration of their last check has passed. The
/// routine checks of 1,000 tenants therefore use at most 1 % of a core, even with thousands of sequences each.
const ROUTINE_FACTOR: u32 = 100_000;
const ROUTINE_PAUSE_MAX: Duration = Duration::from_secs(86_400);

/// When a database's sequences were last checked.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SequenceWatch {
    /// The database's count of writes, as of the latest round.
    pub(super) writes: u64,
    /// The time of the last successful check, and the count of writes at that time.
    checked: Option<(Instant, u64)>,
    has_failed: bool,
    /// Whether the tenant has recently had errors that an exhausted sequence would cause.
    has_range_errors: bool,
    /// Those errors began after the last check.
    is_suspect: bool,
    /// The duration of the measurement that included the last check.
    pub(super) took: Duration,
}

impl SequenceWatch {
    fn note_range_errors(&mut self, has_range_errors: bool) {
        self.is_suspect |= has_range_errors && !self.has_range_errors;
        self.has_range_errors = has_range_errors;
    }

    /// Whether a routine measurement should include the sequences.
    pub(super) fn is_due(&self) -> bool {
        let pause = self.took.saturating_mul(ROUTINE_FACTOR).min(ROUTINE_PAUSE_MAX);
        self.has_failed || self.checked.is_none_or(|(at, _)| at.elapsed() >= pause)
    }
}

impl DatabaseHealth {
    /// Notes the tenant's errors that call for a check of its sequences. An external server has no log to read.
    pub(super) fn note_errors(&mut self, hosting: &Hosting, tenant: &TenantId) {
        let Some(host) = hosting.own() else {
            return;
        };
        let now = time::now();
        let log = host.auditing().errors.lock();
        self.keys.note_violated(log.violated_keys(tenant, now));
        self.sequences.note_range_errors(log.has_range_error(tenant, now));
    }

    /// Records a check, or with `None` its failure. After a failure the former result is kept only if it found a
    /// sequence near its end, so that the tenant's health never looks better than what is known.
    pub(super) fn note_sequences(&mut self, check: Option<Check>) {
        self.sequences.has_failed = check.is_none();
        if check.is_some() {
            self.sequences.is_suspect = false;
            self.sequences.checked = Some((Instant::now(), self.sequences.writes));
        }
        let former = self.stats.sequences.take().filter(|former| former.ending().is_some());
        self.stats.sequences = check.or(former);
    }

    pub(super) fn update_age_of_sequences(&mut self) {
        if let (Some(check), Some((at, _))) = (&mut self.stats.sequences, self.sequences.checked) {
            check.age_s = at.elapsed().as_secs();
        }
    }

    fn urgency(&self) -> Option<u128> {
        let writes = self.sequences.checked.map_or(0, |(_, then)| self.sequences.writes.abs_diff(then));
        let urgency = self.stats.sequences.as_ref().and_then(|check| {
            match self.sequences.is_suspect || self.keys.needs_check(check.age_s) {
                // Inserts may be failing already.
                true => Some(u128::MAX),
                false => check.urgency(writes),
            }
        });
        // A retry has the lowest urgency, so that a database that always fails does not keep others from their checks.
        if self.sequences.has_failed { Some(0) } else { urgency }
    }
}

/// The databases in which writes may have used the largest share of a sequence's remaining values.
pub(super) fn most_urgent(results: &BTreeMap<TenantId, DatabaseHealth>) -> Vec<TenantId> {
    let measured = results.iter().filter(|(_, health)| health.is_measured);
    let mut due: Vec<_> =
        measured.filter_map(|(id, health)| Some((Reverse(health.urgency()?), id))).collect();
    due.sort();
    due.into_iter().take(PER_ROUND).map(|(_, id)| id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use reeve_domain::monitoring::sequences::Usage;

    use super::*;

    fn checked(percent: u8) -> DatabaseHealth {
        let mut health = DatabaseHealth { is_measured: true, ..DatabaseHealth::default() };
        let fullest = Some(Usage { percent, values_left: 1_000, ..Usage::default() });
        health.note_sequences(Some(Check { age_s: 60, fullest, ..Check::default() }));
        health
    }

    #[test]
    fn the_busiest_databases_come_first_and_idle_ones_wait() {
        let written = |writes: u64| {
            let mut health = checked(1);
            health.sequences.writes = writes;
            (TenantId::from_random(writes), health)
        };
        assert_eq!(most_urgent(&(0..3).map(written).collect()), [2, 1].map(TenantId::from_random));
        assert_eq!(most_urgent(&(0..30).map(written).collect()).len(), PER_ROUND);
    }

    #[test]
    fn errors_of_an_exhausted_sequence_cause_one_check_at_once() {
        let mut health = checked(1);
        for expected in [Some(u128::MAX), None] {
            health.sequences.note_range_errors(true);
            assert_eq!(health.urgency(), expected);
            health.note_sequences(Some(Check::default()));
        }
    }

    #[test]
    fn a_routine_measurement_skips_sequences_whose_check_was_recent_and_slow() {
        assert!(SequenceWatch::default().is_due());
        let watch = checked(1).sequences;
        assert!(watch.is_due() && !SequenceWatch { took: Duration::from_millis(200), ..watch }.is_due());
    }

    #[test]
    fn a_failed_check_is_retried_and_keeps_only_a_bad_result() {
        for (percent, is_kept) in [(1, false), (80, true)] {
            let mut health = checked(percent);
            health.note_sequences(None);
            assert_eq!((health.stats.sequences.is_some(), health.urgency()), (is_kept, Some(0)));
        }
    }
}
