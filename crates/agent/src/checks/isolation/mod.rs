//! Runs rounds of isolation checks and keeps their findings until the registry acknowledges them.
//!
//! ```text
//! round: shared catalogs and a few databases ─► findings and coverage ─► reported until acknowledged
//! ```

mod delivery;
mod open_server;
pub mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_client::grpc::Api;
use reeve_database::Error;
use reeve_database::isolation::{AllowedObjects, CheckTarget, found};
use reeve_domain::TenantId;
use reeve_domain::machine::frozen_text::ORPHANED_DATABASE;
use reeve_domain::tenant::isolation::{CheckCoverage, OPEN_MAX, ObservedFinding, Rule};
use reeve_domain::tenant::readiness::check_schedule;
use reeve_host::round_robin::RoundRobin;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{info, warn};

use self::delivery::DeliveryState;
use self::open_server::OpenServerCheck;
use self::rules::{check, check_database};
use crate::hosting::Hosting;
use crate::unlisted::UnlistedCheck;

/// The maximum number of findings per rule and tenant. Without a limit, one tenant's findings could fill the report.
const ALIKE_MAX: usize = 10;

/// Lists the tenants on this server, and the tenants that an operation's step is working on.
pub trait TenantSource: Send + Sync {
    /// The tenants that the registry has placed here, according to this agent's records.
    fn known(&self) -> BTreeSet<TenantId>;

    /// The tenants that the registry's signed records show as deleted.
    fn gone(&self) -> BTreeSet<TenantId> {
        BTreeSet::new()
    }

    /// Tenants that have moved to another group. Their former databases are kept here for a while.
    fn departed(&self) -> BTreeSet<TenantId> {
        BTreeSet::new()
    }

    /// The version of a tenant's credential in this agent's records.
    fn credential_version(&self, _: &TenantId) -> Option<u64> {
        None
    }

    /// The tenants that a step has worked on after `since`. A check may have seen them in the middle of a change.
    fn touched_since(&self, since: Instant) -> BTreeSet<TenantId>;
}

/// The result of one round.
#[derive(Clone, Debug)]
pub struct RoundResult {
    /// The round's serial number within this agent process.
    pub number: u64,
    pub ended: Instant,
    pub took: Duration,
    pub found: Vec<ObservedFinding>,
    pub scope: CheckCoverage,
}

/// How often rounds run, how many databases each round checks, and which findings are repaired.
#[derive(Clone, Debug)]
pub struct IsolationPlan {
    pub every: Duration,
    /// The number of databases checked in one round. The other databases follow in later rounds. On a server with very
    /// many tenants, a round may exceed this number.
    pub databases: usize,
    pub allowed: AllowedObjects,
    /// How many tenants are probed in each round of probes.
    pub probes: usize,
    /// The time between rounds of probes. Each probe writes about 70 lines to PostgreSQL's log.
    pub probe_every: Duration,
    /// How long the agent reports a deleted tenant's leftovers before it removes them. With `None`, it never removes
    /// them.
    pub reap_after: Option<Duration>,
    pub repair: BTreeSet<Rule>,
}

impl IsolationPlan {
    /// How many databases one round must check. The number is high enough that each tenant is checked again before the
    /// registry considers its last check outdated.
    fn databases_of(&self, tenants: usize) -> usize {
        let every_ms = self.every.as_millis() as u64;
        self.databases.max(check_schedule::due(tenants, every_ms, check_schedule::AUDITED_MS))
    }
}

/// Runs the isolation checks of one instance, and holds their findings. Cheap to clone.
#[derive(Clone)]
pub struct IsolationChecker {
    hosting: Hosting,
    plan: Arc<IsolationPlan>,
    tenants: Arc<dyn TenantSource>,
    registry: Option<Api>,
    state: Arc<Mutex<FindingsState>>,
    news: Arc<Notify>,
}

#[derive(Default)]
struct FindingsState {
    last: Option<RoundResult>,
    /// The open findings that this agent process has seen.
    open: BTreeSet<ObservedFinding>,
    delivery: DeliveryState,
}

impl IsolationChecker {
    /// Creates a checker without starting it.
    pub fn new(
        hosting: impl Into<Hosting>,
        plan: IsolationPlan,
        tenants: Arc<dyn TenantSource>,
    ) -> IsolationChecker {
        IsolationChecker {
            hosting: hosting.into(),
            plan: Arc::new(plan),
            tenants,
            registry: None,
            state: Arc::default(),
            news: Arc::default(),
        }
    }

    /// Adds a check that every replaced database on the server is listed in the registry.
    pub fn with_registry(mut self, api: Api) -> IsolationChecker {
        self.registry = Some(api);
        self
    }

    /// The last completed round, and the number of open findings.
    pub fn last(&self) -> Option<(RoundResult, usize)> {
        let state = self.state.lock();
        Some((state.last.clone()?, state.open.len()))
    }

    /// Forgets all rounds. Call this when the instance stops being the primary, because another agent then runs the
    /// checks.
    pub fn reset(&self) {
        *self.state.lock() = FindingsState::default();
    }

    /// Whether this agent process has seen the finding, and has not seen it resolved.
    pub fn is_open(&self, found: &ObservedFinding) -> bool {
        self.state.lock().open.contains(found)
    }

    /// The oldest round that the registry has not acknowledged.
    pub fn next_pending(&self) -> Option<RoundResult> {
        self.state.lock().delivery.next().cloned()
    }

    /// Marks round `number` and all earlier rounds as acknowledged. `accepted` is true if the registry has stored the
    /// findings.
    pub fn acknowledged(&self, number: u64, accepted: bool) {
        self.state.lock().delivery.acknowledge(number, accepted);
        self.news.notify_waiters();
    }

    /// The findings of the last round that the registry stored. `None` while any round is unacknowledged.
    pub fn accepted_findings(&self) -> Option<BTreeSet<ObservedFinding>> {
        self.state.lock().delivery.accepted().cloned()
    }

    /// When each tenant's database was last checked. A check counts only if the registry accepted all of that
    /// database's findings.
    pub fn last_checked(&self) -> BTreeMap<TenantId, Instant> {
        self.state.lock().delivery.last_checked().clone()
    }

    /// Waits until there is something to report.
    pub async fn news(&self) {
        self.news.notified().await;
    }

    /// How often rounds run, how many databases each round checks, and which findings are repaired.
    pub fn plan(&self) -> &IsolationPlan {
        &self.plan
    }

    /// Runs one round, and returns its result without reporting it.
    pub async fn round(&self, schedule: &mut IsolationSchedule) -> Result<RoundResult, Error> {
        let began = Instant::now();
        let known = self.tenants.known();
        let mut found = check(&self.hosting, &self.plan.allowed, CheckTarget::All(&known)).await?;
        let kept = self.tenants.departed().into_iter().map(|id| format!("{ORPHANED_DATABASE}{id}_old_"));
        let kept: Vec<String> = kept.collect();
        found.retain(|one| !kept.iter().any(|start| one.subject.starts_with(start)));
        let mut scope = CheckCoverage::default();
        // Skip tenants that a step is working on. Their databases may be locked, or in the middle of a change.
        let idle = &known - &self.tenants.touched_since(began);
        let server = self.hosting.server();
        if let Some(external) = self.hosting.external() {
            let every = self.plan.probe_every;
            let tried = schedule.open_server.check(server, external.data_dir(), idle.first(), every);
            found.extend(tried.await?);
        }
        if let Some(api) = &self.registry {
            let tenants = &known | &self.tenants.departed();
            let unlisted = schedule.unlisted.check(server, api, &self.plan.allowed, &tenants);
            found.extend(unlisted.await?);
            let mut omitted: Vec<String> = Vec::new();
            if let Some(host) = self.hosting.own() {
                omitted.extend(idle.iter().filter(|id| host.hba().is_unlisted(id)).map(ToString::to_string));
                omitted.retain(|name| !self.plan.allowed.databases.contains(name));
            }
            found.extend(schedule.unlisted.check_omitted(server, api, &omitted).await?);
            if !server.is_shared()
                && let Err(error) = crate::unlisted::add_slugs(server, &mut found).await
            {
                warn!(%error, "cannot read the slugs of orphaned databases");
            }
        }
        for tenant in schedule.round_robin.next(&idle, self.plan.databases_of(known.len())) {
            match check_database(&self.hosting, &self.plan.allowed, &tenant, &server.database(&tenant)).await
            {
                Ok(more) => {
                    found.extend(more);
                    schedule.failures.remove(&tenant);
                    scope.inside.insert(tenant);
                }
                Err(error) => {
                    warn!(%error, %tenant, "cannot run the isolation check in a database");
                    found.extend(schedule.unproved(&tenant, &error));
                }
            }
        }
        scope.half_done = self.tenants.touched_since(began);
        let is_untouched =
            |found: &ObservedFinding| found.tenant.as_ref().is_none_or(|of| !scope.half_done.contains(of));
        found.retain(is_untouched);
        schedule.end_round(&known, &scope.half_done);
        schedule.number += 1;
        Ok(RoundResult {
            number: schedule.number,
            ended: Instant::now(),
            took: began.elapsed(),
            found,
            scope,
        })
    }

    /// Updates the open findings from a round, and queues the round for the registry.
    pub fn report(&self, mut round: RoundResult) {
        (round.found, round.scope.truncated) = most_severe(round.found);
        let known = self.tenants.known();
        let mut state = self.state.lock();
        let now: BTreeSet<ObservedFinding> = round.found.iter().cloned().collect();
        for new in now.difference(&state.open) {
            let tenant = new.tenant.as_ref().map(ToString::to_string).unwrap_or_default();
            warn!(
                rule = new.rule.code(),
                tenant,
                subject = new.subject,
                "the isolation check opened a finding"
            );
        }
        let is_gone = |open: &ObservedFinding| {
            let is_here = open.tenant.as_ref().is_none_or(|tenant| known.contains(tenant));
            let tenant = open.tenant.as_ref();
            !now.contains(open)
                && !now.iter().any(|more| more.hides(open.rule, tenant))
                && round.scope.closes(open.rule, tenant, &open.subject, is_here)
        };
        let (gone, open): (BTreeSet<_>, BTreeSet<_>) =
            std::mem::take(&mut state.open).into_iter().partition(|open| is_gone(open));
        for gone in gone {
            info!(rule = gone.rule.code(), subject = gone.subject, "an isolation finding is resolved");
        }
        state.open = open.into_iter().chain(now).collect();
        state.delivery.push(round.clone());
        state.delivery.keep_only(&known);
        state.last = Some(round);
        drop(state);
        self.news.notify_waiters();
    }
}

/// Sorts findings by severity, and cuts the list to the length that the registry stores. Also returns whether the list
/// was cut.
///
/// Before the cut, the findings are limited to [`ALIKE_MAX`] for each combination of rule and tenant. The excess
/// findings are replaced by a single finding that marks the omission.
///
/// Expected findings come last, and leaving them out does not count as a cut. Otherwise a server with very many
/// unsealed tenants could never close a finding.
fn most_severe(mut found: Vec<ObservedFinding>) -> (Vec<ObservedFinding>, bool) {
    found.sort();
    found.dedup_by(|a, b| (a.rule, &a.tenant, &a.subject) == (b.rule, &b.tenant, &b.subject));
    let mut alike: BTreeMap<(Rule, Option<TenantId>), usize> = BTreeMap::new();
    let mut ranked = Vec::new();
    let mut more = BTreeSet::new();
    for one in found {
        let rank = alike.entry((one.rule, one.tenant.clone())).or_default();
        *rank += 1;
        match *rank <= ALIKE_MAX {
            true => ranked.push((one.rule.severity(), *rank, one)),
            false => drop(more.insert((one.rule, one.tenant))),
        }
    }
    for (rule, tenant) in more {
        ranked.push((rule.severity(), 0, ObservedFinding::more(rule, tenant)));
    }
    // Within a severity, every tenant's first finding sorts before any tenant's second. So a tenant with many
    // findings cannot crowd out the other tenants.
    ranked.sort();
    ranked.sort_by_key(|(_, _, one)| one.rule.is_expected());
    let is_long = ranked.get(OPEN_MAX).is_some_and(|(_, _, one)| !one.rule.is_expected());
    let kept = ranked.into_iter().take(OPEN_MAX).map(|(_, _, one)| one);
    (kept.collect(), is_long)
}

/// The state that is kept from one round to the next.
#[derive(Debug, Default)]
pub struct IsolationSchedule {
    number: u64,
    round_robin: RoundRobin,
    open_server: OpenServerCheck,
    unlisted: UnlistedCheck,
    /// The number of consecutive failed checks of each database.
    failures: BTreeMap<TenantId, u32>,
}

impl IsolationSchedule {
    /// Counts a failed check. After three or more failures in a row, returns a finding, because the database's
    /// isolation is unverified.
    fn unproved(&mut self, tenant: &TenantId, error: &Error) -> Option<ObservedFinding> {
        const TIMES: u32 = 3;
        let times = self.failures.entry(tenant.clone()).or_default();
        *times += 1;
        let subject = reeve_domain::tenant::isolation::inside(tenant, "could not be checked");
        (*times >= TIMES).then(|| found(Rule::Object, Some(tenant.clone()), subject, error.to_string()))
    }

    /// Resets the failure count of tenants that are gone or that a step has touched. A check is expected to fail while
    /// a database is being created or dropped.
    fn end_round(&mut self, known: &BTreeSet<TenantId>, half_done: &BTreeSet<TenantId>) {
        self.failures.retain(|tenant, _| known.contains(tenant) && !half_done.contains(tenant));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(rule: Rule, of: u64, subject: &str) -> ObservedFinding {
        found(rule, Some(TenantId::from_random(of)), subject, "")
    }

    #[test]
    fn a_tenant_with_many_findings_does_not_crowd_out_others() {
        let mut all: Vec<ObservedFinding> =
            (0..2_000).map(|n| one(Rule::RoleSetting, 1, &format!("{n:04}"))).collect();
        all.push(one(Rule::Unproved, 9, "unproved"));
        all.push(one(Rule::Leak, 9, "open"));
        let (kept, truncated) = most_severe(all);
        assert!(!truncated && kept.len() == ALIKE_MAX + 3, "{kept:?}");
        assert_eq!((kept[0].rule, kept[0].subject.as_str()), (Rule::Leak, "open"));
        let noisy = TenantId::from_random(1);
        assert!(kept.iter().any(|more| more.hides(Rule::RoleSetting, Some(&noisy))));
        let many: Vec<ObservedFinding> =
            (0..OPEN_MAX as u64 + 1).map(|of| one(Rule::Password, of, "x")).collect();
        let (kept, truncated) = most_severe(many);
        assert!(truncated && kept.len() == OPEN_MAX);
        let (kept, truncated) = most_severe(vec![one(Rule::Grant, 1, "x"), one(Rule::Grant, 1, "x")]);
        assert!(!truncated && kept.len() == 1, "duplicates are merged");
    }

    #[test]
    fn unsealed_tenants_neither_hide_other_findings_nor_keep_them_open() {
        let mut all: Vec<ObservedFinding> =
            (0..2 * OPEN_MAX as u64).map(|of| one(Rule::OldLogin, of, "app")).collect();
        all.extend(["a", "b"].map(|subject| one(Rule::Object, 1, subject)));
        let (kept, truncated) = most_severe(all);
        assert!(!truncated && kept.len() == OPEN_MAX);
        assert_eq!(kept.iter().filter(|one| one.rule == Rule::Object).count(), 2);
    }

    #[test]
    fn the_third_failed_check_of_a_database_is_a_finding() {
        let (mut schedule, tenant) = (IsolationSchedule::default(), TenantId::from_random(1));
        let error = Error::retry("57014", "it took too long");
        assert_eq!(schedule.unproved(&tenant, &error), None);
        assert_eq!(schedule.unproved(&tenant, &error), None);
        let finding = schedule.unproved(&tenant, &error).unwrap();
        assert_eq!(finding.subject, "t_000000000001: could not be checked");
        let (known, none) = (BTreeSet::from([tenant.clone()]), BTreeSet::new());
        schedule.end_round(&known, &none);
        assert!(schedule.unproved(&tenant, &error).is_some());
        for (known, half_done) in [(&known, &known), (&none, &none)] {
            schedule.end_round(known, half_done);
            assert_eq!(schedule.unproved(&tenant, &error), None, "the count was reset");
            assert_eq!(schedule.unproved(&tenant, &error), None);
            assert!(schedule.unproved(&tenant, &error).is_some());
        }
    }
}
