//! Executes the steps that the registry orders. For each order, the executor checks the epoch and the journal, runs
//! the step, writes the result to the journal, and reports the result.
//!
//! Tenants are processed concurrently, up to a limit. The steps of one tenant run strictly in sequence.

mod attempts;
pub mod fence;
pub mod journal;
pub mod progress;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use reeve_client::grpc::Api;
use reeve_convert::time::length;
use reeve_database::error::UNEXPECTED_RESULT;
use reeve_database::identifiers::{Ident, RoleSuffix};
use reeve_database::isolation::{AllowedObjects, privileges};
use reeve_database::mutant;
use reeve_database::progress::Progress;
use reeve_database::provision::database_settings::allows_large_objects;
use reeve_database::provision::{ADOPTED, tenant_roles};
use reeve_database::roles::migrator;
use reeve_database::schema::Channel;
use reeve_database::tenant::{Slot, TenantSpec};
use reeve_database::{Error, marks};
use reeve_domain::TenantId;
use reeve_domain::machine::operation::Goal;
use reeve_domain::values::Cidr;
use reeve_host::failpoint::{self, Failpoint};
use reeve_host::members::standbys;
use reeve_host::outcome::Outcome;
use reeve_proto::v1::step_key::Direction;
use reeve_proto::v1::step_report::Outcome as WireOutcome;
use reeve_proto::v1::{StepKey, StepOrder, StepReport};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;
use tracing::{info, warn};

use self::attempts::LatestAttempts;
use self::fence::{EpochCheck, Fence};
use self::journal::Journal;
use self::progress::ProgressBoard;
use crate::channels::folders;
use crate::channels::pushed::PushedChannels;
use crate::credentials::{CredentialSelector, CredentialSource, Login};
use crate::hosting::{BLOCKED, Hosting};
use crate::panics;
use crate::steps::kind::{Lock, RunsOn, StepKind, Timeout};
use crate::steps::tenant_lock::{ReadOnlyGuard, StepEndGuard, TenantLock};
use crate::steps::{self, Context, backup};

/// The maximum number of tenants on which steps run at once.
const TENANTS_MAX: usize = 64;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
const PROBE_MAX: Duration = Duration::from_secs(30);
/// The pause between retries while PostgreSQL is unavailable.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The pause between attempts on a full disk. It is long, because each attempt may use up the last free space.
const DISK_PAUSE: Duration = Duration::from_secs(10);
/// How long a step's report waits for the tenant's personal logins.
const LOGINS_WAIT: Duration = Duration::from_secs(20);

/// Asks to set up a tenant's personal logins now. Dropping the request answers it.
pub(crate) struct LoginRequest {
    pub tenant: TenantId,
    _answer: oneshot::Sender<()>,
}

/// Executes step orders.
pub struct StepExecutor {
    pub hosting: Hosting,
    pub journal: Journal,
    pub fence: Fence,
    pub schemas: BTreeMap<String, PathBuf>,
    /// The latest check of the folders in `schemas`.
    pub folder_status: watch::Receiver<folders::Status>,
    pub pushed: Option<PushedChannels>,
    pub credentials: Arc<dyn CredentialSource>,
    pub allowed: AllowedObjects,
    pub progress: ProgressBoard,
    /// Set once the tasks for personal logins run.
    pub(crate) login_requests: OnceLock<mpsc::Sender<LoginRequest>>,
    backups: Option<backup::Services>,
    /// A lock for each operation, used by the steps that do not lock their tenant.
    operations: Mutex<HashMap<String, Weak<TenantLock>>>,
    permits: Semaphore,
    latest: LatestAttempts,
    tenants: Mutex<HashMap<TenantId, Arc<TenantLock>>>,
    /// The tenants for which this agent process has received orders. The value is true once a step has verified the
    /// tenant's complete removal.
    ordered: Mutex<BTreeMap<TenantId, bool>>,
    /// Tenants whose isolation a step has verified. They stay here until a round of the isolation check reports them.
    proved: Mutex<BTreeSet<TenantId>>,
}

/// Why an attempt failed.
struct StepFailure {
    outcome: WireOutcome,
    code: String,
    message: String,
}

impl StepFailure {
    fn failed(code: &str, message: impl ToString) -> StepFailure {
        StepFailure { outcome: WireOutcome::Failed, code: code.to_owned(), message: message.to_string() }
    }

    fn retry(code: &str, message: impl ToString) -> StepFailure {
        StepFailure { outcome: WireOutcome::Retry, code: code.to_owned(), message: message.to_string() }
    }

    fn superseded() -> StepFailure {
        StepFailure::retry("OVERTAKEN", "a newer step of this operation has superseded this one")
    }

    /// How long to pause before the step is retried within the same attempt. A step is retried if PostgreSQL is
    /// starting, stopping, unreachable, or out of connections or disk space.
    ///
    /// Returns `None` if the error has another cause, or if a retry may do harm. The attempt then fails.
    fn pause(&self, kind: StepKind) -> Option<Duration> {
        if self.outcome != WireOutcome::Retry {
            return None;
        }
        match self.code.as_str() {
            "CONNECTION" | "SCHEMA_FETCH" | "57P01" | "57P02" | "57P03" => Some(RETRY_PAUSE),
            code if code.starts_with("08") => Some(RETRY_PAUSE),
            // An object was dropped while a query read it.
            UNEXPECTED_RESULT => Some(RETRY_PAUSE),
            // Too many connections. A probe is not retried, because it uses the tenant's own login. The tenant's
            // services may use all of that login's connections indefinitely.
            "53300" if kind.goal() != Goal::Probe => Some(RETRY_PAUSE),
            // A full disk or an I/O error. A step that runs migration files is not retried, because those files may
            // be filling the disk.
            "53100" | "58030" if !kind.runs_files(false) => Some(DISK_PAUSE),
            _ => None,
        }
    }
}

impl From<Error> for StepFailure {
    fn from(error: Error) -> StepFailure {
        match error.is_permanent() {
            true => StepFailure::failed(error.code(), &error),
            false => StepFailure::retry(error.code(), &error),
        }
    }
}

impl StepExecutor {
    pub fn new(
        hosting: impl Into<Hosting>,
        journal: Journal,
        fence: Fence,
        schemas: BTreeMap<String, PathBuf>,
        credentials: Arc<dyn CredentialSource>,
        allowed: AllowedObjects,
    ) -> StepExecutor {
        let permits = Semaphore::new(TENANTS_MAX);
        StepExecutor {
            hosting: hosting.into(),
            journal,
            fence,
            schemas,
            folder_status: watch::channel(folders::Status::new()).1,
            pushed: None,
            credentials,
            allowed,
            progress: ProgressBoard::default(),
            login_requests: OnceLock::new(),
            backups: None,
            operations: Mutex::default(),
            permits,
            latest: LatestAttempts::default(),
            tenants: Mutex::default(),
            ordered: Mutex::default(),
            proved: Mutex::default(),
        }
    }

    /// Fetches pushed channels through `api`, and starts checking the agent's own folders.
    pub fn with_channels(mut self, api: Api) -> io::Result<StepExecutor> {
        self.folder_status = folders::watch(self.schemas.clone())?;
        self.pushed = Some(PushedChannels::new(api));
        Ok(self)
    }

    /// Enables the steps that back up and restore.
    pub fn with_backups(mut self, services: backup::Services) -> StepExecutor {
        self.backups = Some(services);
        self
    }

    /// Executes one order, or returns its journaled report. If this returns an error, the caller must send no report.
    /// Every success that is reported is in the journal.
    pub async fn perform(&self, kind: StepKind, order: &StepOrder) -> io::Result<StepReport> {
        let Some(key) = &order.key else {
            return Err(io::Error::other("the step has no key"));
        };
        let limit = limit_of(order);
        // Stop retrying disk writes before the step times out in the registry, so that there is still time to report
        // the failure.
        let retry_until = Instant::now() + limit - limit / 6;
        let checked = retry_write(retry_until, || self.fence.check_epoch(&order.group, order.epoch)).await;
        let epoch_check = match checked {
            Ok(epoch_check) => epoch_check,
            Err(error) => return Ok(report(order, Err(not_saved("the new epoch", &error)))),
        };
        if let EpochCheck::Older { known } = epoch_check {
            return Err(io::Error::other(format!(
                "rejected a step from epoch {}: the agent has seen epoch {known} of group {}",
                order.epoch, order.group
            )));
        }
        // Reuse a journaled report only if it is from this epoch, because the registry would ignore any other report.
        // Otherwise run the step again, which is safe.
        if let Some(report) = self.journal.recall(key).filter(|report| report.epoch == order.epoch) {
            return Ok(report);
        }
        let undo_begun = self.journal.has_begun_undo(&key.operation_id, order.epoch);
        if !self.latest.note(key, order.epoch, undo_begun) {
            return Err(io::Error::other("a newer step of this operation has superseded this one"));
        }
        let execution = async {
            let result = panics::contain(self.execute(kind, order, key)).await;
            if matches!(result, Some(Ok(_))) && key.direction() != Direction::Undo {
                self.wait_for_logins(kind.goal(), order).await;
            }
            let why = "the agent panicked in this step; its log shows where";
            result.unwrap_or_else(|| Err(StepFailure::retry("STEP_FAILED", why)))
        };
        let result = match kind.runs_on(&self.hosting) {
            RunsOn::AnyMember => Some(execution.await),
            RunsOn::Primary => self.hosting.while_primary(execution).await,
        };
        let result = result.unwrap_or_else(|| {
            let why = "this member is not the primary; the step will be repeated on the primary";
            Err(StepFailure::retry("NOT_PRIMARY", why))
        });
        let mut done = report(order, result);
        // The registry keeps only the last attempt's error. If this attempt succeeded after a failed attempt, copy
        // the earlier error into the report's `proof` lines, so that the error is not lost.
        if done.error.is_empty()
            && let Some(before) = self.journal.failed_before(key)
        {
            done.proof.insert(0, before);
        }
        if let Err(error) = retry_write(retry_until, || self.journal.record(&done)).await {
            // It is safe to report a failure even if the step succeeded, because the next attempt checks the actual
            // state.
            return Ok(report(order, Err(not_saved("the outcome", &error))));
        }
        failpoint::at(kind.name(), key.direction() == Direction::Undo, Failpoint::Journaled).await;
        Ok(done)
    }

    /// Lets the tenant's personal logins use its new database before the operation reports success. A restore ends with
    /// its swap. A move's target gets the logins only with the switch, and its one step after that drops a database.
    /// The caller must not hold the tenant's lock.
    async fn wait_for_logins(&self, goal: Goal, order: &StepOrder) {
        let is_due = matches!(goal, Goal::SwapDatabase | Goal::DropSideDatabase);
        let (true, Some(requests), Ok(spec)) = (is_due, self.login_requests.get(), spec(order)) else {
            return;
        };
        let (answer, answered) = oneshot::channel();
        let asking = async {
            // A failure drops the request, which ends the wait.
            let _ = requests.send(LoginRequest { tenant: spec.id.clone(), _answer: answer }).await;
            let _ = answered.await;
        };
        if tokio::time::timeout(LOGINS_WAIT, asking).await.is_err() {
            warn!(tenant = %spec.id, "the tenant's personal logins are not set up yet; the agent keeps trying");
        }
    }

    /// Runs `work` while no step runs on the tenant.
    pub async fn with_tenant_lock<T>(&self, tenant: &TenantId, work: impl Future<Output = T>) -> T {
        let tenant_lock = self.tenants.lock().entry(tenant.clone()).or_default().clone();
        let _guard = tenant_lock.mutex.lock().await;
        let _step_end = StepEndGuard(&tenant_lock);
        work.await
    }

    /// Runs `work` while no step runs on the tenant. The isolation check does not count `work` as a change to the
    /// tenant.
    pub(crate) async fn with_tenant_lock_read_only<T>(
        &self,
        tenant: &TenantId,
        work: impl Future<Output = T>,
    ) -> T {
        let tenant_lock = self.tenants.lock().entry(tenant.clone()).or_default().clone();
        let _guard = tenant_lock.mutex.lock().await;
        let _read_only = ReadOnlyGuard::begin(&tenant_lock);
        work.await
    }

    /// Takes the tenant's lock, and probes the tenant's isolation with its current login. Returns `None` if the tenant
    /// cannot be probed: it has no login or no HBA rules, it is blocked, or it is still moving here.
    ///
    /// On an external server, this reads the login's privileges instead, so that the provider's log gets no errors.
    pub async fn probe(&self, tenant: &TenantId) -> Option<Result<(), Error>> {
        let logins = self.hosting.desired_logins().checksums();
        let has = |ending| logins.contains_key(Ident::role(tenant, ending).as_str());
        if !has(RoleSuffix::A) && !has(RoleSuffix::B) {
            return None;
        }
        if !self.hosting.has_rules(tenant) {
            return None;
        }
        let probe = async {
            if self.hosting.external().is_some() {
                self.proved.lock().remove(tenant);
                return privileges::check(self.hosting.server(), tenant).await;
            }
            let fetched = self.credentials.fetch(tenant, CredentialSelector::InForce).await;
            let login = fetched.map_err(|error| Error::retry("CREDENTIAL", error))?;
            let tenant = TenantSpec {
                large_objects: allows_large_objects(self.hosting.server(), tenant).await?,
                ..unplaced(tenant, login.slot)
            };
            let progress = Progress::default();
            let context = self.context(&tenant, Some(&login), &progress);
            let probed = steps::forward(Goal::Probe, &context).await.map(drop);
            // This probe's result replaces the result of any earlier probe step.
            self.proved.lock().remove(&tenant.id);
            probed
        };
        let limited = tokio::time::timeout(PROBE_MAX, self.with_tenant_lock_read_only(tenant, probe));
        let timed_out = |_| Err(Error::retry("TIMEOUT", "the probe timed out"));
        let probed = limited.await.unwrap_or_else(timed_out);
        match probed.as_ref().map_err(Error::code) {
            Err(BLOCKED) => None,
            // The tenant is still moving here. Until the move ends, only the move's steps can fetch its password.
            Err("CREDENTIAL") if self.credentials.is_gone(tenant).await == Ok(true) => None,
            _ => Some(probed),
        }
    }

    /// Removes a deleted tenant's leftovers with the same steps as offboarding, and verifies the removal.
    ///
    /// First confirms with the registry that the tenant is gone, because a registry that was restored from a snapshot
    /// may have the tenant again. Removes nothing if the tenant's roles own objects outside the tenant's database,
    /// because those objects would be dropped with the roles. Never touches an adopted tenant.
    pub async fn reap(&self, tenant: &TenantId) -> Result<Vec<String>, Error> {
        let spec = unplaced(tenant, Slot::A);
        let progress = Progress::default();
        let context = self.context(&spec, None, &progress);
        let reaping = async {
            match self.credentials.is_gone(tenant).await {
                Ok(true) => {}
                Ok(false) => {
                    return Err(Error::permanent(
                        "PLACED",
                        "the registry still has this tenant on this server",
                    ));
                }
                Err(error) => return Err(Error::retry("REGISTRY", error)),
            }
            self.hosting.server().load_adopted().await?;
            if self.hosting.server().is_adopted(tenant) {
                return Err(Error::permanent(ADOPTED, "the tenant's database was adopted"));
            }
            let mut proof = Vec::new();
            for step in [Goal::CloseDoors, Goal::DropDatabase, Goal::DropRoles, Goal::ProveAbsence] {
                tenant_roles::own_nothing_elsewhere(self.hosting.server(), tenant).await?;
                let (Outcome::Done(done) | Outcome::AlreadyTrue(done)) =
                    steps::forward(step, &context).await?;
                proof.extend(done.lines);
            }
            Ok(proof)
        };
        let limited = tokio::time::timeout(TIMEOUT_DEFAULT, self.with_tenant_lock(tenant, reaping));
        let timed_out = |_| Err(Error::retry("TIMEOUT", "it timed out"));
        limited.await.unwrap_or_else(timed_out)
    }

    /// The tenants for which this agent process has received orders. The value is true if a step has since verified
    /// that the tenant is gone.
    pub fn ordered(&self) -> BTreeMap<TenantId, bool> {
        self.ordered.lock().clone()
    }

    /// Clears the tenants that [`Self::ordered`] and [`Self::take_proved`] return. Call this when another member of
    /// the group may have changed those tenants.
    pub fn forget_orders(&self) {
        self.ordered.lock().clear();
        self.proved.lock().clear();
    }

    /// Tenants whose isolation a step has verified since the last call.
    pub fn take_proved(&self) -> BTreeSet<TenantId> {
        std::mem::take(&mut *self.proved.lock())
    }

    /// Tenants on which a step ran at any time after `since`.
    pub fn touched_since(&self, since: Instant) -> BTreeSet<TenantId> {
        let tenants = self.tenants.lock();
        let touched = tenants
            .iter()
            .filter(|(_, tenant_lock)| tenant_lock.is_being_modified() || *tenant_lock.ended.lock() >= since);
        let pitr = self.backups.iter().flat_map(|services| &services.pitr);
        let arrivals = pitr.flat_map(|pitr| pitr.arrivals());
        touched.map(|(id, _)| id.clone()).chain(arrivals).collect()
    }

    async fn execute(
        &self,
        kind: StepKind,
        order: &StepOrder,
        key: &StepKey,
    ) -> Result<Outcome, StepFailure> {
        let tenant = spec(order)?;
        let undo = key.direction() == Direction::Undo;
        wait_until_due(order).await;

        let lock = kind.lock(order.input.as_ref());
        // An order to erase a tenant does not imply that the tenant is hosted here. Erasure also runs on groups that
        // merely have access to one of the tenant's backup stores.
        if lock == Lock::Tenant && kind.goal() != Goal::EraseTenant {
            self.ordered.lock().insert(tenant.id.clone(), false);
        }
        let queue = self.lock_for(lock, key, &tenant.id);
        let _guard = queue.mutex.lock().await;
        let _step_end = StepEndGuard(&queue);
        // While this attempt waited, the operation may have started a rollback or another attempt.
        if !self.latest.is(key, order.epoch) {
            return Err(StepFailure::superseded());
        }
        let Ok(permit) = self.permits.acquire().await else {
            return Err(StepFailure::retry("STOPPING", "the agent is stopping"));
        };
        let _permit = (!kind.may_run_for_days()).then_some(permit);
        let (limit, progress) = (limit_of(order), self.progress.of(key));
        failpoint::at(kind.name(), undo, Failpoint::Before).await;
        if key.step == 0 && key.attempt == 1 {
            mutant::panic_if_active(mutant::PANIC_IN_STEP);
        }
        if let Some(host) = self.hosting.own() {
            host.auditing().add_requester(&key.operation_id, &order.requester, limit);
        }
        let work = self.run_with_retries(kind, order, &tenant, undo, limit, &progress);
        let result = tokio::select! {
            result = marks::for_operation(&key.operation_id, work) => result,
            () = self.latest.superseded(key, order.epoch), if kind.spec().lock != Lock::Tenant => {
                Err(StepFailure::superseded())
            }
            // A step that locks the tenant normally finishes within a minute, so the next attempt just waits for it.
            // A step that runs migration files can take much longer, so cancel it.
            () = self.latest.superseded(key, order.epoch), if kind.runs_files(undo) => {
                Err(self.give_up(&tenant.id).await)
            }
        };
        if result.is_ok() {
            self.note_reached(kind.goal(), undo, &tenant.id);
        }
        failpoint::at(kind.name(), undo, Failpoint::After).await;
        result
    }

    fn lock_for(&self, lock: Lock, key: &StepKey, tenant: &TenantId) -> Arc<TenantLock> {
        match lock {
            Lock::Tenant => self.tenants.lock().entry(tenant.clone()).or_default().clone(),
            // The isolation check skips the shadow database while this lock is held.
            Lock::Shadow => self.tenants.lock().entry(self.hosting.server().shadow_id()).or_default().clone(),
            Lock::Operation => {
                let mut operations = self.operations.lock();
                operations.retain(|_, lock| lock.strong_count() > 0);
                let entry = operations.entry(key.operation_id.clone()).or_default();
                let lock = entry.upgrade().unwrap_or_default();
                *entry = Arc::downgrade(&lock);
                lock
            }
        }
    }

    /// Records what the isolation check needs to know about a successful step.
    fn note_reached(&self, goal: Goal, undo: bool, tenant: &TenantId) {
        match goal {
            // Record that the tenant was removed. Otherwise the isolation check would treat it as missing until the
            // registry reports it as deleted.
            Goal::ProveAbsence => drop(self.ordered.lock().insert(tenant.clone(), true)),
            // A successful move drops the roles on the source group, and a failed move drops them on the target
            // group. Either way, the tenant is on another group.
            Goal::DropRoles | Goal::RemoveCopy => drop(self.ordered.lock().remove(tenant)),
            Goal::CreateRoles | Goal::AdoptDatabase if undo => drop(self.ordered.lock().remove(tenant)),
            Goal::Probe if !undo => drop(self.proved.lock().insert(tenant.clone())),
            _ => {}
        }
    }

    /// Terminates the session that still runs a tenant's migration file, so that it does not race the next step.
    async fn give_up(&self, tenant: &TenantId) -> StepFailure {
        let ending = tokio::time::timeout(TIMEOUT_DEFAULT, migrator::disable(self.hosting.server(), tenant));
        if !matches!(ending.await, Ok(Ok(()))) {
            warn!("the session of an abandoned step may still be running");
        }
        StepFailure::superseded()
    }

    /// Runs a step. While PostgreSQL is down, starting, or out of connections or disk space, retries the step until
    /// shortly before its timeout. These retries all belong to the same attempt.
    async fn run_with_retries(
        &self,
        kind: StepKind,
        order: &StepOrder,
        tenant: &TenantSpec,
        undo: bool,
        limit: Duration,
        progress: &Progress,
    ) -> Result<Outcome, StepFailure> {
        let began = Instant::now();
        // Report a failure before the registry times the step out.
        let retry_until = began + limit - limit / 6;
        loop {
            let tried_at = Instant::now();
            let mut result = tokio::select! {
                biased;
                result = Box::pin(self.step(kind, order, tenant, undo, progress)) => result,
                () = progress.stalled(began, limit) => {
                    let what = match kind.spec().timeout {
                        Timeout::NoProgress => "made no progress",
                        Timeout::Total => "did not finish",
                    };
                    Err(StepFailure::retry("TIMEOUT", format!("{what} within {} s", limit.as_secs())))
                }
            };
            if let Err(failure) = &mut result
                && self.hosting.is_outage(&failure.code, tried_at).await
            {
                *failure = StepFailure::retry("CONNECTION", &failure.message);
            }
            let pause = match &result {
                Ok(_) => None,
                Err(failure) => failure.pause(kind),
            };
            match pause {
                Some(pause) if Instant::now() + pause < retry_until => tokio::time::sleep(pause).await,
                _ => return result,
            }
        }
    }

    /// The context for a step that the agent runs without an order.
    pub(crate) fn context<'a>(
        &'a self,
        tenant: &'a TenantSpec,
        login: Option<&'a Login>,
        progress: &'a Progress,
    ) -> Context<'a> {
        Context {
            hosting: &self.hosting,
            tenant,
            login,
            schemas: &self.schemas,
            pushed: None,
            allowed: &self.allowed,
            timeout: Duration::ZERO,
            leaked: false,
            ends_all: false,
            may_drop_adopted: false,
            input: None,
            attempt: None,
            backups: self.backups.as_ref(),
            progress,
            tenant_lock: None,
        }
    }

    async fn step(
        &self,
        kind: StepKind,
        order: &StepOrder,
        tenant: &TenantSpec,
        undo: bool,
        progress: &Progress,
    ) -> Result<Outcome, StepFailure> {
        if !undo {
            self.hosting.check_supported(kind.goal(), tenant)?;
        }
        let login = match steps::needs(kind.goal(), undo, tenant) {
            Some(wanted) => {
                let fetched = self.credentials.fetch(&tenant.id, wanted).await;
                Some(fetched.map_err(|e| StepFailure::retry("CREDENTIAL", e))?)
            }
            None => None,
        };
        let pushed = self.pushed_channel(kind, order, undo).await;
        let tenant_lock = (kind.goal() == Goal::Maintain)
            .then(|| self.tenants.lock().entry(tenant.id.clone()).or_default().clone());
        let context = Context {
            pushed: pushed.map_err(StepFailure::from)?,
            timeout: limit_of(order) / 3,
            leaked: order.leaked,
            ends_all: order.ends_all,
            may_drop_adopted: !undo && order.tenant.as_ref().is_some_and(|tenant| tenant.may_drop_adopted),
            input: order.input.as_ref(),
            attempt: order.key.as_ref().map(|key| (key, order.epoch)),
            tenant_lock: tenant_lock.as_deref(),
            ..self.context(tenant, login.as_ref(), progress)
        };
        if let Some(database) = adopted_name(kind.goal(), order) {
            self.hosting.server().note_adopted(&tenant.id, Some(database));
        }
        steps::recreate_if_lost(kind.goal(), undo, &context, &*self.credentials).await?;
        if !undo {
            steps::adoption::catch_up(kind.goal(), &context).await?;
        }
        let outcome = match (undo, order.drop_slots) {
            (true, _) => steps::undo(kind.goal(), &context).await?,
            (false, Some(may_drop)) => steps::slots::forward(kind.goal(), &context, may_drop).await?,
            (false, None) => steps::forward(kind.goal(), &context).await?,
        };
        if self.hosting.has_standbys() && kind.spec().waits_for_quorum {
            standbys::wait_for_quorum(self.hosting.server()).await?;
        }
        Ok(outcome)
    }

    /// Fetches the tenant's migration files, if the step needs them and the channel was pushed to the registry.
    async fn pushed_channel(
        &self,
        kind: StepKind,
        order: &StepOrder,
        undo: bool,
    ) -> Result<Option<Arc<Channel>>, Error> {
        let tenant =
            order.tenant.as_ref().filter(|tenant| kind.needs_files(undo) && tenant.schema_revision > 0);
        let (Some(tenant), Some(pushed)) = (tenant, &self.pushed) else {
            return Ok(None);
        };
        Ok(Some(pushed.get(&tenant.schema_channel, tenant.schema_revision).await?))
    }
}

/// The name of the tenant's adopted database, if the step should use it. The steps that begin or end an adoption must
/// not: the database is not the tenant's yet, or is no longer. They go by the record on the server.
fn adopted_name(goal: Goal, order: &StepOrder) -> Option<&str> {
    let begins_or_ends = matches!(
        goal,
        Goal::CreateRoles
            | Goal::TakeOverDatabase
            | Goal::ReturnDatabase
            | Goal::DropRoles
            | Goal::ProveAbsence
            | Goal::EraseTenant
    );
    let name = order.tenant.as_ref()?.adopted_database.as_str();
    (!begins_or_ends && !name.is_empty()).then_some(name)
}

/// How long the step may take.
fn limit_of(order: &StepOrder) -> Duration {
    order.timeout.as_ref().and_then(length).unwrap_or(TIMEOUT_DEFAULT)
}

/// Retries a write until the deadline, since a full disk may get free space again.
async fn retry_write<T>(until: Instant, mut keep: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut is_first = true;
    loop {
        match keep() {
            Err(error) if Instant::now() < until => {
                if std::mem::take(&mut is_first) {
                    warn!(%error, "cannot write to the agent's disk; retrying");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            kept => return kept,
        }
    }
}

fn not_saved(what: &str, error: &io::Error) -> StepFailure {
    StepFailure::retry("AGENT_DISK", format!("{what} cannot be written to the agent's disk: {error}"))
}

/// Waits until the time in the order's `not_before` field, which comes from the registry's clock. The wait is needed
/// because the registry sends the order for a retry a little early.
async fn wait_until_due(order: &StepOrder) {
    let Some(due) = &order.not_before else {
        return;
    };
    let due = Duration::new(due.seconds.max(0) as u64, due.nanos.max(0) as u32);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    // Clocks may disagree, so cap the wait at the longest pause that the registry ever asks for.
    tokio::time::sleep(due.saturating_sub(now).min(Duration::from_secs(30))).await;
}

fn spec(order: &StepOrder) -> Result<TenantSpec, StepFailure> {
    let wire = order.tenant.as_ref().ok_or_else(|| StepFailure::failed("BAD_ORDER", "no tenant is given"))?;
    let id = TenantId::parse(&wire.tenant_id).map_err(|e| StepFailure::failed("BAD_ORDER", e))?;
    let allowlist = wire.allowlist_cidrs.iter().map(|c| Cidr::parse(c)).collect::<Result<Vec<_>, _>>();
    Ok(TenantSpec {
        id,
        slug: wire.slug.clone(),
        connection_limit: wire.connection_limit,
        allowlist: allowlist.map_err(|e| StepFailure::failed("BAD_ORDER", e))?,
        channel: wire.schema_channel.clone(),
        target_version: wire.schema_version,
        active_slot: if wire.active_slot == "b" { Slot::B } else { Slot::A },
        credential_version: wire.credential_version,
        locale: wire.locale.clone(),
        database_settings: wire.database_settings.clone().into_iter().collect(),
        large_objects: wire.large_objects,
    })
}

/// A spec for steps that need only the tenant's id and login.
pub(crate) fn unplaced(tenant: &TenantId, active_slot: Slot) -> TenantSpec {
    TenantSpec {
        id: tenant.clone(),
        slug: String::new(),
        connection_limit: 0,
        allowlist: Vec::new(),
        channel: String::new(),
        target_version: 0,
        active_slot,
        credential_version: 0,
        locale: String::new(),
        database_settings: Default::default(),
        large_objects: false,
    }
}

/// Builds the failure report for an order with a step that this agent does not recognize.
pub(crate) fn rejected(order: &StepOrder, error: Error) -> StepReport {
    report(order, Err(error.into()))
}

fn report(order: &StepOrder, result: Result<Outcome, StepFailure>) -> StepReport {
    let mut report = StepReport { key: order.key.clone(), epoch: order.epoch, ..Default::default() };
    let proof = match result {
        Ok(Outcome::Done(proof)) => {
            report.outcome = WireOutcome::Done as i32;
            proof
        }
        Ok(Outcome::AlreadyTrue(proof)) => {
            report.outcome = WireOutcome::AlreadyTrue as i32;
            proof
        }
        Err(failure) => {
            warn!(step = order.name, code = failure.code, error = failure.message, "step failed");
            report.outcome = failure.outcome as i32;
            report.code = failure.code;
            report.error = failure.message;
            return report;
        }
    };
    info!(step = order.name, "step completed");
    report.proof = proof.lines;
    report.result = proof.result;
    if let Some((version, checksum)) = proof.schema {
        report.schema_version = version;
        report.schema_checksum = checksum;
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transient_errors_are_retried_unless_a_retry_may_do_harm() {
        let pause = |code, step| StepFailure::retry(code, "no").pause(StepKind::parse(step).unwrap());
        for code in ["CONNECTION", "08006", "57P03", "53300"] {
            assert_eq!(pause(code, "migrate"), Some(RETRY_PAUSE), "{code}");
        }
        for code in ["53100", "58030"] {
            assert_eq!(pause(code, "create_database"), Some(DISK_PAUSE), "{code}");
            assert_eq!(pause(code, "migrate"), None, "{code}: the file may fill the disk");
        }
        assert_eq!(pause("53300", "probe"), None, "the login may stay at its connection limit");
        assert_eq!(pause("55P03", "create_roles"), None);
        assert_eq!(
            StepFailure::failed("CONNECTION", "no").pause(StepKind::parse("create_roles").unwrap()),
            None
        );
    }

    #[test]
    fn the_steps_that_begin_or_end_an_adoption_ignore_the_name_in_the_order() {
        let order = |name: &str| StepOrder {
            tenant: Some(reeve_proto::v1::TenantSpec {
                adopted_database: name.to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        };
        assert_eq!(adopted_name(Goal::Migrate, &order("")), None);
        for goal in [Goal::Migrate, Goal::SwapDatabase, Goal::SealDatabase, Goal::DropDatabase] {
            assert_eq!(adopted_name(goal, &order("Clinic A")), Some("Clinic A"), "{goal:?}");
        }
        for goal in [Goal::TakeOverDatabase, Goal::ReturnDatabase, Goal::DropRoles, Goal::ProveAbsence] {
            assert_eq!(adopted_name(goal, &order("Clinic A")), None, "{goal:?}");
        }
    }

    #[tokio::test]
    async fn a_read_only_lock_holder_does_not_count_as_a_change() {
        let tenant_lock = TenantLock::default();
        assert!(!tenant_lock.is_being_modified());
        let guard = tenant_lock.mutex.lock().await;
        assert!(tenant_lock.is_being_modified());
        let read_only = ReadOnlyGuard::begin(&tenant_lock);
        assert!(!tenant_lock.is_being_modified());
        drop(read_only);
        assert!(tenant_lock.is_being_modified(), "the holder is no longer read-only");
        drop(guard);
        assert!(!tenant_lock.is_being_modified());
    }
}
