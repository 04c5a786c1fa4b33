//! Maintenance runs: a vacuum, an analyze, a reindex or an integrity check over many tenants.
//!
//! ```text
//! waiting ──(its group has a free slot)──► running ──► done, failed or cancelled
//!    ▲◄──(another operation needed the database)──┘            │
//!    └◄──────────────(a retry, unless it is done)──────────────┘
//! ```
//! Each tenant gets one background operation. An integrity check is the exception: it needs no operation, because each
//! member's agent runs the check itself.

pub mod check;
mod command;
pub mod plan;
pub mod task;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

pub use self::command::{Begin, EndCheck, MaintenanceCommand, Manage, Start};
use crate::ids::{MaintenanceId, OperationId, Stamp, TenantId};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::schema::migration::migrate::LockLimits;
use crate::text::clip;

/// The maximum number of tenants in one run.
pub const TENANTS_MAX: usize = 20_000;
/// How many tenants can be maintained at once on one group. Maintenance and backups share a concurrency limit on
/// each server. This value is one below that limit, so that a backup can still run.
pub const PER_GROUP_MAX: u32 = crate::machine::operation::SHARED_PER_SERVER - 1;
/// The text that must be typed to confirm a job that blocks the application.
pub const CONFIRMATION: &str = "full";
const OPEN_MAX: usize = 64;
/// How many ended runs are kept in State.
const ENDED_MAX: usize = 50;
const DETAIL_BYTES_MAX: usize = 800;

/// What a run does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Vacuum,
    Analyze,
    Reindex,
    Check,
}

/// What to do in each database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Job {
    pub kind: Kind,
    pub freeze: bool,
    /// `VACUUM FULL`, or `REINDEX` without `CONCURRENTLY`.
    pub full: bool,
    /// A vacuum also analyzes.
    pub analyze: bool,
    /// The tables, as the user typed them. An empty list means all tables.
    pub tables: Vec<String>,
    pub cost_delay_ms: u32,
    pub locks: LockLimits,
}

/// One run. Each of its tenants is in exactly one of `waiting`, `running` and `results`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Run {
    pub id: MaintenanceId,
    pub job: Job,
    pub per_group: u32,
    pub waiting: OrdSet<TenantId>,
    /// The tenants being maintained, each with its operation. A check has no operation.
    pub running: OrdMap<TenantId, Option<OperationId>>,
    pub results: OrdMap<TenantId, TenantResult>,
    /// How many of the run's tenants have been deleted since the run started.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub deleted: u32,
    /// Warnings about leftovers of a preempted operation, such as invalid indexes. Each warning becomes part of the
    /// tenant's result, unless a later operation removes the leftovers.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub warnings: OrdMap<TenantId, String>,
    /// The run was cancelled, and has not been retried since.
    pub is_cancelled: bool,
    pub actor: String,
    pub started: Stamp,
    pub ended: Option<Stamp>,
}

/// How a tenant's maintenance ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TenantResult {
    pub outcome: Outcome,
    pub operation: Option<OperationId>,
    /// The error code. Empty unless the maintenance failed.
    pub code: String,
    pub detail: String,
}

/// Whether maintenance succeeded, failed or was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    Failed,
    Cancelled,
}

impl Kind {
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Vacuum => "vacuum",
            Kind::Analyze => "analyze",
            Kind::Reindex => "reindex",
            Kind::Check => "check",
        }
    }
}

impl Job {
    /// Whether an interruption can leave invalid indexes.
    pub fn is_concurrent_reindex(&self) -> bool {
        self.kind == Kind::Reindex && !self.full
    }

    /// The job as CLI arguments, such as `vacuum --freeze`.
    pub fn summary(&self) -> String {
        let flags = [(self.freeze, "--freeze"), (self.full, "--full"), (self.analyze, "--analyze")];
        let mut words = vec![self.kind.as_str()];
        words.extend(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| *flag));
        words.extend(self.tables.iter().flat_map(|table| ["--table", table.as_str()]));
        clip(&words.join(" "), DETAIL_BYTES_MAX)
    }
}

impl TenantResult {
    pub fn new(outcome: Outcome, code: &str, detail: &str) -> TenantResult {
        TenantResult {
            outcome,
            operation: None,
            code: code.to_owned(),
            detail: clip(detail, DETAIL_BYTES_MAX),
        }
    }

    fn cancelled() -> TenantResult {
        TenantResult::new(Outcome::Cancelled, "", "")
    }
}

impl Run {
    /// All of the run's tenants.
    pub fn tenants(&self) -> impl Iterator<Item = &TenantId> {
        let begun = self.running.keys().chain(self.results.keys());
        self.waiting.iter().chain(begun)
    }

    pub fn has(&self, tenant: &TenantId) -> bool {
        self.waiting.contains(tenant)
            || self.running.contains_key(tenant)
            || self.results.contains_key(tenant)
    }

    /// The run's tenant, if the run has exactly one.
    pub fn only_tenant(&self) -> Option<&TenantId> {
        let mut tenants = self.tenants();
        tenants.next().filter(|_| tenants.next().is_none())
    }

    pub fn count(&self, outcome: Outcome) -> usize {
        self.results.values().filter(|one| one.outcome == outcome).count()
    }

    /// The outcome of the whole run, or `None` if the run has not ended.
    pub fn outcome(&self) -> Option<Outcome> {
        self.ended?;
        let mut unfinished = [Outcome::Cancelled, Outcome::Failed].into_iter();
        let found = unfinished.find(|outcome| self.count(*outcome) > 0);
        Some(found.unwrap_or(Outcome::Done))
    }

    fn record(&mut self, tenant: &TenantId, mut result: TenantResult) {
        if let Some(warning) = self.warnings.remove(tenant) {
            let both = format!("{warning}; {}", result.detail);
            result.detail = clip(both.trim_end_matches("; "), DETAIL_BYTES_MAX);
        }
        self.waiting.remove(tenant);
        self.running.remove(tenant);
        self.results.insert(tenant.clone(), result);
    }

    /// Marks the run as cancelled. Each waiting tenant and each running integrity check gets the result `Cancelled`.
    fn stop(&mut self) {
        self.is_cancelled = true;
        let checks = self.running.iter().filter(|(_, operation)| operation.is_none());
        let tenants = self.waiting.iter().chain(checks.map(|(tenant, _)| tenant));
        for tenant in tenants.cloned().collect::<Vec<_>>() {
            self.record(&tenant, TenantResult::cancelled());
        }
    }
}

pub fn get<'a>(state: &'a State, id: &MaintenanceId) -> Result<&'a Run, Refusal> {
    let run = state.maintenance.get(id).map(Arc::as_ref);
    run.ok_or_else(|| Refusal::MaintenanceNotFound(id.to_string()))
}

/// The runs that have not ended.
pub fn open(state: &State) -> impl Iterator<Item = &Run> {
    let runs = state.maintenance.values().map(Arc::as_ref);
    runs.filter(|run| run.ended.is_none())
}

/// Changes a run, and ends it if nothing is left to do.
fn edit(state: &mut State, at: Stamp, id: &MaintenanceId, change: impl FnOnce(&mut Run)) {
    let Some(run) = state.maintenance.get_mut(id).map(Arc::make_mut) else {
        return;
    };
    change(run);
    let is_over = run.waiting.is_empty() && run.running.is_empty();
    run.ended = is_over.then(|| run.ended.unwrap_or(at));
    let ended = state.maintenance.values();
    let mut ended: Vec<_> = ended.filter_map(|run| Some((run.ended?, run.id.clone()))).collect();
    ended.sort();
    for (_, oldest) in ended.iter().rev().skip(ENDED_MAX) {
        state.maintenance.remove(oldest);
    }
}

/// Removes a deleted tenant from all runs. The tenant's results may contain its table names, which should not stay in
/// State. Each run keeps only a count of its deleted tenants.
pub(crate) fn remove_tenant(state: &mut State, at: Stamp, tenant: &TenantId) {
    let runs = state.maintenance.values().filter(|run| run.has(tenant));
    for id in runs.map(|run| run.id.clone()).collect::<Vec<_>>() {
        edit(state, at, &id, |run| {
            run.waiting.remove(tenant);
            run.running.remove(tenant);
            run.results.remove(tenant);
            run.warnings.remove(tenant);
            run.deleted += 1;
        });
    }
}

/// Cancels all open runs after the registry is restored from a backup. Those runs may have finished, or been
/// cancelled, after the backup was taken.
pub(crate) fn cancel_restored(state: &mut State, at: Stamp) {
    for id in open(state).map(|run| run.id.clone()).collect::<Vec<_>>() {
        edit(state, at, &id, Run::stop);
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}
