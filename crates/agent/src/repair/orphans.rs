//! Decides when to remove a deleted tenant's leftovers. The isolation check reports them as findings of rule F5.
//!
//! ```text
//! F5 with a tenant's name ─► signed as deleted? ─► reported and accepted for long enough? ─► removed and verified
//!                               └ no: only reported; an operator decides                       └ failed: retried with backoff
//! ```
//!
//! "Signed as deleted" means that a signed record shows the tenant as deleted. "Accepted" means that the registry has
//! stored the finding.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use reeve_database::isolation::AllowedObjects;
use reeve_domain::TenantId;
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use reeve_proto::backoff::Backoff;
use tokio::time::Instant;

/// Tracks, for each deleted tenant, how long the registry has known about its leftovers. Also tracks failed removals.
#[derive(Debug)]
pub struct OrphanReaper {
    pause: Duration,
    after: Option<Duration>,
    allowed: AllowedObjects,
    reported_at: BTreeMap<TenantId, Instant>,
    retries: BTreeMap<TenantId, Backoff>,
}

impl OrphanReaper {
    /// `pause` is the first pause after a failed removal. `after` is the time between reporting leftovers to the
    /// registry and removing them. If `after` is `None`, leftovers are never removed. A tenant that has a role or
    /// database in `allowed` is left alone.
    pub fn new(pause: Duration, after: Option<Duration>, allowed: AllowedObjects) -> OrphanReaper {
        OrphanReaper { pause, after, allowed, reported_at: BTreeMap::new(), retries: BTreeMap::new() }
    }

    /// The tenants whose leftovers should be removed now. `gone` lists the tenants that are deleted, according to a
    /// signed record. `accepted` lists the findings that the registry has stored. `accepted` is `None` while the agent
    /// is waiting for the registry to acknowledge a report.
    pub fn due(
        &mut self,
        found: &[ObservedFinding],
        gone: &BTreeSet<TenantId>,
        accepted: Option<&BTreeSet<ObservedFinding>>,
        now: Instant,
    ) -> Vec<TenantId> {
        let leftovers = self.leftovers(found, gone);
        self.reported_at.retain(|tenant, _| leftovers.contains_key(tenant));
        self.retries.retain(|tenant, _| leftovers.contains_key(tenant));
        let (Some(accepted), Some(after)) = (accepted, self.after) else {
            return Vec::new();
        };
        for (tenant, left) in leftovers {
            match left.iter().all(|found| accepted.contains(found)) {
                true => drop(self.reported_at.entry(tenant.clone()).or_insert(now)),
                false => drop(self.reported_at.remove(tenant)),
            }
        }
        let is_due = |tenant: &&TenantId| self.retries.get(tenant).is_none_or(|retries| retries.is_due(now));
        let old = self.reported_at.iter();
        let old = old.filter(|(_, since)| now.duration_since(**since) >= after);
        old.map(|(tenant, _)| tenant).filter(is_due).cloned().collect()
    }

    /// Records a failed removal, which is retried with backoff.
    pub fn note_failure(&mut self, tenant: &TenantId, now: Instant) {
        let retries = self.retries.entry(tenant.clone());
        retries.or_insert_with(|| Backoff::of(self.pause)).note(now);
    }

    /// The F5 findings of each deleted tenant. Skips a tenant if `allowed` lists its database or one of its roles.
    fn leftovers<'a>(
        &self,
        found: &'a [ObservedFinding],
        gone: &BTreeSet<TenantId>,
    ) -> BTreeMap<&'a TenantId, Vec<&'a ObservedFinding>> {
        let mut leftovers: BTreeMap<&TenantId, Vec<&ObservedFinding>> = BTreeMap::new();
        for found in found.iter().filter(|found| found.rule == Rule::Unknown) {
            let tenant = found.tenant.as_ref();
            if let Some(tenant) = tenant.filter(|t| gone.contains(*t) && !self.allowed.names(t)) {
                leftovers.entry(tenant).or_default().push(found);
            }
        }
        leftovers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn left(tenant: u64, rule: Rule, subject: &str) -> ObservedFinding {
        ObservedFinding {
            rule,
            tenant: Some(TenantId::from_random(tenant)),
            subject: format!("{subject} {tenant}"),
            detail: String::new(),
        }
    }

    fn ids(all: &[u64]) -> Vec<TenantId> {
        all.iter().map(|n| TenantId::from_random(*n)).collect()
    }

    fn allowed(database: &str, role: &str) -> AllowedObjects {
        AllowedObjects {
            roles: vec![role.to_owned()],
            databases: vec![database.to_owned()],
            extensions: Vec::new(),
        }
    }

    /// A reaper with a simulated clock. The test passes the time, in seconds, to each call of `due`. Tenants 1 and 3
    /// are deleted.
    struct Fixture {
        reaper: OrphanReaper,
        began: Instant,
        gone: BTreeSet<TenantId>,
    }

    impl Fixture {
        fn of(after: Option<Duration>, allowed: AllowedObjects) -> Fixture {
            Fixture {
                reaper: OrphanReaper::new(Duration::from_secs(60), after, allowed),
                began: Instant::now(),
                gone: ids(&[1, 3]).into_iter().collect(),
            }
        }

        fn due(
            &mut self,
            found: &[ObservedFinding],
            accepted: Option<&[ObservedFinding]>,
            at_s: u64,
        ) -> Vec<TenantId> {
            let accepted: Option<BTreeSet<ObservedFinding>> =
                accepted.map(|accepted| accepted.iter().cloned().collect());
            let now = self.began + Duration::from_secs(at_s);
            self.reaper.due(found, &self.gone, accepted.as_ref(), now)
        }
    }

    #[test]
    fn only_a_deleted_tenants_leftovers_are_removed_after_the_wait() {
        // Tenant 1 is deleted, 2 is unknown, and 3 is deleted but has a finding of another rule.
        let found = [
            left(1, Rule::Unknown, "database"),
            left(2, Rule::Unknown, "database"),
            left(3, Rule::Grant, "database"),
        ];
        let all = Some(&found[..]);
        let mut rounds = Fixture::of(Some(HOUR), AllowedObjects::default());
        assert_eq!(rounds.due(&found, None, 0), [], "the registry has not acknowledged the report yet");
        assert_eq!(rounds.due(&found, all, 4_000), [], "the wait begins");
        assert_eq!(rounds.due(&found, all, 7_599), []);
        assert_eq!(rounds.due(&found, None, 7_600), [], "the latest report is not acknowledged yet");
        assert_eq!(rounds.due(&found, all, 7_600), ids(&[1]));
        // The wait starts again for leftovers that disappear and return.
        assert_eq!(rounds.due(&[], all, 7_601), []);
        assert_eq!(rounds.due(&found, all, 7_602), []);
        // Nothing is removed once the tenant is no longer recorded as deleted.
        rounds.gone.clear();
        assert_eq!(rounds.due(&found, all, 12_000), []);

        let mut never = Fixture::of(None, AllowedObjects::default());
        assert_eq!(never.due(&found, all, 0), []);
        assert_eq!(never.due(&found, all, 100_000), [], "removal is off");
    }

    #[test]
    fn the_wait_runs_only_while_all_findings_are_accepted() {
        let found = [left(1, Rule::Unknown, "database"), left(1, Rule::Unknown, "role")];
        let mut rounds = Fixture::of(Some(HOUR), AllowedObjects::default());
        // The report was truncated or rejected.
        assert_eq!(rounds.due(&found, Some(&found[..1]), 0), []);
        assert_eq!(rounds.due(&found, Some(&[]), 10_000), []);
        assert_eq!(rounds.due(&found, Some(&found), 20_000), [], "the wait begins");
        assert_eq!(rounds.due(&found, Some(&found[..1]), 22_000), [], "the wait is reset");
        assert_eq!(rounds.due(&found, Some(&found), 24_000), []);
        assert_eq!(rounds.due(&found, Some(&found), 27_600), ids(&[1]));
    }

    #[test]
    fn a_tenant_with_an_allowed_role_or_database_is_left_alone() {
        let found = [left(1, Rule::Unknown, "role"), left(3, Rule::Unknown, "role")];
        let [one, _] = [1, 3].map(TenantId::from_random);
        for allowed in [
            allowed(one.as_str(), "monitoring"),
            allowed("reports", one.as_str()),
            allowed("reports", &format!("{one}_ddl")),
        ] {
            let mut rounds = Fixture::of(Some(HOUR), allowed);
            assert_eq!(rounds.due(&found, Some(&found), 0), []);
            assert_eq!(rounds.due(&found, Some(&found), 3_600), ids(&[3]));
        }
    }

    #[test]
    fn a_failed_removal_backs_off_without_delaying_other_tenants() {
        let found = [left(1, Rule::Unknown, "role"), left(3, Rule::Unknown, "role")];
        let mut rounds = Fixture::of(Some(HOUR), AllowedObjects::default());
        assert_eq!(rounds.due(&found, Some(&found), 0), []);
        let one = TenantId::from_random(1);
        for (at_s, pause_s) in [(3_600, 60), (3_660, 120), (3_780, 240)] {
            assert_eq!(rounds.due(&found, Some(&found), at_s), ids(&[1, 3]));
            rounds.reaper.note_failure(&one, rounds.began + Duration::from_secs(at_s));
            assert_eq!(rounds.due(&found, Some(&found), at_s + pause_s - 1), ids(&[3]));
        }
    }
}
