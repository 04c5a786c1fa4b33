//! Periodically runs the isolation checks, the probes, and the repairs that the configuration allows.
//!
//! ```text
//! every round: scan ─► report at once ─► next scan, on schedule
//!                           └─► when the worker is free: remove orphans ─► repair ─► probe a few ─► scan, report
//! ```
//! Removals, repairs and probes may have to wait for a running step, a lock or the registry. They run in a separate
//! task, so they never delay a scan. That task also closes open partitions in the databases that were scanned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_database::Error;
use reeve_database::schema::privileges::partitions;
use reeve_domain::TenantId;
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use reeve_host::isolation::foreign;
use sqlx::Connection;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use tracing::{info, warn};

use crate::checks::isolation::{IsolationChecker, IsolationSchedule, TenantSource};
use crate::checks::prober::{ProbeResults, Prober};
use crate::credentials::CredentialSelector;
use crate::executor::StepExecutor;
use crate::hosting::Hosting;
use crate::records::RecordWriter;
use crate::repair;
use crate::repair::failed::FailedRepairs;
use crate::repair::orphans::OrphanReaper;

/// The pause between a repair and the next scan. PostgreSQL reloads its configuration files asynchronously.
const AFTER_REPAIR: Duration = Duration::from_millis(100);
/// The timeout for repairing one tenant. A repair may have to wait, for example while a step holds the tenant's lock.
/// A repair that times out is retried in a later round.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for closing one tenant's partitions, of which there may be thousands.
const PARTITIONS_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay between a promotion and the first scan. It gives the registry time to resend the steps that the promotion
/// interrupted, so that the scan does not report their half-done work.
const AFTER_PROMOTION: Duration = Duration::from_secs(2);

/// The tenants on this server. The agent learns of them from the registry's signed records, and from the steps that
/// have run here.
pub struct HostedTenants {
    pub records: RecordWriter,
    pub executor: Arc<StepExecutor>,
}

impl TenantSource for HostedTenants {
    fn known(&self) -> BTreeSet<TenantId> {
        let (mut known, mut gone) = (BTreeSet::new(), BTreeSet::new());
        let departed = self.records.departed();
        let placed = self.records.tenants().into_iter().filter(|(id, _)| !departed.contains(id));
        for (id, is_gone) in placed.chain(self.executor.ordered()) {
            match is_gone {
                true => gone.insert(id),
                false => known.insert(id),
            };
        }
        &known - &gone
    }

    fn gone(&self) -> BTreeSet<TenantId> {
        let all = self.records.tenants().into_iter();
        all.filter(|(_, is_gone)| *is_gone).map(|(id, _)| id).collect()
    }

    fn departed(&self) -> BTreeSet<TenantId> {
        self.records.departed()
    }

    fn credential_version(&self, tenant: &TenantId) -> Option<u64> {
        Some(self.records.tenant_summary(tenant)?.credential_version)
    }

    fn touched_since(&self, since: Instant) -> BTreeSet<TenantId> {
        self.executor.touched_since(since)
    }
}

/// Runs rounds of the isolation check whenever the instance is the primary.
pub async fn run(checker: IsolationChecker, executor: Arc<StepExecutor>, tenants: Arc<dyn TenantSource>) {
    let hosting = executor.hosting.clone();
    let mut delay = Duration::ZERO;
    loop {
        let term = async {
            tokio::time::sleep(delay).await;
            run_rounds(checker.clone(), executor.clone(), tenants.clone()).await;
        };
        hosting.while_primary(term).await;
        checker.reset();
        executor.forget_orders();
        hosting.wait_until_primary().await;
        delay = AFTER_PROMOTION;
    }
}

async fn run_rounds(checker: IsolationChecker, executor: Arc<StepExecutor>, tenants: Arc<dyn TenantSource>) {
    let plan = checker.plan();
    let mut ticks = tokio::time::interval(plan.every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let reaper = OrphanReaper::new(plan.every, plan.reap_after, plan.allowed.clone());
    let scanner = Arc::new(Scanner {
        checker,
        hosting: executor.hosting.clone(),
        schedule: tokio::sync::Mutex::default(),
        probed: Mutex::default(),
        visited: Mutex::default(),
    });
    let worker = Arc::new(tokio::sync::Mutex::new(RepairWorker {
        scanner: scanner.clone(),
        executor,
        tenants,
        prober: Prober::default(),
        next_probe: Instant::now(),
        reaper,
        failed_repairs: FailedRepairs::default(),
    }));
    // Dropping this future drops the `JoinSet`, which cancels any repair in progress.
    let mut work = JoinSet::new();
    loop {
        ticks.tick().await;
        while work.try_join_next().is_some() {}
        // If a repair is still running, this scan may see it half done. In that case, report the scan's findings, but
        // do not start another repair for them.
        let free = worker.clone().try_lock_owned().ok();
        let accepted = scanner.checker.accepted_findings();
        let found = scanner.check().await;
        if let Some(mut worker) = free {
            work.spawn(async move { worker.act_on(&found, accepted.as_ref()).await });
        }
    }
}

/// Runs scans, one at a time.
struct Scanner {
    checker: IsolationChecker,
    hosting: Hosting,
    schedule: tokio::sync::Mutex<IsolationSchedule>,
    probed: Mutex<ProbeResults>,
    /// The tenants whose databases were checked since the worker last looked for open partitions.
    visited: Mutex<BTreeSet<TenantId>>,
}

impl Scanner {
    /// Runs one round, and queues its report before any repair begins. Returns the findings.
    async fn check(&self) -> Vec<ObservedFinding> {
        let mut schedule = self.schedule.lock().await;
        let mut round = match self.checker.round(&mut schedule).await {
            Ok(round) => round,
            // A failed scan neither opens nor closes findings, so nothing is reported.
            Err(error) => {
                warn!(%error, "the isolation check did not complete");
                // The scan may have failed because an edited configuration file locks the agent out. So check the
                // configuration files anyway. The agent can repair them without connecting to PostgreSQL.
                return match self.hosting.own() {
                    Some(host) => foreign(host).await,
                    None => Vec::new(),
                };
            }
        };
        let (leaks, verdicts) = self.probed.lock().take(&round.scope.half_done);
        round.found.extend(leaks);
        round.scope.probed.extend(verdicts);
        self.visited.lock().extend(round.scope.inside.iter().cloned());
        let found = round.found.clone();
        self.checker.report(round);
        found
    }
}

/// Acts on a scan's findings: removes leftovers, repairs, and probes.
struct RepairWorker {
    scanner: Arc<Scanner>,
    executor: Arc<StepExecutor>,
    tenants: Arc<dyn TenantSource>,
    prober: Prober,
    next_probe: Instant,
    reaper: OrphanReaper,
    failed_repairs: FailedRepairs,
}

impl RepairWorker {
    /// Runs the removals, repairs and probes, which may have to wait for a step, a lock or the registry. `accepted`
    /// has the findings that the registry had stored when the scan began.
    async fn act_on(&mut self, found: &[ObservedFinding], accepted: Option<&BTreeSet<ObservedFinding>>) {
        let mut gone = self.tenants.gone();
        gone.retain(|tenant| !self.executor.hosting.server().is_adopted(tenant));
        let due = self.reaper.due(found, &gone, accepted, Instant::now());
        let reaped = self.reap(due).await;
        let repaired = self.repair_all(found).await;
        // Probe last, so that a probe does not report a leak that this round repairs.
        let probed = self.probe().await;
        if reaped || repaired || probed {
            // Scan again, to report the result at once. The next round retries any repair that failed.
            tokio::time::sleep(AFTER_REPAIR).await;
            self.scanner.check().await;
        }
        self.close_partitions().await;
    }

    /// Closes the partitions that neither a migration nor the event trigger has closed: in a tenant from an earlier
    /// release, or on a server that allows no event triggers.
    async fn close_partitions(&self) {
        let server = self.executor.hosting.server();
        let visited = std::mem::take(&mut *self.scanner.visited.lock());
        for tenant in visited {
            if self.tenants.touched_since(Instant::now()).contains(&tenant) {
                continue;
            }
            let database = server.database(&tenant);
            let closing = async {
                let mut session = server.control(&database).await?;
                let is_exposed = partitions::need_protection(server, &mut session).await?;
                let _ = session.close().await;
                if is_exposed {
                    self.executor.with_tenant_lock(&tenant, partitions::protect(server, &database)).await?;
                    info!(%tenant, "closed the partitions of tables with restricted access");
                }
                Ok::<_, Error>(())
            };
            let closed = tokio::time::timeout(PARTITIONS_TIMEOUT, closing).await;
            if let Err(error) = closed.unwrap_or_else(|_| Err(Error::retry("BUSY", "it took too long"))) {
                warn!(%tenant, %error, "cannot check or close partitions; the agent keeps trying");
            }
        }
    }

    /// Removes the leftovers of these deleted tenants. Returns whether it removed any.
    async fn reap(&mut self, due: Vec<TenantId>) -> bool {
        let mut changed = false;
        for tenant in due {
            match self.executor.reap(&tenant).await {
                Ok(proof) => {
                    info!(%tenant, proof = proof.join("; "), "removed the leftovers of a deleted tenant");
                    changed = true;
                }
                Err(error) => {
                    warn!(%tenant, %error, "cannot remove the leftovers of a deleted tenant");
                    self.reaper.note_failure(&tenant, Instant::now());
                }
            }
        }
        changed
    }

    /// Repairs each finding whose rule is listed in the setting `isolation.repair`. Returns whether it changed
    /// anything.
    async fn repair_all(&mut self, found: &[ObservedFinding]) -> bool {
        let checker = &self.scanner.checker;
        let plan = checker.plan();
        let found = found.iter().filter(|found| plan.repair.contains(&found.rule));
        let found: Vec<&ObservedFinding> = found.collect();
        for one in self.failed_repairs.note(&found, |one| checker.is_open(one)) {
            let tenant = one.tenant.as_ref().map(ToString::to_string).unwrap_or_default();
            warn!(
                rule = one.rule.code(),
                tenant,
                subject = one.subject,
                "a finding came back after its automatic repair; an operator must investigate"
            );
        }
        let mut broken: BTreeMap<Option<&TenantId>, BTreeSet<Rule>> = BTreeMap::new();
        for found in found {
            // All tenants share one `pg_hba.conf`, so it is repaired once for the instance.
            let tenant = found.tenant.as_ref().filter(|_| found.rule != Rule::Hba);
            broken.entry(tenant).or_default().insert(found.rule);
        }
        let mut changed = false;
        for (tenant, rules) in &broken {
            let repaired = match tenant {
                None => repair::instance(&self.executor.hosting, &plan.allowed, rules).await,
                Some(tenant) => self.repair_tenant(tenant, rules).await,
            };
            let codes: Vec<&str> = rules.iter().map(|rule| rule.code()).collect();
            let tenant = tenant.map(ToString::to_string).unwrap_or_default();
            match repaired {
                Ok(true) => {
                    info!(tenant, rules = codes.join(" "), "repaired isolation findings");
                    changed = true;
                }
                Ok(false) => {}
                Err(error) => warn!(tenant, rules = codes.join(" "), %error, "repair failed"),
            }
        }
        changed
    }

    async fn repair_tenant(&self, tenant: &TenantId, rules: &BTreeSet<Rule>) -> Result<bool, Error> {
        let executor = &self.executor;
        let login = match rules.contains(&Rule::Password) {
            true => {
                let fetched = executor.credentials.fetch(tenant, CredentialSelector::InForce).await;
                Some(fetched.map_err(|error| Error::retry("CREDENTIAL", error))?)
            }
            false => None,
        };
        let allowed = &self.scanner.checker.plan().allowed;
        let repairing = repair::tenant(&executor.hosting, allowed, tenant, rules, login.as_ref());
        let result = tokio::time::timeout(REPAIR_TIMEOUT, executor.with_tenant_lock(tenant, repairing)).await;
        result.unwrap_or_else(|_| {
            Err(Error::retry("BUSY", "a step is running on the tenant, or a lock is held"))
        })
    }

    /// Probes the next few tenants. If a step has already verified a tenant's isolation, that counts as a passed probe.
    /// Returns whether the set of tenants with an open finding has changed. The caller reports such a change at once.
    async fn probe(&mut self) -> bool {
        let open = self.prober.open().clone();
        for tenant in self.executor.take_proved() {
            let mut results = self.scanner.probed.lock();
            self.prober.note(&tenant, Ok(()), &mut results);
        }
        let busy = self.tenants.touched_since(Instant::now());
        let (plan, now) = (self.scanner.checker.plan(), Instant::now());
        let mut many = 0;
        if now >= self.next_probe {
            // Rounds do not end exactly on time, so probe in the round that is nearest to the due time.
            self.next_probe = now + plan.probe_every.saturating_sub(plan.every / 2);
            many = plan.probes;
        }
        for tenant in self.prober.next(&self.tenants.known(), &busy, many) {
            if let Some(probed) = self.executor.probe(&tenant).await {
                let mut results = self.scanner.probed.lock();
                self.prober.note(&tenant, probed, &mut results);
            }
        }
        *self.prober.open() != open
    }
}
