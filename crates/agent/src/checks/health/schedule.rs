//! Chooses the tenants to probe: up to half a round for recent failures, the rest round-robin.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use reeve_domain::TenantId;
use reeve_host::round_robin::RoundRobin;
use tokio::time::Instant;

use super::{DatabaseHealth, FAILURES_MIN};

/// The round-robin positions that last from one round to the next.
#[derive(Debug, Default)]
pub struct HealthSchedule {
    /// When the last round began.
    pub(super) began: Option<Instant>,
    tries: RoundRobin,
    pub(super) inside: RoundRobin,
    /// Routine login probes, of tenants for which nothing has changed.
    pub(super) logins: PeriodicSchedule,
    pub(super) measurements: PeriodicSchedule,
}

/// Picks each tenant once per period, spread evenly over the rounds.
#[derive(Debug, Default)]
pub(super) struct PeriodicSchedule {
    around: RoundRobin,
    /// The remainder of the last division, in tenant-milliseconds.
    credit: u128,
}

impl PeriodicSchedule {
    /// The tenants that are due in a round that runs every `every`.
    pub(super) fn next(
        &mut self,
        all: &BTreeSet<TenantId>,
        every: Duration,
        period: Duration,
    ) -> Vec<TenantId> {
        let period = period.as_millis().max(1);
        self.credit += all.len() as u128 * every.as_millis();
        let many = usize::try_from(self.credit / period).unwrap_or(usize::MAX);
        self.credit %= period;
        self.around.next(all, many)
    }
}

impl HealthSchedule {
    /// Chooses `many` of the candidates. Up to half are recent failures. At least `least` others are chosen in addition
    /// to those, even if that exceeds `many`.
    pub(super) fn tries(
        &mut self,
        board: &BTreeMap<TenantId, DatabaseHealth>,
        with_hba_rules: &BTreeSet<TenantId>,
        many: usize,
        least: usize,
    ) -> BTreeSet<TenantId> {
        let mut chosen = again(board, with_hba_rules, many.div_ceil(2));
        let others = with_hba_rules - &chosen;
        let left = many.saturating_sub(chosen.len()).max(least);
        chosen.extend(self.tries.next(&others, left));
        chosen
    }
}

/// The failing tenants to probe again. Unconfirmed failures come first, since they are not reported until confirmed.
/// Then the longest wait decides.
fn again(
    board: &BTreeMap<TenantId, DatabaseHealth>,
    with_hba_rules: &BTreeSet<TenantId>,
    many: usize,
) -> BTreeSet<TenantId> {
    let failed = board.iter().filter(|(_, fares)| fares.failures > 0);
    let mut failed: Vec<_> = failed.filter(|(id, _)| with_hba_rules.contains(*id)).collect();
    failed.sort_by_key(|(_, fares)| (fares.failures >= FAILURES_MIN, fares.begun));
    failed.into_iter().take(many).map(|(id, _)| id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use reeve_domain::health::Cause;

    use super::*;

    const TRIES: usize = 10;

    /// The tenants of one instance, and their schedule.
    struct Fixture {
        board: BTreeMap<TenantId, DatabaseHealth>,
        all: BTreeSet<TenantId>,
        schedule: HealthSchedule,
        now: Instant,
    }

    impl Fixture {
        fn of(many: u64) -> Fixture {
            let all: BTreeSet<TenantId> = (0..many).map(TenantId::from_random).collect();
            Fixture {
                board: all
                    .iter()
                    .map(|id| (id.clone(), DatabaseHealth::default()))
                    .collect(),
                all,
                schedule: HealthSchedule::default(),
                now: Instant::now(),
            }
        }

        /// Runs one round. The probe fails for each tenant that `fails` selects, and gives no result for the others.
        fn round(&mut self, proves: impl Fn(&TenantId) -> bool) -> BTreeSet<TenantId> {
            let chosen = self.schedule.tries(&self.board, &self.all, TRIES, 1);
            self.now += Duration::from_secs(10);
            for id in &chosen {
                let fares = self.board.get_mut(id).unwrap();
                fares.begun = Some(self.now);
                if proves(id) {
                    fares.note(Err((Cause::Unreachable, "57P03".to_owned())));
                }
            }
            chosen
        }

        fn unsure(&self) -> BTreeSet<TenantId> {
            let once = self.board.iter().filter(|(_, fares)| fares.failures == 1);
            once.map(|(id, _)| id.clone()).collect()
        }
    }

    #[test]
    fn after_a_mass_outage_nobody_waits_long_for_the_second_try() {
        let mut ward = Fixture::of(100);
        let mut rounds = 0;
        while ward.board.values().any(|fares| fares.verdict.is_none()) {
            let before = ward.unsure();
            let mut tried = ward.round(|_| true);
            tried.extend(ward.round(|_| true));
            assert!(before.is_subset(&tried), "its second try is within two rounds");
            rounds += 2;
            assert!(rounds <= 22, "a round brings five new ones and five second tries");
        }
        // Afterwards the probes still rotate through all tenants.
        let mut tried = BTreeSet::new();
        for _ in 0..20 {
            tried.extend(ward.round(|_| true));
        }
        assert_eq!(tried, ward.all);
    }

    #[test]
    fn whoever_cannot_be_judged_keeps_no_other_from_its_second_try() {
        let mut ward = Fixture::of(40);
        // All have failed once. Steps are running on half of them, so their next probes give no result.
        let (dark, others): (BTreeSet<_>, BTreeSet<_>) = {
            let mut all = ward.all.iter().cloned();
            (all.by_ref().take(20).collect(), all.collect())
        };
        for id in &ward.all {
            let fares = ward.board.get_mut(id).unwrap();
            fares.note(Err((Cause::Unreachable, "57P03".to_owned())));
        }
        for _ in 0..4 {
            assert_eq!(ward.round(|id| others.contains(id)).len(), TRIES);
        }
        assert_eq!(ward.unsure(), dark, "all others are sure");
    }

    #[test]
    fn however_many_fail_as_many_others_are_tried_as_must_be() {
        let mut ward = Fixture::of(40);
        for id in ward.all.iter().take(20) {
            let fares = ward.board.get_mut(id).unwrap();
            fares.note(Err((Cause::Unreachable, "57P03".to_owned())));
        }
        let chosen = ward.schedule.tries(&ward.board, &ward.all, TRIES, 8);
        assert_eq!(chosen.len(), TRIES / 2 + 8);
    }
}
