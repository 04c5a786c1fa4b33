//! Converts maintenance runs, and the input of their steps.

use std::time::Duration;

use reeve_domain::machine::frozen_text::WARNING;
use reeve_domain::tenant::maintenance::task::Maintain;
use reeve_domain::tenant::maintenance::{Job, Kind, Outcome, Run, TenantResult, plan};
use reeve_domain::{State, TenantId};

use crate::{BadField, line, migration, time};
use reeve_proto::v1::{self, maintenance};

const TABLES_MAX: usize = 100;
/// Enough for a quoted schema and table name.
const TABLE_BYTES_MAX: usize = 256;
const CONFIRM_BYTES_MAX: usize = 64;
/// The same as the default of `autovacuum_vacuum_cost_delay`.
const COST_DELAY_DEFAULT: Duration = Duration::from_millis(2);
/// The largest `vacuum_cost_delay` that PostgreSQL accepts.
const COST_DELAY_MAX: Duration = Duration::from_millis(100);
const TENANTS_SHOWN_MAX: usize = 1_000;

/// Reads the job of a maintenance run: the kind of maintenance and its options.
pub fn job_from_wire(wire: &v1::StartMaintenanceRequest) -> Result<Job, BadField> {
    let kind = kind_from_wire(wire.kind())
        .ok_or_else(|| BadField::new("kind", "must be vacuum, analyze, reindex or check"))?;
    let (is_vacuum, is_check) = (kind == Kind::Vacuum, kind == Kind::Check);
    for (field, is_misplaced) in [
        ("freeze", wire.freeze && !is_vacuum),
        ("analyze", wire.analyze && !is_vacuum),
        ("full", wire.full && !is_vacuum && kind != Kind::Reindex),
        ("tables", !wire.tables.is_empty() && is_check),
        ("locks", wire.locks.is_some() && is_check),
        ("cost_delay", wire.cost_delay.is_some() && (wire.full || is_check || kind == Kind::Reindex)),
    ] {
        if is_misplaced {
            let full = if wire.full && field != "full" { "full " } else { "" };
            return Err(BadField::new(field, format!("does not apply to {full}{}", kind.as_str())));
        }
    }
    if wire.tables.len() > TABLES_MAX {
        return Err(BadField::new("tables", format!("at most {TABLES_MAX} are allowed")));
    }
    for (at, name) in wire.tables.iter().enumerate() {
        let field = format!("tables[{at}]");
        line(&field, name, TABLE_BYTES_MAX)?;
        if name.is_empty() {
            return Err(BadField::new(field, "must not be empty"));
        }
    }
    line("confirm", &wire.confirm, CONFIRM_BYTES_MAX)?;
    let cost_delay = wire.cost_delay.as_ref().map_or(Some(COST_DELAY_DEFAULT), time::length);
    let cost_delay = cost_delay.filter(|delay| *delay <= COST_DELAY_MAX);
    let cost_delay = cost_delay.ok_or_else(|| BadField::new("cost_delay", "must be 0 to 100 ms"))?;
    Ok(Job {
        kind,
        freeze: wire.freeze,
        full: wire.full,
        analyze: wire.analyze,
        tables: wire.tables.clone(),
        // Rounded up, so that a fraction of a millisecond does not turn the delay off.
        cost_delay_ms: cost_delay.subsec_nanos().div_ceil(1_000_000),
        locks: migration::locks_from_wire(wire.locks)?,
    })
}

fn kind_from_wire(kind: maintenance::Kind) -> Option<Kind> {
    match kind {
        maintenance::Kind::Unspecified => None,
        maintenance::Kind::Vacuum => Some(Kind::Vacuum),
        maintenance::Kind::Analyze => Some(Kind::Analyze),
        maintenance::Kind::Reindex => Some(Kind::Reindex),
        maintenance::Kind::Check => Some(Kind::Check),
    }
}

fn kind(kind: Kind) -> maintenance::Kind {
    match kind {
        Kind::Vacuum => maintenance::Kind::Vacuum,
        Kind::Analyze => maintenance::Kind::Analyze,
        Kind::Reindex => maintenance::Kind::Reindex,
        Kind::Check => maintenance::Kind::Check,
    }
}

fn state_of(outcome: Option<Outcome>) -> maintenance::State {
    match outcome {
        None => maintenance::State::Running,
        Some(Outcome::Done) => maintenance::State::Done,
        Some(Outcome::Failed) => maintenance::State::Failed,
        Some(Outcome::Cancelled) => maintenance::State::Cancelled,
    }
}

/// The input of the step that runs the maintenance job.
pub(super) fn step(task: &Maintain) -> v1::Maintain {
    let job = &task.job;
    v1::Maintain {
        kind: kind(job.kind).into(),
        freeze: job.freeze,
        full: job.full,
        analyze: job.analyze,
        tables: job.tables.clone(),
        cost_delay_ms: job.cost_delay_ms,
        lock_timeout_ms: job.locks.timeout_ms,
        retry_for_ms: job.locks.retry_for_ms,
        invalid_before: task.invalid_before.clone().map(|oids| v1::InvalidIndexes { oids }),
    }
}

/// Converts a run, and leaves its list of tenants empty.
pub fn run(run: &Run) -> v1::Maintenance {
    v1::Maintenance {
        id: run.id.to_string(),
        kind: kind(run.job.kind).into(),
        state: state_of(run.outcome()).into(),
        freeze: run.job.freeze,
        full: run.job.full,
        analyze: run.job.analyze,
        tables: run.job.tables.clone(),
        per_group: run.per_group,
        waiting_count: run.waiting.len() as u32,
        running_count: run.running.len() as u32,
        done_count: run.count(Outcome::Done) as u32,
        failed_count: run.count(Outcome::Failed) as u32,
        cancelled_count: run.count(Outcome::Cancelled) as u32,
        deleted_count: run.deleted,
        tenants: Vec::new(),
        actor: run.actor.clone(),
        create_time: Some(time::timestamp(run.started)),
        end_time: run.ended.map(time::timestamp),
    }
}

/// A run's tenants, starting with those that need attention.
pub fn tenants(state: &State, run: &Run) -> Vec<v1::MaintenanceTenant> {
    let with = |outcome: Outcome, has_warning: bool| {
        let results = run.results.iter();
        let results = results.filter(move |(_, one)| one.outcome == outcome && warns(one) == has_warning);
        results.map(|(id, _)| id)
    };
    let ids = (run.running.keys())
        .chain(with(Outcome::Failed, false))
        .chain(with(Outcome::Done, true))
        .chain(with(Outcome::Cancelled, false))
        .chain(&run.waiting)
        .chain(with(Outcome::Done, false));
    let rows = ids.filter_map(|id| tenant(state, run, id));
    rows.take(TENANTS_SHOWN_MAX).collect()
}

fn warns(result: &TenantResult) -> bool {
    result.outcome == Outcome::Done && result.detail.contains(WARNING)
}

/// One tenant of a run. `detail` is empty while the tenant's operation is running, because State does not store the
/// operation's progress.
pub fn tenant(state: &State, run: &Run, id: &TenantId) -> Option<v1::MaintenanceTenant> {
    let tenant = state.tenants.get(id)?;
    let mut row = v1::MaintenanceTenant {
        tenant_id: id.to_string(),
        slug: tenant.slug.to_string(),
        group: tenant.placement.group.to_string(),
        ..Default::default()
    };
    let operation = if let Some(result) = run.results.get(id) {
        row.set_state(state_of(Some(result.outcome)));
        (row.code, row.detail, row.warning) = (result.code.clone(), result.detail.clone(), warns(result));
        result.operation.as_ref()
    } else if let Some(operation) = run.running.get(id) {
        row.set_state(maintenance::State::Running);
        operation.as_ref()
    } else {
        row.set_state(maintenance::State::Waiting);
        row.detail = plan::obstacle(state, tenant).unwrap_or_default();
        None
    };
    row.operation_id = operation.map(ToString::to_string).unwrap_or_default();
    Some(row)
}
