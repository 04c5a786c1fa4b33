//! Probes the isolation of a few tenants each round by attempting forbidden connections and statements.
//!
//! A probe passes if PostgreSQL refuses the attempt, and the tenant's normal login works both before and after the
//! attempt. An inconclusive probe does not pass. Three inconclusive probes in a row open a finding.

use std::collections::{BTreeMap, BTreeSet};

use reeve_database::Error;
use reeve_database::isolation::found;
use reeve_domain::TenantId;
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use reeve_host::round_robin::RoundRobin;

/// This many inconclusive probes in a row open a finding.
const UNPROVED_MAX: u32 = 3;
/// The error code of a probe whose forbidden action succeeded.
const LEAK: &str = "LEAK";
/// Each round probes up to this many of the tenants that have an open finding, so that a finding closes soon after its
/// cause is repaired.
const RECHECKS_MAX: usize = 4;

/// Chooses the tenants to probe, and counts their inconclusive probes.
#[derive(Debug, Default)]
pub struct Prober {
    round_robin: RoundRobin,
    /// Tenants whose probe was postponed because a step was running on them.
    postponed: BTreeSet<TenantId>,
    unproved: BTreeMap<TenantId, u32>,
    /// Tenants with a finding that no later probe has cleared.
    open: BTreeSet<TenantId>,
    rechecks: RoundRobin,
}

impl Prober {
    /// Returns the tenants to probe now: a few tenants with an open finding, the next `many` tenants in round-robin
    /// order, and the tenants that were postponed earlier. `busy` lists the tenants on which an operation's step is
    /// running. Their probes are postponed, so that no probe waits for a step.
    pub fn next(
        &mut self,
        all: &BTreeSet<TenantId>,
        busy: &BTreeSet<TenantId>,
        many: usize,
    ) -> BTreeSet<TenantId> {
        self.unproved.retain(|tenant, _| all.contains(tenant));
        self.open.retain(|tenant| all.contains(tenant));
        self.postponed.extend(self.rechecks.next(&self.open, RECHECKS_MAX));
        self.postponed.extend(self.round_robin.next(all, many));
        let due = &self.postponed & all;
        self.postponed = &due & busy;
        &due - busy
    }

    /// The tenants with an open finding. Only probes since the agent started are considered.
    pub fn open(&self) -> &BTreeSet<TenantId> {
        &self.open
    }

    /// Records a probe's result in `results`, for the next round to report.
    pub fn note(&mut self, tenant: &TenantId, probed: Result<(), Error>, results: &mut ProbeResults) {
        let Err(error) = probed else {
            self.unproved.remove(tenant);
            self.open.remove(tenant);
            return results.record_outcome(tenant, None);
        };
        // The subject names the tenant, so that the same leak in another tenant is a separate finding.
        if error.code() == LEAK {
            self.unproved.remove(tenant);
            self.open.insert(tenant.clone());
            let subject = format!("tenant {tenant}: {error}");
            return results
                .record_outcome(tenant, Some(found(Rule::Leak, Some(tenant.clone()), subject, "")));
        }
        let times = self.unproved.entry(tenant.clone()).or_default();
        *times += 1;
        if *times >= UNPROVED_MAX {
            self.open.insert(tenant.clone());
            let subject = format!("tenant {tenant}: its isolation could not be verified");
            let why = error.to_string();
            results.found.push(found(Rule::Unproved, Some(tenant.clone()), subject, why));
        }
    }
}

/// The results of probes that no round has reported yet.
#[derive(Debug, Default)]
pub struct ProbeResults {
    found: Vec<ObservedFinding>,
    /// The tenants whose probe was conclusive. Only a conclusive probe can close a finding about a leak.
    verdicts: BTreeSet<TenantId>,
}

impl ProbeResults {
    /// Replaces the tenant's earlier result.
    fn record_outcome(&mut self, tenant: &TenantId, leak: Option<ObservedFinding>) {
        self.found.retain(|found| found.tenant.as_ref() != Some(tenant));
        self.found.extend(leak);
        self.verdicts.insert(tenant.clone());
    }

    /// Removes and returns the findings, and the tenants with a conclusive probe. `half_done` lists the tenants on
    /// which a step was running. Their results are kept for the next round.
    pub fn take(&mut self, half_done: &BTreeSet<TenantId>) -> (Vec<ObservedFinding>, BTreeSet<TenantId>) {
        let waits = |found: &ObservedFinding| found.tenant.as_ref().is_some_and(|of| half_done.contains(of));
        let (later, now) = std::mem::take(&mut self.found).into_iter().partition(waits);
        self.found = later;
        let verdicts = std::mem::take(&mut self.verdicts);
        self.verdicts = &verdicts & half_done;
        (now, &verdicts - half_done)
    }
}

#[cfg(test)]
mod tests {
    use reeve_domain::ids::FindingId;
    use reeve_domain::values::Name;

    use super::*;

    #[test]
    fn a_busy_tenant_is_probed_once_its_step_has_ended() {
        let ids = |serials: &[u64]| -> BTreeSet<TenantId> {
            let serials = serials.iter().copied();
            serials.map(TenantId::from_random).collect()
        };
        let (mut prober, all, none) = (Prober::default(), ids(&[1, 2, 3]), ids(&[]));
        assert_eq!(prober.next(&all, &ids(&[1, 2]), 1), none);
        assert_eq!(prober.next(&all, &ids(&[1]), 1), ids(&[2]));
        assert_eq!(prober.next(&all, &none, 1), ids(&[1, 3]));
        assert_eq!(prober.next(&all, &ids(&[1]), 1), none);
        // The first tenant has been removed.
        assert_eq!(prober.next(&ids(&[2]), &none, 1), ids(&[2]));
    }

    fn inconclusive() -> Result<(), Error> {
        Err(Error::retry("CONNECTION", "PostgreSQL does not answer"))
    }

    fn leak() -> Result<(), Error> {
        Err(Error::permanent("LEAK", "database postgres: the HBA rules allow the connection"))
    }

    #[test]
    fn inconclusive_probes_close_no_finding_and_the_third_in_a_row_opens_a_finding() {
        let (mut prober, one) = (Prober::default(), TenantId::from_random(1));
        let mut record = |probed: Result<(), Error>| {
            let mut results = ProbeResults::default();
            prober.note(&one, probed, &mut results);
            let (found, verdicts) = results.take(&BTreeSet::new());
            (found.first().map(|found| found.rule.code()), verdicts.contains(&one))
        };
        assert_eq!(record(inconclusive()), (None, false));
        assert_eq!(record(inconclusive()), (None, false));
        assert_eq!(record(inconclusive()), (Some("P2"), false));
        assert_eq!(record(leak()), (Some("P1"), true));
        assert_eq!(record(inconclusive()), (None, false), "the leak stays open");
        assert_eq!(record(Ok(())), (None, true));
        assert_eq!(record(inconclusive()), (None, false), "the count was reset");
    }

    #[test]
    fn two_tenants_with_the_same_leak_have_a_finding_each() {
        let (mut prober, mut results) = (Prober::default(), ProbeResults::default());
        for serial in [1, 2] {
            prober.note(&TenantId::from_random(serial), leak(), &mut results);
        }
        let agent = Name::parse("vn-1").unwrap();
        let (found, _) = results.take(&BTreeSet::new());
        let ids: BTreeSet<FindingId> = found.iter().map(|found| found.id(&agent)).collect();
        assert_eq!(ids.len(), 2, "{found:?}");
    }

    #[test]
    fn a_tenant_with_an_open_finding_is_probed_in_every_round() {
        let (mut prober, mut results) = (Prober::default(), ProbeResults::default());
        let all: BTreeSet<TenantId> = (1..=9).map(TenantId::from_random).collect();
        let (leaks, none) = (TenantId::from_random(1), BTreeSet::new());
        let is_probed = |prober: &mut Prober| prober.next(&all, &none, 1).contains(&leaks);
        assert!(is_probed(&mut prober), "the tenant is first in round-robin order");
        prober.note(&leaks, leak(), &mut results);
        assert!(is_probed(&mut prober) && is_probed(&mut prober));
        prober.note(&leaks, inconclusive(), &mut results);
        assert!(is_probed(&mut prober), "the leak stays open");
        prober.note(&leaks, Ok(()), &mut results);
        assert!(!is_probed(&mut prober), "a repaired tenant is no longer probed in every round");
    }

    #[test]
    fn the_latest_result_is_reported_once_the_step_has_ended() {
        let (mut prober, mut results) = (Prober::default(), ProbeResults::default());
        let one = TenantId::from_random(1);
        let (none, half_done) = (BTreeSet::new(), BTreeSet::from([one.clone()]));
        prober.note(&one, leak(), &mut results);
        assert_eq!(results.take(&half_done), (vec![], none.clone()));
        let (found, verdicts) = results.take(&none);
        assert_eq!((found.len(), verdicts), (1, half_done.clone()));
        prober.note(&one, leak(), &mut results);
        prober.note(&one, Ok(()), &mut results);
        assert_eq!(results.take(&none), (vec![], half_done));
    }
}
