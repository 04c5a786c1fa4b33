//! Tracks which rounds of isolation checks were reported to the registry, and which findings the registry accepted.
//!
//! A finding that the registry rejected, or that was left out of a report, counts as unreported.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use reeve_domain::TenantId;
use reeve_domain::tenant::isolation::ObservedFinding;
use tokio::time::Instant;

use super::RoundResult;

/// The maximum number of unacknowledged rounds. Beyond it, the oldest rounds are dropped.
const PENDING_MAX: usize = 32;

/// The rounds that the registry has not acknowledged yet, and the findings that it last accepted.
#[derive(Default)]
pub(super) struct DeliveryState {
    /// The unacknowledged rounds, oldest first.
    pending: VecDeque<RoundResult>,
    accepted: BTreeSet<ObservedFinding>,
    /// When each database was last checked. A check counts only if the registry accepted the round, and the report
    /// included all of that database's findings.
    last_checked: BTreeMap<TenantId, Instant>,
}

impl DeliveryState {
    /// Queues a round.
    pub(super) fn push(&mut self, round: RoundResult) {
        self.pending.push_back(round);
        while self.pending.len() > PENDING_MAX {
            self.pending.pop_front();
        }
    }

    /// The oldest round that is not acknowledged.
    pub(super) fn next(&self) -> Option<&RoundResult> {
        self.pending.front()
    }

    /// Removes round `number` and all earlier rounds from the queue. `accepted` is true if the registry has stored
    /// round `number`.
    pub(super) fn acknowledge(&mut self, number: u64, accepted: bool) {
        while let Some(round) = self.pending.pop_front_if(|round| round.number <= number) {
            if accepted && round.number == number {
                self.accept(round);
            }
        }
    }

    fn accept(&mut self, round: RoundResult) {
        let scope = round.scope;
        if !scope.truncated {
            let is_complete = |tenant: &&TenantId| {
                let hides = |more: &ObservedFinding| more.hides(more.rule, Some(*tenant));
                !round.found.iter().any(hides)
            };
            let inside = scope.inside.difference(&scope.half_done);
            let inside = inside.filter(is_complete).cloned();
            self.last_checked.extend(inside.map(|tenant| (tenant, round.ended)));
        }
        self.accepted = round.found.into_iter().collect();
    }

    /// Forgets the check times of tenants that are not in `known`.
    pub(super) fn keep_only(&mut self, known: &BTreeSet<TenantId>) {
        self.last_checked.retain(|tenant, _| known.contains(tenant));
    }

    /// When each database was last checked. A check counts only if the registry accepted all of that database's
    /// findings.
    pub(super) fn last_checked(&self) -> &BTreeMap<TenantId, Instant> {
        &self.last_checked
    }

    /// The findings of the last accepted round. `None` while a round is not acknowledged.
    pub(super) fn accepted(&self) -> Option<&BTreeSet<ObservedFinding>> {
        self.pending.is_empty().then_some(&self.accepted)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use reeve_database::isolation::found;
    use reeve_domain::tenant::isolation::{CheckCoverage, Rule};

    use super::*;

    fn round(number: u64) -> RoundResult {
        RoundResult {
            number,
            ended: Instant::now(),
            took: Duration::ZERO,
            found: vec![one(number)],
            scope: CheckCoverage::default(),
        }
    }

    fn one(of: u64) -> ObservedFinding {
        found(Rule::Unknown, Some(TenantId::from_random(of)), "left", "")
    }

    #[test]
    fn findings_of_a_rejected_round_do_not_count_as_accepted() {
        let mut delivery = DeliveryState::default();
        let is = |delivery: &DeliveryState, of: u64| {
            assert_eq!(delivery.accepted(), Some(&BTreeSet::from([one(of)])))
        };
        delivery.push(round(1));
        assert_eq!(delivery.accepted(), None, "the round is not acknowledged yet");
        delivery.acknowledge(1, true);
        is(&delivery, 1);
        delivery.push(round(2));
        delivery.acknowledge(1, true);
        assert_eq!(delivery.next().unwrap().number, 2, "a repeated acknowledgement removes no later round");
        delivery.acknowledge(2, false);
        is(&delivery, 1);
        delivery.push(round(3));
        delivery.push(round(4));
        delivery.acknowledge(3, true);
        assert_eq!(delivery.accepted(), None, "round 4 is not acknowledged yet");
        delivery.acknowledge(4, false);
        is(&delivery, 3);
    }

    #[test]
    fn a_database_counts_as_checked_once_all_its_findings_are_accepted() {
        let [one, two, three] = [1, 2, 3].map(TenantId::from_random);
        let mut delivery = DeliveryState::default();
        let mut report = |number, inside: &[&TenantId], half_done: &[&TenantId], truncated, accepted| {
            let of = |all: &[&TenantId]| all.iter().map(|id| (*id).clone()).collect();
            let scope = CheckCoverage {
                truncated,
                half_done: of(half_done),
                inside: of(inside),
                ..CheckCoverage::default()
            };
            let result = RoundResult { scope, ..round(number) };
            let ended = result.ended;
            delivery.push(result);
            delivery.acknowledge(number, accepted);
            (ended, delivery.last_checked().clone())
        };
        let (first, last_checked) = report(1, &[&one], &[], false, true);
        assert_eq!(
            last_checked,
            [(one.clone(), first)].into(),
            "only the inspected database counts as checked"
        );
        let (_, same) = report(2, &[&one, &two], &[], false, false);
        assert_eq!(same, last_checked, "a rejected round must not count as a check");
        let (_, same) = report(3, &[&one, &two], &[], true, true);
        assert_eq!(same, last_checked, "a truncated report must not count as a check");
        let (fourth, next) = report(4, &[&two, &three], &[&three], false, true);
        assert_eq!(
            next,
            [(one, first), (two.clone(), fourth)].into(),
            "a tenant with a running step must not count as checked"
        );
        let cut = RoundResult {
            found: vec![ObservedFinding::more(Rule::Object, Some(two.clone()))],
            scope: CheckCoverage { inside: [two.clone()].into(), ..CheckCoverage::default() },
            ..round(5)
        };
        delivery.push(cut);
        delivery.acknowledge(5, true);
        assert_eq!(
            delivery.last_checked(),
            &next,
            "a tenant with omitted findings must not count as checked"
        );
        delivery.keep_only(&[two.clone()].into());
        assert_eq!(delivery.last_checked(), &BTreeMap::from([(two, fourth)]));
    }

    #[test]
    fn a_full_queue_drops_the_oldest_rounds() {
        let mut delivery = DeliveryState::default();
        for number in 1..=PENDING_MAX as u64 + 2 {
            delivery.push(round(number));
        }
        assert_eq!(delivery.next().unwrap().number, 3);
        assert_eq!(delivery.pending.len(), PENDING_MAX);
    }
}
