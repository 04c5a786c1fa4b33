//! Applies the controller's decisions about a rollout, and records the outcome of each of the rollout's migrations.

use serde::{Deserialize, Serialize};

use super::{Failure, Member, Rollout, Stage, Status, errors};
use crate::ids::{OperationId, RolloutId, Stamp, TenantId};
use crate::machine::operation::{self, Operation, Priority, SchedulingOptions};
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::schema::migration::data_loss::DATA_LOSS;
use crate::schema::migration::migrate::{self, HALF_APPLIED, Migrate};
use crate::schema::migration::versions;
use crate::text::clip;

/// The failure code of a migration that could not start.
const REFUSED: &str = "NOT_POSSIBLE_ANY_MORE";
const DETAIL_BYTES_MAX: usize = 1_000;

/// The controller's order to advance a rollout. The order has no effect if it is out of date when it is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Advance {
    pub rollout: RolloutId,
    pub next: Move,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum Move {
    Migrate {
        tenant: TenantId,
        operation: OperationId,
    },
    /// Opens the next wave that has work, or ends the rollout.
    EndWave,
    /// Ends the check of errors before `wave`. With a problem, the rollout pauses.
    ErrorsChecked {
        wave: u32,
        problem: Option<String>,
    },
}

impl Advance {
    pub(in crate::schema::migration) fn summary(&self) -> (&'static str, String) {
        match &self.next {
            Move::Migrate { .. } => ("tenant.migrate", format!("rollout {}", self.rollout)),
            Move::EndWave => ("rollout.advance", String::new()),
            Move::ErrorsChecked { problem: None, .. } => ("rollout.advance", "errors checked".to_owned()),
            Move::ErrorsChecked { problem: Some(_), .. } => {
                ("rollout.advance", "paused by the check of errors".to_owned())
            }
        }
    }
}

pub(in crate::schema::migration) fn advance(
    state: &mut State,
    at: Stamp,
    command: Advance,
) -> Result<Change, Refusal> {
    let rollout = super::find(state, command.rollout.as_str())?.clone();
    if rollout.status != Status::Running {
        return Ok(Change::none());
    }
    match command.next {
        Move::Migrate { tenant, operation } => start_migration(state, at, rollout, tenant, operation),
        Move::EndWave => Ok(end_wave(state, at, rollout)),
        Move::ErrorsChecked { wave, problem } => Ok(errors::checked(state, rollout, wave, problem)),
    }
}

fn start_migration(
    state: &mut State,
    at: Stamp,
    mut rollout: Rollout,
    id: TenantId,
    operation: OperationId,
) -> Result<Change, Refusal> {
    let tenant = state.tenant(&id)?;
    let (wave, from) = (rollout.wave_of(tenant), tenant.schema.applied);
    let is_here = |open: &&Operation| {
        let other = state.tenants.get(&open.tenant);
        other.is_some_and(|other| other.placement.group == tenant.placement.group)
    };
    let is_own =
        |open: &&Operation| Migrate::of(open).is_some_and(|m| m.rollout.as_ref() == Some(&rollout.id));
    let is_due = tenant.schema.channel == rollout.channel
        && rollout.stage(state, tenant) == Some(Stage::Waiting)
        && tenant.operation.is_none()
        && wave <= rollout.wave
        && at >= rollout.wave_opens
        && !rollout.awaits_error_check
        && state.open_operations().filter(is_own).filter(is_here).count() < rollout.per_instance as usize;
    if !is_due {
        return Ok(Change::none());
    }
    let migrate = Migrate {
        rollout: Some(rollout.id.clone()),
        accept_data_loss: rollout.accepts_data_loss(tenant),
        ..Migrate::new(from, rollout.goal(&id), rollout.locks)
    };
    let from = if rollout.is_rolling_back { rollout.from } else { versions::highest(state, tenant) };
    rollout.members.entry(id.clone()).or_insert(Member { wave, from, has_traffic: false });
    rollout.progressed = at;
    // With background priority, the migration waits for a running backup and for operations requested by users.
    let scheduling = SchedulingOptions { queue: false, priority: Priority::Background };
    let mut started = state.clone();
    match migrate::start(&mut started, at, &rollout.actor, operation, id.clone(), migrate, scheduling) {
        Ok(change) => {
            *state = started;
            rollout.store(state);
            Ok(change)
        }
        Err(refusal @ Refusal::QueueFull { .. }) => Err(refusal),
        Err(refusal) => {
            rollout.record_failure(state, &id, None, REFUSED, &refusal.to_string());
            Ok(rollout.store(state))
        }
    }
}

fn end_wave(state: &mut State, at: Stamp, mut rollout: Rollout) -> Change {
    match rollout.count(state).first_unfinished().or_else(|| rollout.wave_for_last_watch(state)) {
        Some(wave) if wave <= rollout.wave => return Change::none(),
        Some(wave) => {
            let watch_ms = rollout.watch_after_wave(state);
            rollout.wave = wave;
            // A rollback has no soak time.
            let soak_ms = if rollout.is_rolling_back { 0 } else { rollout.soak_ms };
            rollout.wave_opens = at.plus_millis(soak_ms.max(watch_ms.unwrap_or_default()));
            rollout.progressed = rollout.wave_opens;
            rollout.awaits_error_check = watch_ms.is_some();
        }
        None if rollout.is_watching() => return Change::none(),
        None => {
            let status = if rollout.is_rolling_back { Status::RolledBack } else { Status::Done };
            rollout.end(state, at, status);
            rollout.set_current(state);
        }
    }
    rollout.store(state)
}

pub(in crate::schema::migration) fn migration_ended(
    state: &mut State,
    at: Stamp,
    id: &RolloutId,
    operation: &Operation,
) {
    let Some(mut rollout) = state.migrations.rollouts.get(id).map(|known| Rollout::clone(known)) else {
        return;
    };
    let tenant = &operation.tenant;
    // A forward migration may still have been running when a rollback began. If that migration fails, the failure is
    // not counted against the rollback.
    let is_current = Migrate::of(operation).is_some_and(|migrate| migrate.target == rollout.goal(tenant));
    let step = format!("{}: ", migrate::goal(state, &rollout.channel).as_str());
    let detail = operation.detail.trim_start_matches(&step);
    if operation.status == operation::Status::Done {
        rollout.failures.remove(tenant);
    } else if operation.reason == super::NO_RUNNER {
        rollout.lost_its_runner(operation, detail);
    } else if is_current {
        rollout.record_failure(state, tenant, Some(operation.id.clone()), &operation.reason, detail);
    }
    rollout.progressed = rollout.progressed.max(at);
    if !rollout.is_open() && !rollout.members.is_empty() {
        let mut released = state.clone();
        released.free_tenant(tenant, at);
        rollout.totals = Some(rollout.count(&released));
    }
    rollout.store(state);
}

impl Rollout {
    /// Records a failure, and pauses the rollout if values are at stake, if the tenant is a canary, or if the failure
    /// budget is exceeded.
    fn record_failure(
        &mut self,
        state: &State,
        tenant: &TenantId,
        operation: Option<OperationId>,
        code: &str,
        detail: &str,
    ) {
        let is_half_applied = state.migrations.half_applied(tenant).is_some();
        let failure = Failure {
            operation,
            code: if is_half_applied { HALF_APPLIED } else { code }.to_owned(),
            detail: clip(detail, DETAIL_BYTES_MAX),
            is_skipped: false,
        };
        self.failures.insert(tenant.clone(), failure);
        if !matches!(self.status, Status::Running | Status::Halted) {
            return;
        }
        let still_fails =
            |id: &TenantId| state.tenants.get(id).is_some_and(|tenant| self.has_work(state, tenant));
        let counted = self.failures.iter().filter(|(id, failure)| !failure.is_skipped && still_fails(id));
        let (failed, allowed) = (counted.count(), self.max_failures);
        if code == DATA_LOSS {
            self.detail =
                "a migration would drop a tenant's values, and that loss is not accepted".to_owned();
        } else if self.has_canary && self.wave == 0 {
            self.detail = "the canary failed".to_owned();
        } else if failed > allowed as usize {
            self.detail = format!("the failure budget is used up: {failed} failed, {allowed} allowed");
        } else {
            return;
        }
        self.status = Status::Halted;
    }
}
