//! Takes a backup at the interval set in `backup.every_ms`. Only the leader takes backups, so that only one backup
//! runs at a time.
//!
//! The time of the next backup is computed from the backups in the store, so a new leader continues the same schedule.

use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use reeve_convert::time;
use reeve_domain::machine::audit_resource::AuditResource;
use reeve_domain::machine::command::AuditOnly;
use reeve_domain::{Command, Revision, State};
use reeve_proto::backoff;
use reeve_storage::store::{Reason, StoreError, error_chain};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use super::store::diagnosis::{Cause, Diagnosis};
use super::store::{BackupStore, BackupStoreError, Inventory, Slot, SlotOutcome};
use super::{BackupSource, header};
use crate::archive::LIMIT_MAX;
use crate::config::Backup;
use crate::node::context::NodeContext;
use crate::node::loops;
use crate::policy::{self, SNAPSHOT_KEEP};
use crate::telemetry::BackupFailure;

/// The longest interval between checks for a due backup.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(30);
const POLLS_PER_PERIOD: u32 = 4;
/// After failures, the interval between checks grows by at most this factor.
const PAUSE_MAX: u32 = 4;
/// The initial pause between checks, used until the node has listed the store for the first time. The pause doubles
/// with each failure.
const STARTUP_PAUSE: Duration = Duration::from_millis(500);
/// A stored backup that is dated further than this in the future is reported as an error.
const AHEAD_MAX_MS: u64 = 3_600_000;
/// The timeout for proposing a backup's audit record. After a timeout, the next round tries again.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Why a scheduled backup failed.
#[derive(Debug, thiserror::Error)]
enum ScheduleError {
    #[error(transparent)]
    Store(#[from] BackupStoreError),
    #[error("the backup could not be recorded in the registry: {0}")]
    NotRecorded(String),
    #[error("it took longer than {} s", .0.as_secs())]
    Late(Duration),
}

impl ScheduleError {
    fn trouble(&self) -> BackupFailure {
        let diagnosis = match self {
            ScheduleError::Store(error) => error.diagnosis(),
            ScheduleError::NotRecorded(_) => Diagnosis::new(Cause::Registry, self.to_string()),
            ScheduleError::Late(_) => Diagnosis::new(Cause::Deadline, self.to_string()),
        };
        BackupFailure { reason: diagnosis.cause.label(), what: diagnosis.what, fix: diagnosis.cause.fix() }
    }
}

/// Runs until `stop` is cancelled. Returns at once if no backups are scheduled.
pub async fn run(node: NodeContext, settings: Backup, stop: CancellationToken) {
    let every = Duration::from_millis(settings.every_ms);
    node.metrics.backup_every_seconds.set(every.as_secs() as i64);
    if every.is_zero() {
        return loops::turn_off();
    }
    let (poll_interval, deadline) =
        ((every / POLLS_PER_PERIOD).min(POLL_INTERVAL_MAX), Duration::from_millis(settings.deadline_ms));
    let mut failed = 0;
    loop {
        loops::begin_round();
        let round = timeout(deadline, round(&node, &settings));
        let Some(done) = stop.run_until_cancelled(round).await else {
            return;
        };
        match done.unwrap_or(Err(ScheduleError::Late(deadline))) {
            Ok(()) => {
                failed = 0;
                node.metrics.backup(None);
            }
            Err(failure) => {
                failed += 1;
                let trouble = failure.trouble();
                error!(failure = %error_chain(&failure), reason = trouble.reason, fix = trouble.fix, "the backup failed; it will be retried");
                node.metrics.backup_failures.inc();
                node.metrics.backup(Some(trouble));
            }
        }
        let pause = match node.metrics.backup_store_listed.load(Ordering::Acquire) {
            true => pause(poll_interval, failed),
            false => startup_pause(poll_interval, failed),
        };
        if stop.run_until_cancelled(sleep(pause)).await.is_none() {
            return;
        }
    }
}

/// The pause before the next check, after `failed` consecutive failures.
fn pause(poll_interval: Duration, failed: u32) -> Duration {
    poll_interval * failed.clamp(1, PAUSE_MAX)
}

/// The pause for a node that has just started. It is shorter, because early failures are often brief: the node may
/// still be replaying its log, or the store may be starting.
fn startup_pause(poll_interval: Duration, failed: u32) -> Duration {
    backoff::pause(STARTUP_PAUSE, pause(poll_interval, failed), failed)
}

async fn round(node: &NodeContext, settings: &Backup) -> Result<(), ScheduleError> {
    let state = node.consensus.published().state.clone();
    if state.cluster.id.is_empty() {
        return Ok(());
    }
    let store = BackupStore::open(&settings.url, &settings.s3, &state.cluster.name, &state.cluster.id)?;
    let seen = store.inventory().await?;
    has_come(seen.newest(), time::now().0).map_err(BackupStoreError::from)?;
    set_newest_metric(node, seen.newest());
    if !node.consensus.is_leader() {
        return Ok(());
    }
    let slot = Slot::of(time::now().0, settings.every_ms);
    if seen.newest() >= Some(slot) {
        store.tidy(&seen, settings.keep, oldest(settings)).await?;
        return Ok(());
    }
    if !node.archive.is_complete() {
        debug!("backup postponed: the archive is not complete yet");
        return Ok(());
    }
    // Confirm leadership first: a deposed leader may not know yet that it was replaced.
    let Ok(permit) = policy::for_controller(&node.consensus).await else {
        debug!("backup postponed: leadership is not confirmed");
        return Ok(());
    };
    let record = AuditOnly {
        action: SNAPSHOT_KEEP.to_owned(),
        resource: AuditResource::Cluster,
        tenant: None,
        detail: settings.url.clone(),
        validity: None,
    };
    let response = policy::propose(node, permit, Command::AuditOnly(record), TIMEOUT).await;
    let response = response.map_err(|error| ScheduleError::NotRecorded(error.to_string()))?;
    response.outcome.map_err(|refusal| ScheduleError::NotRecorded(refusal.to_string()))?;

    let state = node.consensus.published().state.clone();
    let kept = write(node, &store, state, slot).await?;
    let seen = store.inventory().await?;
    set_newest_metric(node, seen.newest());
    let gone = store.tidy(&seen, settings.keep, oldest(settings)).await?;
    let swept = sweep(&store, &seen).await;
    match kept {
        SlotOutcome::Ours(name) => info!(
            name,
            kept = seen.kept(),
            deleted = gone,
            aborted_uploads = swept,
            "a backup was stored and verified"
        ),
        SlotOutcome::Theirs => info!(slot = slot.0, "another node has already stored this backup"),
    }
    Ok(())
}

/// Writes a backup of `state`, verifies it and marks it complete.
pub(super) async fn write(
    node: &NodeContext,
    store: &BackupStore,
    state: State,
    slot: Slot,
) -> Result<SlotOutcome, BackupStoreError> {
    let header = header(&state, node.node_id.0, SystemTime::now());
    let archive = node.archive.clone();
    store
        .keep(node.authority.root(), header, slot, move |save| {
            save(BackupSource {
                state: &state,
                changes: &mut |from: Revision| Ok(archive.changes(from, LIMIT_MAX)?),
                on_progress: &mut |_| {},
            })
        })
        .await
}

/// Aborts abandoned uploads, and returns how many were aborted. A failure is only logged, because the backup itself
/// has already succeeded.
pub(super) async fn sweep(store: &BackupStore, seen: &Inventory) -> usize {
    store.sweep_uploads(seen).await.unwrap_or_else(|error| {
        warn!(error = %error_chain(&error), "cannot clean up interrupted uploads; add a lifecycle rule to the bucket that aborts incomplete uploads");
        0
    })
}

/// Fails if the newest backup is dated in the future. A node with a wrong clock can write such a backup, and no
/// further backup would be due until after that date.
pub(super) fn has_come(newest: Option<Slot>, now_ms: u64) -> Result<(), StoreError> {
    match newest {
        Some(slot) if slot.0 > now_ms.saturating_add(AHEAD_MAX_MS) => Err(StoreError::new(
            Reason::ClockSkew,
            format!(
                "the newest backup is dated in the future (Unix time {} ms); set the clock, or move that \
                 backup away",
                slot.0
            ),
        )),
        _ => Ok(()),
    }
}

/// Sets the metric for the time of the newest backup. The metric shows the start of the backup's period (its `Slot`).
/// The backup is certain to hold every change made before that time.
fn set_newest_metric(node: &NodeContext, newest: Option<Slot>) {
    let newest = newest.map_or(0, |slot| slot.0);
    node.metrics.backup_last_success.set((newest / 1_000) as i64);
    node.metrics.backup_store_listed.store(true, Ordering::Release);
}

/// The retention cutoff. Older backups are deleted, except the newest one.
fn oldest(settings: &Backup) -> Slot {
    match settings.keep_ms {
        0 => Slot(0),
        keep_ms => Slot(time::now().0.saturating_sub(keep_ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_dated_in_the_future_is_an_error() {
        let now = 10 * AHEAD_MAX_MS;
        assert_eq!(has_come(None, now), Ok(()));
        assert_eq!(has_come(Some(Slot(now + AHEAD_MAX_MS)), now), Ok(()));
        let message = has_come(Some(Slot(now + AHEAD_MAX_MS + 1)), now).unwrap_err();
        assert_eq!(message.reason, Reason::ClockSkew);
    }

    #[test]
    fn the_pause_grows_after_failures_up_to_a_limit() {
        let poll_interval = Duration::from_secs(30);
        let pauses = [0, 1, 2, 4, 900].map(|failed| pause(poll_interval, failed).as_secs());
        assert_eq!(pauses, [30, 30, 60, 120, 120]);
    }

    #[test]
    fn the_first_listing_is_retried_soon_and_then_backs_off() {
        let poll_interval = Duration::from_secs(30);
        let pauses = [0, 1, 2, 5, 900].map(|failed| startup_pause(poll_interval, failed).as_millis());
        assert_eq!(pauses, [500, 1_000, 2_000, 16_000, 120_000]);
    }
}
