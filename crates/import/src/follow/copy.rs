//! Copies the source database and then replicates its changes, until the operation ends or something fails.
//! [`super::ending`] cleans up afterwards.

use std::pin::pin;
use std::sync::OnceLock;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use parking_lot::Mutex;
use reeve_client::v1;
use reeve_client::v1::operation::State;
use reeve_database::online::fingerprint::SCHEMA_CHANGED;
use reeve_database::online::follow::{self, Follow};
use reeve_database::online::publication;
use reeve_database::online::slot::{self, Start};
use reeve_database::online::source::APPLICATION_NAME;
use reeve_database::progress::Progress;
use reeve_domain::machine::operation::Goal;
use sqlx::{Connection as _, PgConnection};
use tokio::time::{Instant, sleep};

use super::closing::Closer;
use super::closure::Closure;
use super::history::History;
use super::own_wal::OwnWal;
use super::source::{Foreign, failed, refused};
use super::switch::{self, ImportSwitch};
use super::target::Target;
use super::{CANCEL_REASON, Caller, FollowError, Loader, Options, queue};
use crate::dump::Dump;

pub(super) const POLL_EVERY: Duration = Duration::from_millis(200);
const WATCH_EVERY: Duration = Duration::from_secs(1);
/// `watch` checks the schema once in this many rounds.
const ROUNDS_PER_SCHEMA_CHECK: u64 = 5;
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The registry refuses a longer reason.
const REASON_BYTES_MAX: usize = 500;
const TRANSACTION_WAIT: Duration = Duration::from_secs(2);
const SNAPSHOT_ATTEMPTS: u32 = 10;
/// The time limit for each of the operation's steps after the import has closed the source.
const STALL_MAX: Duration = Duration::from_secs(60);

/// Detects the deadlock that `Run::deadlock` describes: a session of the import waits for another session, and that
/// other session waits for the pid `$2`.
const IS_DEADLOCKED: &str = "SELECT EXISTS (SELECT FROM pg_locks l, unnest(pg_blocking_pids(l.pid)) AS ahead \
    WHERE NOT l.granted AND l.mode = 'AccessShareLock' AND $2 = ANY (pg_blocking_pids(ahead)) \
    AND l.pid IN (SELECT pid FROM pg_stat_activity WHERE application_name = $1))";

/// The import's current stage.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Uploading,
    Loading,
    Following,
    /// The agent may have received the confirmation that the copy is complete, so the operation may succeed.
    Confirmed,
}

/// One import, with the state needed to clean up at any stage.
pub struct Run<'a> {
    pub(super) foreign: &'a Foreign,
    pub(super) closer: &'a Closer<'a>,
    pub(super) caller: &'a dyn Caller,
    pub(super) options: Options,
    operation: OnceLock<String>,
    /// The id of the new tenant.
    tenant: OnceLock<String>,
    stage: Mutex<Stage>,
}

impl<'a> Run<'a> {
    pub fn new(
        foreign: &'a Foreign,
        closer: &'a Closer<'a>,
        options: Options,
        caller: &'a dyn Caller,
    ) -> Run<'a> {
        Run {
            foreign,
            closer,
            caller,
            options,
            operation: OnceLock::new(),
            tenant: OnceLock::new(),
            stage: Mutex::new(Stage::Uploading),
        }
    }

    pub fn slug(&self) -> &str {
        &self.options.slug
    }

    /// `None` until the operation has begun.
    pub fn operation_id(&self) -> Option<&str> {
        self.operation.get().map(String::as_str)
    }

    /// Whether the agent has received the whole dump.
    pub fn has_uploaded(&self) -> bool {
        self.stage() > Stage::Uploading
    }

    /// `None` until the operation has begun.
    pub(super) fn closure(&self) -> Option<Closure> {
        Some(Closure { operation: self.operation.get()?.clone(), tenant: self.tenant.get()?.clone() })
    }

    pub(super) fn stage(&self) -> Stage {
        *self.stage.lock()
    }

    /// Fetches the operation. `None` if it has not begun, or no node responds.
    pub(super) async fn look(&self) -> Option<v1::Operation> {
        tokio::time::timeout(CALL_TIMEOUT, self.caller.operation(self.operation_id()?)).await.ok()?
    }

    /// Runs the import, and returns the operation once it has ended. `history_table` is the name of the channel's
    /// history table.
    pub fn copy<'b>(
        &'b self,
        loader: &'b mut dyn Loader,
        history_table: &'b str,
    ) -> LocalBoxFuture<'b, Result<v1::Operation, FollowError>> {
        Box::pin(async move { self.copy_and_follow(loader, history_table).await })
    }

    async fn copy_and_follow(
        &self,
        loader: &mut dyn Loader,
        history_table: &str,
    ) -> Result<v1::Operation, FollowError> {
        let history = History::read(&mut *self.foreign.session.lock().await, history_table).await;
        let history = history.map_err(failed)?;
        self.publish().await?;
        // Queue only now, so that an import that waits for a table's lock holds up no other import.
        queue::wait(self).await?;
        let (start, dump, order) = self.begin_dump(loader).await?;
        // `pg_dump` holds its own locks on the tables by this point. So close `locks`, the session that kept the
        // tables locked until then.
        let Start { connection, lsn, locks, .. } = start;
        let _ = locks.close().await;

        let work = async {
            let operation = loader.start(order).await.map_err(FollowError::Caller)?;
            let id = self.operation.get_or_init(|| operation.id.clone());
            self.tenant.get_or_init(|| operation.tenant_id.clone());
            loader.upload(dump, &operation).await.map_err(FollowError::Caller)?;
            *self.stage.lock() = Stage::Loading;

            let follow = async {
                let (mut target, options) =
                    Target::connect(self.caller, self.endpoints().await?, lsn).await?;
                *self.stage.lock() = Stage::Following;
                let follow = Follow {
                    source: self.foreign.source.clone(),
                    connection: Some(connection),
                    target: options,
                    progress: Progress::default(),
                    max_pause: self.options.max_pause,
                    transaction_wait: self.options.transaction_wait.unwrap_or(TRANSACTION_WAIT),
                    accept_differences: self.options.accept_differences,
                };
                let (mut switch, permit, reports) = ImportSwitch::new(self, &history);
                let proof = tokio::select! {
                    failure = target.serve(reports) => return Err(failure),
                    failure = switch::ask_registry(self, permit) => return Err(failure),
                    proof = follow::run(follow, &mut switch) => match proof {
                        Ok(proof) => proof,
                        // `target` is still connected, so the agent cannot report an interruption first.
                        Err(error) => return Err(self.record_cause(failed(error)).await),
                    },
                };
                *self.stage.lock() = Stage::Confirmed;
                let deadline = switch.closed_at().zip(self.options.max_pause);
                let closed_at = switch.closed_at();
                let confirm = async {
                    target.finish(&proof, closed_at.map(|at| at.elapsed())).await;
                    Ok(())
                };
                tokio::try_join!(confirm, self.activation(deadline)).map(drop)
            };
            let mut shown = self.caller.wait(id);
            tokio::select! {
                ended = &mut shown => return ended.map_err(FollowError::Caller),
                followed = follow => followed?,
            }
            shown.await.map_err(FollowError::Caller)
        };
        tokio::select! {
            ended = work => ended,
            failure = self.watch(lsn, &history) => Err(self.record_cause(failure).await),
        }
    }

    /// If the source's schema has changed, cancels the operation with that reason. Other errors are not sent to the
    /// registry, because they may quote the source's rows. Returns `failure`.
    async fn record_cause(&self, failure: FollowError) -> FollowError {
        if let (FollowError::Database(error), Some(id)) = (&failure, self.operation_id())
            && error.code() == SCHEMA_CHANGED
        {
            let mut reason = format!("{CANCEL_REASON}: {failure}").replace(char::is_control, "?");
            while reason.len() > REASON_BYTES_MAX {
                reason.pop();
            }
            let _ = tokio::time::timeout(CALL_TIMEOUT, self.caller.cancel(id, reason.trim_end())).await;
        }
        failure
    }

    async fn publish(&self) -> Result<(), FollowError> {
        let progress = Progress::default();
        let mut created = pin!(publication::create(&self.foreign.source, &progress));
        let mut shown = String::new();
        loop {
            if let Ok(created) = tokio::time::timeout(WATCH_EVERY, &mut created).await {
                return created.map(drop).map_err(failed);
            }
            let note = progress.report().note.replace(char::is_control, "?");
            if note != shown {
                self.caller.progress(&note);
                shown = note;
            }
        }
    }

    /// Creates the replication slot, and starts `pg_dump` in the slot's snapshot.
    async fn begin_dump(&self, loader: &mut dyn Loader) -> Result<(Start, Dump, v1::Import), FollowError> {
        self.caller.progress("creating the slot, which waits for the server's open transactions");
        for _ in 0..SNAPSHOT_ATTEMPTS {
            let mut start = slot::begin(&self.foreign.source, true).await.map_err(failed)?;
            let read = tokio::select! {
                read = loader.read(start.snapshot_id.clone()) => Some(read.map_err(FollowError::Caller)?),
                found = self.deadlock(&mut start.locks) => found.map(|()| None)?,
            };
            match read {
                Some((dump, order)) => return Ok((start, dump, order)),
                None => {
                    self.caller.progress("restarting pg_dump, because another session waits to lock a table");
                    self.foreign.end_other_sessions().await?;
                }
            }
        }
        Err(FollowError::Locked { attempts: SNAPSHOT_ATTEMPTS })
    }

    /// Polls for a deadlock, and returns when it finds one.
    ///
    /// `locks` is the session in which the import has locked the tables. In the deadlock, `pg_dump` waits for a
    /// statement such as TRUNCATE, and that statement waits for `locks`. But the import keeps `locks` open until
    /// `pg_dump` has locked the tables itself. PostgreSQL does not know that the import is waiting for `pg_dump`, so
    /// it cannot detect the deadlock.
    async fn deadlock(&self, locks: &mut PgConnection) -> Result<(), FollowError> {
        let pid: i32 =
            sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(locks).await.map_err(refused)?;
        loop {
            sleep(POLL_EVERY).await;
            let query = sqlx::query_scalar(IS_DEADLOCKED).bind(APPLICATION_NAME).bind(pid);
            if query.fetch_one(&mut *self.foreign.session.lock().await).await.map_err(refused)? {
                return Ok(());
            }
        }
    }

    /// Waits until the dump has been loaded and the agent is ready to receive changes. Returns the agent's addresses.
    async fn endpoints(&self) -> Result<Vec<v1::Endpoint>, FollowError> {
        loop {
            let operation = self.look().await.unwrap_or_default();
            check_running(&operation)?;
            let endpoints = operation.progress.clone().unwrap_or_default().transfer_endpoints;
            if is_open(&operation, Goal::ReceiveChanges) && !endpoints.is_empty() {
                return Ok(endpoints);
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Waits until the tenant is active or the operation has ended, and fails if the source stays closed for too long.
    /// `limit` holds the time when the source was closed, and the maximum length of the pause.
    async fn activation(&self, limit: Option<(Instant, Duration)>) -> Result<(), FollowError> {
        let (mut seen, mut advanced) = (None, Instant::now());
        loop {
            let operation = self.look().await;
            if let Some(operation) = &operation {
                if has_ended(operation) || is_activated(operation) {
                    return Ok(());
                }
                check_running(operation)?;
                let open = operation.steps.iter().position(|step| step.state() == v1::step::State::Open);
                // `FinishCopy` refreshes materialized views, so it may take a long time. Do not count this step as
                // stalled while the agent reports progress. The agent detects a stall itself.
                let is_finishing = is_open(operation, Goal::FinishCopy) && operation.progress.is_some();
                if seen.replace(open) != Some(open) || is_finishing {
                    advanced = Instant::now();
                }
            }
            if limit.is_some_and(|(since, limit)| since.elapsed() > limit) {
                return Err(FollowError::PauseTooLong);
            }
            if advanced.elapsed() > STALL_MAX {
                return Err(FollowError::Stalled(STALL_MAX));
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Checks the source repeatedly. Returns an error once the import cannot or must not continue.
    async fn watch(&self, lsn: u64, history: &History) -> FollowError {
        let (mut round, mut own_wal) = (0, OwnWal::default());
        while self.stage() < Stage::Confirmed {
            match self.check_source(lsn, history, round, &mut own_wal).await {
                Err(error) if self.stage() < Stage::Confirmed => return error,
                _ => sleep(WATCH_EVERY).await,
            }
            round += 1;
        }
        std::future::pending().await
    }

    async fn check_source(
        &self,
        lsn: u64,
        history: &History,
        round: u64,
        own_wal: &mut OwnWal,
    ) -> Result<(), FollowError> {
        // Keep the closer's session alive. An idle session might be disconnected before the switch needs it.
        self.closer.session.lock().await.ping().await.map_err(|error| failed(error.into()))?;
        let (source, mut session) = (&self.foreign.source, self.foreign.session.lock().await);
        let mut retained = slot::retained_bytes(source, &mut session).await.map_err(failed)?;
        if let Some(tenant) = self.tenant.get() {
            retained = retained.saturating_sub(own_wal.update(&mut session, tenant).await?);
        }
        if retained > self.options.max_retained_wal {
            return Err(FollowError::RetainedWal(retained));
        }
        history.check(&mut session).await.map_err(failed)?;
        // `follow::run` makes the same checks, but only after the dump is loaded. Check here too, so that an import
        // that is bound to fail stops early.
        if self.stage() < Stage::Following && round.is_multiple_of(ROUNDS_PER_SCHEMA_CHECK) {
            slot::check(source, &mut session, lsn).await.map_err(failed)?;
            publication::check(source, &mut session).await.map_err(failed)?;
        }
        Ok(())
    }
}

/// Fails if the operation is being undone, has been undone or is stuck.
pub(super) fn check_running(operation: &v1::Operation) -> Result<(), FollowError> {
    match operation.state() {
        State::Undoing | State::Undone | State::Stuck => {
            Err(FollowError::Undoing { operation: operation.id.clone(), reason: operation.reason.clone() })
        }
        State::Unspecified | State::Queued | State::Running | State::Done => Ok(()),
    }
}

pub(super) fn has_ended(operation: &v1::Operation) -> bool {
    matches!(operation.state(), State::Done | State::Undone | State::Stuck)
}

/// Whether the tenant is active. The operation may still have a step left, but it can no longer be undone.
pub(super) fn is_activated(operation: &v1::Operation) -> bool {
    let mut steps = operation.steps.iter();
    operation.state() == State::Done
        || steps.any(|step| step.name == Goal::Activate.as_str() && step.state() == v1::step::State::Done)
}

fn is_open(operation: &v1::Operation, goal: Goal) -> bool {
    let mut steps = operation.steps.iter();
    steps.any(|step| step.name == goal.as_str() && step.state() == v1::step::State::Open)
}
