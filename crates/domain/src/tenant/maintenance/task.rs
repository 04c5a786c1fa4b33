//! The operation that vacuums, analyzes or reindexes one tenant's database, as part of a maintenance run.

use serde::{Deserialize, Serialize};

use super::{DETAIL_BYTES_MAX, Job, Outcome, Run, TenantResult, command, edit};
use crate::ids::{MaintenanceId, OperationId, Stamp, TenantId};
use crate::machine::frozen_text::WARNING;
use crate::machine::operation::task::{self, NewTask, StepResult, Task, Workflow};
use crate::machine::operation::{
    CANCELLED, Executor, Goal, Kind, Operation, PREEMPTED, Priority, SchedulingOptions, Status,
};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::text::clip;

/// The most invalid indexes that a database may have before a reindex.
pub const INVALID_INDEXES_MAX: usize = 10_000;

/// The task of the operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Maintain {
    pub run: MaintenanceId,
    pub job: Job,
    /// The OIDs of the indexes that were invalid before a concurrent reindex began. They are kept in State so that any
    /// agent, even after a failover, can tell which invalid indexes this operation has left behind.
    pub invalid_before: Option<Vec<u32>>,
    /// The step has only listed the invalid indexes so far, and must run again to do the reindex.
    pub has_only_listed: bool,
}

impl Maintain {
    /// Starts the operation with background priority, so that a migration, a move or a restore does not wait for it.
    pub(super) fn start(
        state: &mut State,
        at: Stamp,
        run: &Run,
        tenant: &TenantId,
        id: OperationId,
    ) -> Result<Change, Refusal> {
        let new = NewTask {
            id,
            kind: Kind::Maintain,
            tenant: tenant.clone(),
            task: Task::Maintain(Maintain {
                run: run.id.clone(),
                job: run.job.clone(),
                invalid_before: None,
                has_only_listed: false,
            }),
            steps: vec![(Goal::Maintain, Executor::Primary)],
            turn: SchedulingOptions { queue: true, priority: Priority::Background },
        };
        task::start(state, at, &run.actor, new)
    }
}

impl Workflow for Maintain {
    fn check(&self, state: &State, tenant: &TenantId) -> Result<(), Refusal> {
        command::check_in_use(state, tenant)
    }

    fn step_done(
        &mut self,
        _state: &mut State,
        _at: Stamp,
        _operation: &Operation,
        result: Option<StepResult>,
    ) -> Result<(), Refusal> {
        self.has_only_listed = false;
        if let Some(StepResult::InvalidIndexes(oids)) = result {
            self.invalid_before.get_or_insert(oids);
            self.has_only_listed = true;
        }
        Ok(())
    }

    fn repeats_step(&self) -> bool {
        self.has_only_listed
    }

    /// Records the tenant's result in the run. A tenant whose operation was preempted goes back to waiting.
    fn ended(&self, state: &mut State, at: Stamp, operation: &Operation) {
        let tenant = &operation.tenant;
        edit(state, at, &self.run, |run| {
            if run.running.remove(tenant).is_none() {
                return;
            }
            let proof = operation.steps.iter().flat_map(|step| &step.proof);
            let mut proof: Vec<&str> = proof.map(String::as_str).collect();
            if self.invalid_before.is_some() {
                // An earlier attempt may have warned about invalid indexes. Drop that warning, because the current
                // attempt has either removed those indexes or reported them again.
                run.warnings.remove(tenant);
            }
            if operation.status != Status::Done {
                proof.retain(|line| line.starts_with(WARNING));
                if !proof.is_empty() {
                    run.warnings.insert(tenant.clone(), clip(&proof.join("; "), DETAIL_BYTES_MAX));
                }
            }
            let mut result = match (operation.status, operation.reason.as_str()) {
                (Status::Done, _) => TenantResult::new(Outcome::Done, "", &proof.join("; ")),
                (_, PREEMPTED) if !run.is_cancelled => {
                    run.waiting.insert(tenant.clone());
                    return;
                }
                (_, PREEMPTED | CANCELLED) => TenantResult::cancelled(),
                (_, code) => {
                    let step = format!("{}: ", Goal::Maintain.as_str());
                    let detail = operation.detail.trim_start_matches(&step);
                    TenantResult::new(Outcome::Failed, code, detail)
                }
            };
            result.operation = Some(operation.id.clone());
            run.record(tenant, result);
        });
    }
}
