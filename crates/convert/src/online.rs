//! Converts the options, plans, progress and step inputs of online moves.

use std::ops::RangeInclusive;

use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::machine::operation::{Goal, Progress, Status, StepResult, Task};
use reeve_domain::relocation::move_tenant::Move;
use reeve_domain::relocation::online::plan::Plan;
use reeve_domain::relocation::online::switch::{self, SetHold};
use reeve_domain::relocation::online::{self, Comparison, MoveProgress, Online, Options, Phase, SwitchMode};
use reeve_domain::tenant::profile::arrival;
use reeve_domain::tenant::resolve::Trust;
use reeve_domain::values::Name;
use reeve_domain::{Operation, Stamp, State, backup};

use crate::text::plain;
use crate::{BadField, agent, endpoint, handover, line, time};
use reeve_proto::v1;
use reeve_proto::v1::step_order::Input;

/// The values that a move's `max_pause` may have.
pub const MAX_PAUSE_MS: RangeInclusive<u64> = 100..=7 * 86_400_000;
/// The values that a move's `transaction_wait` may have.
pub const TRANSACTION_WAIT_MS: RangeInclusive<u64> = 0..=60_000;
/// The maximum number of obstacles in a plan, and also the maximum number of notes.
const SENTENCES_MAX: usize = 32;
const SENTENCE_CHARS_MAX: usize = 400;
const WAITING_FOR_CHARS_MAX: usize = 200;
const COMPARISON_LINES_MAX: usize = 4;
const VERIFIER_BYTES_MAX: usize = 256;

/// Reads the options of a move, a drain or an upgrade.
pub fn options_from_wire(wire: Option<&v1::MoveOptions>) -> Result<Options, BadField> {
    Ok(match wire {
        None => Options::default(),
        Some(wire) => Options {
            offline: wire.offline,
            online_only: wire.online_only,
            allow_major_upgrade: wire.allow_major_upgrade,
            allow_no_pitr: wire.allow_no_pitr,
            max_pause_ms: millis(
                "options.max_pause",
                wire.max_pause.as_ref(),
                MAX_PAUSE_MS,
                "100 ms to 7 days",
            )?,
            switch_mode: switch_mode("options.switch_mode", wire.switch_mode)?,
            transaction_wait_ms: millis(
                "options.transaction_wait",
                wire.transaction_wait.as_ref(),
                TRANSACTION_WAIT_MS,
                "0 to 60 s",
            )?,
            ..Options::default()
        },
    })
}

/// Reads the switch mode of an import with `follow` set. Such an import keeps replicating changes from its source.
/// Returns `None` if `follow` is not set.
pub fn follow_from_wire(wire: &v1::Import) -> Result<Option<SwitchMode>, BadField> {
    let mode = switch_mode("import.switch_mode", wire.switch_mode)?;
    match (wire.follow, mode) {
        (true, mode) => Ok(Some(mode)),
        (false, SwitchMode::Automatic) => Ok(None),
        (false, _) => Err(BadField::new("import.switch_mode", "needs import.follow")),
    }
}

fn millis(
    field: &str,
    wire: Option<&prost_types::Duration>,
    allowed: RangeInclusive<u64>,
    in_words: &str,
) -> Result<Option<u64>, BadField> {
    let read = |wire: &prost_types::Duration| {
        let ms = time::length(wire).and_then(|length| u64::try_from(length.as_millis()).ok());
        ms.filter(|ms| allowed.contains(ms))
            .ok_or_else(|| BadField::new(field, format!("must be {in_words}")))
    };
    wire.map(read).transpose()
}

fn switch_mode(field: &str, wire: i32) -> Result<SwitchMode, BadField> {
    match v1::SwitchMode::try_from(wire) {
        Ok(v1::SwitchMode::Unspecified) => Ok(SwitchMode::Automatic),
        Ok(v1::SwitchMode::Manual) => Ok(SwitchMode::Manual),
        Ok(v1::SwitchMode::Now) => Ok(SwitchMode::Now),
        Err(_) => Err(BadField::new(field, "must be manual or now")),
    }
}

fn options(from: Options) -> v1::MoveOptions {
    let switch_mode = match from.switch_mode {
        SwitchMode::Automatic => v1::SwitchMode::Unspecified,
        SwitchMode::Manual => v1::SwitchMode::Manual,
        SwitchMode::Now => v1::SwitchMode::Now,
    };
    v1::MoveOptions {
        offline: from.offline,
        online_only: from.online_only,
        allow_major_upgrade: from.allow_major_upgrade,
        allow_no_pitr: from.allow_no_pitr,
        max_pause: from.max_pause_ms.map(time::millis),
        switch_mode: switch_mode.into(),
        transaction_wait: from.transaction_wait_ms.map(time::millis),
    }
}

/// The status of a move, of the planning of a move, or of an import that keeps replicating from its source. `progress`
/// is the agent's report about the running step, if any.
pub fn status(
    state: &State,
    operation: &Operation,
    progress: Option<&Progress>,
    now: Stamp,
) -> Option<v1::MoveStatus> {
    let (known, groups) = (online::of(operation), online::groups(operation));
    let (from_group, to_group) = match groups {
        Some((from, to)) => (from.to_string(), to.to_string()),
        None => {
            known?;
            let group = state.tenants.get(&operation.tenant).map(|t| t.placement.group.to_string());
            (String::new(), group.unwrap_or_default())
        }
    };
    let is_online = known.is_some_and(|known| !known.is_offline());
    let is_ahead = is_online && online::is_following(operation);
    let waits_for = switch::waits_for(state, operation, now).filter(|_| is_ahead);
    Some(v1::MoveStatus {
        from_group,
        to_group,
        online: is_online,
        plan: known.and_then(|known| known.plan.as_ref()).map(plan),
        options: known.map(|known| options(known.options)),
        switch_requested: known.is_some_and(|known| known.is_switch_requested),
        switch_forced: known.is_some_and(|known| known.is_switch_forced),
        comparisons_requested: comparisons_requested(operation),
        holding: switch::is_holding(operation),
        may_switch: is_ahead && waits_for.is_none(),
        progress: move_progress(operation, progress, waits_for, now),
        paused_ms: known.and_then(Online::paused_ms),
        expected_offline_pause_ms: known.and_then(|known| known.offline_pause_ms),
    })
}

fn comparisons_requested(operation: &Operation) -> u32 {
    online::of(operation).and_then(|known| known.comparisons_requested).unwrap_or(0)
}

fn plan(from: &Plan) -> v1::MovePlan {
    v1::MovePlan {
        obstacles: from.obstacles.clone(),
        database_bytes: from.database_bytes,
        pause_bytes: from.pause_bytes,
        expected_pause_ms: from.expected_pause_ms,
        notes: from.notes.clone(),
    }
}

/// The progress of a move. While a step replicates changes from the source, the agent reports this progress directly.
/// For any other step, the progress is derived from the step's goal and byte counts.
fn move_progress(
    operation: &Operation,
    progress: Option<&Progress>,
    waits_for: Option<String>,
    now: Stamp,
) -> Option<v1::MoveProgress> {
    let (step, _) = operation.open_step().filter(|_| operation.status == Status::Running)?;
    if online::is_following(operation) {
        let own = progress?.moving.as_deref()?;
        return Some(v1::MoveProgress {
            phase: own.phase.map_or(v1::MovePhase::Unspecified, phase).into(),
            done_bytes: own.done_bytes,
            total_bytes: own.total_bytes,
            lag_bytes: own.lag_bytes,
            lag_ms: own.lag_ms,
            remaining_ms: own.remaining_ms,
            waiting_for: waits_for
                .filter(|_| own.phase == Some(Phase::Ready))
                .unwrap_or_else(|| own.waiting_for.clone()),
            switch_attempts: own.switch_attempts,
            applied_rows: own.applied_rows,
            comparison: own.comparison.as_ref().map(|last| v1::MoveComparison {
                time: last.micros.map(time::from_micros),
                request: last.request,
                results: last.results.clone(),
            }),
        });
    }
    let has_passed = |goal| operation.steps.iter().take(operation.cursor).any(|s| s.goal == goal);
    let current = match step.goal {
        _ if has_passed(Goal::SwitchGroup) => Phase::CleaningUp,
        Goal::TakeBackup => Phase::Copying,
        Goal::LoadDatabase | Goal::AdmitChanges => Phase::Loading,
        _ if has_passed(Goal::LoadDatabase) => Phase::Switching,
        _ => Phase::Preparing,
    };
    let (done_bytes, mut total_bytes) = progress
        .filter(|progress| progress.unit == "bytes")
        .map_or((0, 0), |progress| (progress.done, progress.total));
    if total_bytes == 0 && current == Phase::Copying {
        // A dump's size is not known in advance, so use the database's size as an estimate. The estimate is usually
        // too high, because the database's size includes indexes.
        let plan = online::of(operation).and_then(|known| known.plan.as_ref());
        total_bytes = plan.map(|plan| plan.database_bytes).filter(|bytes| *bytes > done_bytes).unwrap_or(0);
    }
    let elapsed_ms = u128::from(step.started.map_or(0, |started| now.millis_since(started)));
    let left = total_bytes.checked_sub(done_bytes).filter(|left| *left > 0);
    let remaining_ms =
        left.and_then(|left| (elapsed_ms * u128::from(left)).checked_div(u128::from(done_bytes)));
    Some(v1::MoveProgress {
        phase: phase(current).into(),
        done_bytes,
        total_bytes,
        remaining_ms: remaining_ms.and_then(|ms| u64::try_from(ms).ok()),
        ..Default::default()
    })
}

fn phase(from: Phase) -> v1::MovePhase {
    match from {
        Phase::Preparing => v1::MovePhase::Preparing,
        Phase::Copying => v1::MovePhase::Copying,
        Phase::Loading => v1::MovePhase::Loading,
        Phase::CatchingUp => v1::MovePhase::CatchingUp,
        Phase::Comparing => v1::MovePhase::Comparing,
        Phase::Ready => v1::MovePhase::Ready,
        Phase::Switching => v1::MovePhase::Switching,
        Phase::CleaningUp => v1::MovePhase::CleaningUp,
    }
}

pub(super) fn progress_from_wire(wire: &v1::MoveProgress) -> MoveProgress {
    MoveProgress {
        phase: match wire.phase() {
            v1::MovePhase::Unspecified => None,
            v1::MovePhase::Preparing => Some(Phase::Preparing),
            v1::MovePhase::Copying => Some(Phase::Copying),
            v1::MovePhase::Loading => Some(Phase::Loading),
            v1::MovePhase::CatchingUp => Some(Phase::CatchingUp),
            v1::MovePhase::Comparing => Some(Phase::Comparing),
            v1::MovePhase::Ready => Some(Phase::Ready),
            v1::MovePhase::Switching => Some(Phase::Switching),
            v1::MovePhase::CleaningUp => Some(Phase::CleaningUp),
        },
        done_bytes: wire.done_bytes,
        total_bytes: wire.total_bytes,
        lag_bytes: wire.lag_bytes,
        lag_ms: wire.lag_ms,
        remaining_ms: wire.remaining_ms,
        waiting_for: cut(&wire.waiting_for, WAITING_FOR_CHARS_MAX),
        switch_attempts: wire.switch_attempts,
        applied_rows: wire.applied_rows,
        comparison: wire.comparison.as_ref().map(|last| Comparison {
            micros: last.time.as_ref().and_then(time::micros),
            request: last.request,
            results: last
                .results
                .iter()
                .take(COMPARISON_LINES_MAX)
                .map(|line| cut(line, SENTENCE_CHARS_MAX))
                .collect(),
        }),
    }
}

fn cut(text: &str, chars_max: usize) -> String {
    plain(&text.chars().take(chars_max).collect::<String>())
}

pub(super) fn plan_from_wire(wire: &v1::MovePlan) -> Plan {
    let sentences = |all: &[String]| -> Vec<String> {
        let first = all.iter().take(SENTENCES_MAX);
        first.map(|one| cut(one, SENTENCE_CHARS_MAX)).collect()
    };
    Plan {
        obstacles: sentences(&wire.obstacles),
        database_bytes: wire.database_bytes,
        pause_bytes: wire.pause_bytes,
        expected_pause_ms: wire.expected_pause_ms,
        notes: sentences(&wire.notes),
    }
}

/// Accepts only a SCRAM verifier, so that a plaintext password is never stored.
pub(super) fn published_from_wire(wire: v1::ChangesPublished) -> Result<StepResult, BadField> {
    const FIELD: &str = "changes_published.verifier";
    line(FIELD, &wire.verifier, VERIFIER_BYTES_MAX)?;
    match wire.verifier.starts_with("SCRAM-SHA-256$") {
        true => Ok(StepResult::ChangesPublished(wire.verifier)),
        false => Err(BadField::new(FIELD, "must be a SCRAM-SHA-256 verifier")),
    }
}

/// Builds the input of a step that only online moves and replicating imports use. Returns `None` for other steps.
pub(super) fn input(state: &State, operation: &Operation, goal: Goal) -> Option<Input> {
    let known = online::of(operation)?;
    let database = backup::staged_database(&operation.tenant, &operation.id);
    let name = online::slot_name(&operation.id);
    Some(match goal {
        Goal::PlanMove => {
            let limits = online::loadable::limits(state, operation);
            Input::PlanMove(v1::PlanMove {
                target: target(state, operation),
                refuses_large_objects: limits.refuses_large_objects,
                extensions: limits.extensions,
                offline: known.is_offline(),
            })
        }
        Goal::PublishChanges => Input::PublishChanges(v1::PublishChanges { name }),
        Goal::UnpublishChanges => Input::UnpublishChanges(v1::PublishChanges { name }),
        Goal::AdmitChanges => Input::AdmitChanges(v1::AdmitChanges {
            database,
            verifier: known.verifier.clone(),
            start_lsn: known.start_lsn,
            streams: handover::candidates(state, operation),
        }),
        Goal::FollowChanges => Input::FollowChanges(v1::FollowChanges {
            name,
            target: target(state, operation),
            max_pause: known.options.max_pause_ms.map(time::millis),
            transaction_wait: Some(time::millis(
                known.options.transaction_wait_ms.unwrap_or(online::TRANSACTION_WAIT_MS),
            )),
            accept_differences: matches!(
                operation.task.as_deref(),
                Some(Task::Move(Move { accept_differences: Accept::Everything, .. }))
            ),
            accept_definition_differences: matches!(
                operation.task.as_deref(),
                Some(Task::Move(Move { accept_differences: Accept::Definitions, .. }))
            ),
            compares_profile: arrival::is_compared(state, operation),
        }),
        Goal::FinishCopy => Input::FinishCopy(v1::FinishCopy {
            database,
            keep_as: backup::kept_database(&operation.tenant, &operation.id),
            streams: handover::marked(state, operation),
        }),
        Goal::ReceiveChanges => Input::ReceiveChanges(v1::ReceiveChanges {
            database,
            transfer: Some(v1::Transfer { client: operation.actor.clone() }),
            streams: handover::starting(state, operation),
        }),
        _ => return None,
    })
}

fn target(state: &State, operation: &Operation) -> Option<v1::MoveTarget> {
    let (_, to) = online::groups(operation)?;
    let group = state.groups.get(to).filter(|_| state.has_primary(to));
    let primary = group.and_then(|group| group.primary_member());
    let trust = Trust::of(state, to);
    Some(v1::MoveTarget {
        endpoints: primary
            .map_or_else(Vec::new, |member| member.facts.endpoints.iter().map(endpoint).collect()),
        ca_pem: trust.pem(state).to_owned(),
        external: state.is_external(to),
        database: backup::staged_database(&operation.tenant, &operation.id),
    })
}

/// Reads an agent's `SyncMove` request, which starts or ends a hold. During a hold, the tenant's clients delay new
/// transactions.
pub fn hold_from_wire(caller: Name, wire: &v1::SyncMoveRequest) -> Result<SetHold, BadField> {
    let (key, operation, direction) = agent::key_from_wire(wire.key.as_ref())?;
    if direction != reeve_domain::machine::operation::Direction::Forward {
        return Err(BadField::new(
            "key.direction",
            "must be forward; a move that is being undone no longer holds the tenant",
        ));
    }
    Ok(SetHold {
        agent: caller,
        operation,
        step: key.step,
        attempt: key.attempt,
        epoch: reeve_domain::ids::Epoch(wire.epoch),
        hold: wire.hold,
    })
}

/// The response to `SyncMove`, which tells the agent whether it may switch the tenant to the target.
pub fn sync_response(state: &State, operation: &Operation, now: Stamp) -> v1::SyncMoveResponse {
    let waiting_for = switch::waits_for(state, operation, now);
    v1::SyncMoveResponse {
        may_switch: waiting_for.is_none(),
        streams: match waiting_for {
            None => handover::candidates(state, operation),
            Some(_) => Vec::new(),
        },
        force: online::of(operation).is_some_and(|known| known.is_switch_forced),
        comparisons_requested: comparisons_requested(operation),
        waiting_for: waiting_for.unwrap_or_default(),
        holding: switch::is_holding(operation),
        target: target(state, operation),
    }
}
