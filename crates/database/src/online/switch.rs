//! Performs the switch at the end of a move. The switch asks the clients to pause, closes the source database to new
//! sessions, and completes the copy. The request to pause is called the hold.
//!
//! ```text
//! hold ─► wait for open transactions ─► close ─► check the schema ─► apply to the end ─► remainder ─► complete
//! ```
//! No write is lost even if a client ignores the hold, because the source is closed before the last changes are
//! copied. The hold only protects clients from errors.

use std::time::Duration;

use futures::future::BoxFuture;
use reeve_domain::relocation::online::plan::PAUSE_TOO_LONG;
use reeve_proto::backoff::Backoff;
use reeve_proto::v1::{MovePhase, MoveProgress, ReplicaIdentity};
use sqlx::{AssertSqlSafe, PgConnection};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::monitor::{Monitor, SLICE};
use super::publication;
use super::remainder::Remainder;
use super::stream::{NO_LIMIT, Stream};
use crate::error::Error;

/// How long clients get to notice the hold. An idle session also counts as busy for this long after its last
/// statement, because it may be about to send another statement.
const NOTICE: Duration = Duration::from_millis(100);
/// How long to wait for clients that ignore the hold. This wait starts when all transactions that began before the
/// hold have ended.
const IGNORING_MAX: Duration = Duration::from_millis(200);
/// The initial and the maximum time limit for catching up with the source. An attempt to switch begins only after the
/// copy has caught up within the limit. Each time that catching up takes longer, the limit is raised.
const SMALL_LAG: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// The initial and the maximum stall timeout. An attempt that makes no progress for that long is cancelled, and the
/// timeout doubles for the next attempt.
const STALL_MAX: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(40)];
const BACKOFF: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(30)];
/// The move fails after this many attempts have exceeded `max_pause`, because each such attempt is an outage for the
/// tenant.
const OVERRUNS_MAX: u32 = 3;
const WAIT_SLICE: Duration = Duration::from_millis(100);
const REOPEN_MAX: Duration = Duration::from_secs(20);

const PREPARED: &str = "SELECT owner::text, (extract(epoch FROM now() - prepared) * 1000)::bigint \
    FROM pg_prepared_xacts WHERE database = current_database() ORDER BY prepared LIMIT 1";
const OWN_PIDS: &str = "SELECT pg_backend_pid() \
    UNION ALL SELECT active_pid FROM pg_replication_slots WHERE slot_name = $1 AND active";

/// The parts of the switch that differ between a move and an import.
///
/// An attempt calls `hold(true)` and then `close`. If the attempt is called off or fails, it calls `reopen` and then
/// `hold(false)`. It skips `reopen` if it never called `close`.
///
/// `close` may be cancelled when the pause has lasted too long, so `reopen` must also undo a partial `close`. A caller
/// that cancels [`super::follow::run`] must reopen the source itself.
pub trait Switch: Send {
    /// Returns whether the switch may begin. This method is called twice a second, even while the copy is still
    /// catching up. The method must return at once, because the move applies no changes during the call.
    fn permission(&mut self) -> impl Future<Output = Result<Permission, Error>> + Send;

    /// Asks the clients to delay new transactions if `is_on` is true, and to resume otherwise. Returns whether the
    /// clients are paused. If they could not be paused, the attempt is called off. If there are no clients to ask,
    /// this returns `is_on`.
    fn hold(&mut self, is_on: bool) -> impl Future<Output = Result<bool, Error>> + Send;

    /// Makes the source refuse new sessions, ends all sessions that could write, and verifies the result. The sessions
    /// in `own_pids` must stay open, because the move itself uses them. One of them is the move's WAL sender. The move
    /// opens no further session while the source is closed.
    fn close(&mut self, own_pids: &[i32]) -> impl Future<Output = Result<(), Error>> + Send;

    /// Runs last while the source is closed: lets the source's change streams send their remaining changes. If the
    /// attempt must be called off, returns what it waited for.
    fn drain(&mut self) -> impl Future<Output = Result<Option<String>, Error>> + Send {
        std::future::ready(Ok(None))
    }

    /// Returns a check that fails if the copy's locale or settings differ from the source's. It runs while changes are
    /// applied, so it borrows nothing.
    fn check_profile(&self) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Undoes `close`. Safe to repeat.
    fn reopen(&mut self) -> impl Future<Output = Result<(), Error>> + Send;

    /// An SQL condition on `pg_stat_activity` that selects the sessions whose transactions the switch waits for. The
    /// caller further limits it to client sessions in the source's database, and excludes the move's own sessions.
    fn tenant_sessions(&self) -> String;

    /// Receives the progress twice a second, and whenever the phase changes.
    fn report(&mut self, progress: &MoveProgress);
}

/// Whether the switch may begin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permission {
    pub may_switch: bool,
    /// If true, transactions that are still open after `transaction_wait` are terminated.
    pub force: bool,
    /// How often an operator has asked to repeat the comparison. The switch does not begin before the last request is
    /// answered.
    pub comparisons_requested: u32,
    /// Why the switch may not begin, as a message for the operator.
    pub waiting_for: String,
}

/// The limits and the state that are kept across attempts to switch.
pub(super) struct Attempts {
    max_pause: Option<Duration>,
    transaction_wait: Duration,
    stall_max: Duration,
    backoff: Backoff,
    /// Why the last attempt was called off.
    called_off: String,
    /// The number of attempts that closed the source and then exceeded `max_pause`.
    overruns: u32,
}

/// One attempt, and the sessions that it uses.
struct Attempt<'a, 'b, 'c, S> {
    monitor: &'a mut Monitor<'b, 'c, S>,
    stream: &'a mut Stream,
    remainder: &'a mut Remainder,
    transaction_wait: Duration,
    own_pids: Vec<i32>,
    /// What the attempt is currently waiting for, as text for the operator.
    doing: String,
    closed_at: Option<Instant>,
}

/// Why [`Attempts::run`] has returned.
pub(super) enum Outcome {
    /// The copy is complete. The text is a line for the report.
    Complete(String),
    /// An attempt was interrupted during a statement, so the move's sessions cannot be used again.
    Interrupted,
    ComparisonDue,
}

/// How the clients' pause ended.
enum Ending {
    Complete,
    Cancelled,
    /// The attempt was interrupted after this long, while a statement was running.
    CutShort(Duration),
}

/// A session of the tenant that is in a transaction, or was active a moment ago.
struct Busy {
    role: String,
    /// The age of its transaction.
    age: Option<Duration>,
}

impl Attempts {
    pub(super) fn new(max_pause: Option<Duration>, transaction_wait: Duration) -> Attempts {
        Attempts {
            max_pause,
            transaction_wait,
            stall_max: STALL_MAX[0],
            backoff: Backoff::between(BACKOFF[0], BACKOFF[1]),
            called_off: String::new(),
            overruns: 0,
        }
    }

    /// Makes attempts until the copy is complete, or until the caller has other work to do first.
    pub(super) async fn run<S: Switch>(
        &mut self,
        monitor: &mut Monitor<'_, '_, S>,
        stream: &mut Stream,
        remainder: &mut Remainder,
    ) -> Result<Outcome, Error> {
        let identities = publication::identities(monitor.source).await?;
        let own = sqlx::query_scalar(OWN_PIDS).bind(monitor.source.name());
        let mut own_pids: Vec<i32> = own.fetch_all(&mut monitor.admin).await?;
        own_pids.push(remainder.source_pid().await?);
        let mut attempt = Attempt {
            monitor,
            stream,
            remainder,
            transaction_wait: self.transaction_wait,
            own_pids,
            doing: String::new(),
            closed_at: None,
        };
        attempt.prepare().await?;
        let mut is_prepared = true;
        loop {
            attempt.monitor.reporter.status.set_phase(MovePhase::Ready);
            while let Some(obstacle) = self.obstacle(&mut attempt).await? {
                if attempt.monitor.is_comparison_due() {
                    return Ok(Outcome::ComparisonDue);
                }
                attempt.monitor.reporter.wait_for(&obstacle);
                attempt.monitor.step(attempt.stream, NO_LIMIT, WAIT_SLICE).await?;
                is_prepared = false;
            }
            if !std::mem::take(&mut is_prepared) {
                attempt.prepare().await?;
                if self.obstacle(&mut attempt).await?.is_some() {
                    continue;
                }
            }

            let ending = self.pause(&mut attempt, &identities).await;
            if let (Ok(Ending::Complete), Some(closed_at)) = (&ending, attempt.closed_at) {
                return Ok(Outcome::Complete(format!(
                    "applied {} changed rows; the copy was complete {} ms after the source was closed, in attempt {}",
                    attempt.stream.rows(),
                    closed_at.elapsed().as_millis(),
                    attempt.monitor.reporter.status.switch_attempts
                )));
            }
            let was_closed = attempt.closed_at.is_some();
            attempt.call_off().await?;
            self.backoff.note(Instant::now());
            self.called_off = match &ending {
                Ok(Ending::CutShort(after)) => format!("{}, after {} ms", attempt.doing, after.as_millis()),
                Ok(_) => attempt.doing.clone(),
                Err(error) => error.to_string(),
            };
            info!(waiting_for = self.called_off, "the switch was called off");
            if let Ending::CutShort(after) = ending? {
                self.overruns += u32::from(was_closed && self.max_pause.is_some_and(|limit| after >= limit));
                if self.overruns == OVERRUNS_MAX {
                    let why = format!(
                        "{OVERRUNS_MAX} attempts at the switch exceeded --max-pause; the last one waited for {}",
                        self.called_off
                    );
                    return Err(Error::permanent(PAUSE_TOO_LONG, why));
                }
                return Ok(Outcome::Interrupted);
            }
        }
    }

    /// Returns the reason why an attempt cannot begin yet, if there is one.
    async fn obstacle<S: Switch>(
        &self,
        attempt: &mut Attempt<'_, '_, '_, S>,
    ) -> Result<Option<String>, Error> {
        let permission = attempt.monitor.permission.clone();
        if !permission.may_switch || attempt.monitor.is_comparison_due() {
            return Ok(Some(permission.waiting_for));
        }
        if let Some(prepared) = prepared(&mut attempt.monitor.admin).await? {
            return Ok(Some(prepared));
        }
        let oldest = attempt.busy().await?.into_iter().next();
        if let Some(oldest) = oldest.filter(|one| !permission.force && one.age >= Some(self.transaction_wait))
        {
            return Ok(Some(oldest.to_string()));
        }
        let is_due = self.backoff.is_due(Instant::now());
        Ok((!is_due).then(|| format!("the next attempt; the last one waited for {}", self.called_off)))
    }

    async fn pause<S: Switch>(
        &mut self,
        attempt: &mut Attempt<'_, '_, '_, S>,
        identities: &[ReplicaIdentity],
    ) -> Result<Ending, Error> {
        let reporter = &mut *attempt.monitor.reporter;
        reporter.status.switch_attempts += 1;
        reporter.set_phase(MovePhase::Switching);
        let (progress, began) = (reporter.progress.clone(), Instant::now());
        let (max_pause, stall_max) = (self.max_pause, self.stall_max);
        let has_all = tokio::select! {
            // Poll the timeouts first. Otherwise a fast copy could use up the task's Tokio budget and starve the
            // timers.
            biased;
            () = sleep(max_pause.unwrap_or_default()), if max_pause.is_some() => None,
            () = progress.stalled(began, stall_max) => {
                self.stall_max = STALL_MAX[1].min(2 * stall_max);
                None
            }
            has_all = attempt.close_and_copy() => Some(has_all?),
        };
        match has_all {
            Some(true) => {}
            Some(false) => return Ok(Ending::Cancelled),
            None => return Ok(Ending::CutShort(began.elapsed())),
        }
        // `max_pause` does not apply from here on. Only one commit is left, and that is quicker than calling the
        // attempt off.
        attempt.now_waits_for("the target's last commit");
        let applier = attempt.stream.applier();
        let completing = async {
            applier.begin().await?;
            applier.complete(identities).await
        };
        match timeout(stall_max, completing).await {
            Ok(completed) => completed.map(|()| Ending::Complete),
            Err(_) => Ok(Ending::CutShort(began.elapsed())),
        }
    }
}

impl<S: Switch> Attempt<'_, '_, '_, S> {
    /// Does as much work as possible before the pause. Returns once the lag is small.
    async fn prepare(&mut self) -> Result<(), Error> {
        // A server's settings may have changed since the comparison.
        let checking = self.monitor.reporter.switch.check_profile();
        self.monitor.while_applying(self.stream, NO_LIMIT, checking).await?;
        let mark = self.monitor.mark().await?;
        self.monitor.catch_up(self.stream, mark).await?;
        self.monitor.reporter.wait_for("the copy of unlogged tables, materialized views and large objects");
        let reached = self.stream.reached();
        let copying = self.remainder.copy(self.stream.applier());
        self.monitor.while_reporting(reached, copying).await?;
        self.monitor.reporter.wait_for("a smaller lag");
        let mut small = SMALL_LAG[0];
        loop {
            let (began, mark) = (Instant::now(), self.monitor.mark().await?);
            self.monitor.catch_up(self.stream, mark).await?;
            if began.elapsed() <= small {
                self.monitor.permission = self.monitor.reporter.switch.permission().await?;
                return Ok(());
            }
            small = SMALL_LAG[1].min(small + SMALL_LAG[0]);
        }
    }

    /// Pauses the clients, closes the source, and copies the last data. Returns false if the attempt must be called
    /// off. `doing` then holds the reason.
    async fn close_and_copy(&mut self) -> Result<bool, Error> {
        self.now_waits_for("the clients to pause");
        if !self.monitor.reporter.switch.hold(true).await? || !self.wait_for_transactions().await? {
            return Ok(false);
        }
        self.now_waits_for("the source to block logins and end sessions");
        self.closed_at = Some(Instant::now());
        self.monitor.reporter.switch.close(&self.own_pids).await?;
        // A prepared transaction blocks the switch, because any session could commit it later.
        if let Some(prepared) = prepared(&mut self.monitor.admin).await? {
            self.doing = prepared;
            return Ok(false);
        }
        self.now_waits_for("the schema check");
        publication::check(self.monitor.source, &mut self.monitor.admin).await?;

        self.now_waits_for("the last changes");
        let end = self.monitor.mark().await?;
        let mut before = (0, 0);
        while !self.stream.apply(end, SLICE).await? {
            let now = (self.stream.reached(), self.stream.rows());
            if std::mem::replace(&mut before, now) != now {
                self.monitor.reporter.progress.keep_alive();
            }
        }
        self.now_waits_for("the copy of sequences, unlogged tables, materialized views and large objects");
        self.remainder.copy(self.stream.applier()).await?;
        self.now_waits_for("the last change events");
        if let Some(stream) = self.monitor.reporter.switch.drain().await? {
            self.doing = stream;
            return Ok(false);
        }
        Ok(true)
    }

    /// Waits for the tenant's open transactions, and returns whether the source may be closed. Closing terminates any
    /// transactions that are still open.
    async fn wait_for_transactions(&mut self) -> Result<bool, Error> {
        let (began, is_forced) = (Instant::now(), self.monitor.permission.force);
        let mut earlier_ended = None;
        loop {
            self.stream.apply(NO_LIMIT, SLICE).await?;
            let waited = began.elapsed();
            if waited < NOTICE {
                continue;
            }
            let mut busy = self.busy().await?;
            busy.retain(|one| !is_forced || one.age < Some(self.transaction_wait));
            let Some(oldest) = busy.first() else {
                return Ok(true);
            };
            self.now_waits_for(&oldest.to_string());
            if earlier_ended.is_none() && oldest.age >= Some(waited - NOTICE) {
                if waited >= self.transaction_wait {
                    return Ok(is_forced);
                }
            } else if earlier_ended.get_or_insert_with(Instant::now).elapsed() >= IGNORING_MAX {
                return Ok(true);
            }
        }
    }

    /// Lists the tenant's busy sessions, starting with the one that has the oldest transaction.
    async fn busy(&mut self) -> Result<Vec<Busy>, Error> {
        let query = format!(
            "SELECT coalesce(usename::text, ''), (extract(epoch FROM clock_timestamp() - xact_start) * 1000)::bigint \
             FROM pg_stat_activity WHERE datname = current_database() AND backend_type = 'client backend' \
                AND pid <> ALL ($1) AND ({}) \
                AND (xact_start IS NOT NULL OR state_change > clock_timestamp() - interval '{} ms') \
             ORDER BY xact_start NULLS LAST",
            self.monitor.reporter.switch.tenant_sessions(),
            NOTICE.as_millis()
        );
        let query = sqlx::query_as(AssertSqlSafe(query)).bind(&self.own_pids);
        let rows: Vec<(String, Option<i64>)> = query.fetch_all(&mut self.monitor.admin).await?;
        let busy = |(role, age_ms): (String, Option<i64>)| Busy {
            role,
            age: age_ms.map(|ms| Duration::from_millis(ms.max(0).unsigned_abs())),
        };
        Ok(rows.into_iter().map(busy).collect())
    }

    fn now_waits_for(&mut self, what: &str) {
        what.clone_into(&mut self.doing);
        self.monitor.reporter.progress.keep_alive();
    }

    /// Reopens the source and then ends the hold, in that order, so that no client finds the source closed.
    async fn call_off(&mut self) -> Result<(), Error> {
        let switch = &mut *self.monitor.reporter.switch;
        let until = Instant::now() + REOPEN_MAX;
        let mut reopened = Ok(());
        while self.closed_at.is_some() {
            let too_slow = |_| Err(Error::retry("TIMEOUT", "it does not answer"));
            reopened = timeout(REOPEN_MAX, switch.reopen()).await.unwrap_or_else(too_slow);
            match &reopened {
                Err(error) if !error.is_permanent() && Instant::now() < until => sleep(WAIT_SLICE).await,
                _ => self.closed_at = None,
            }
        }
        if let Err(error) = switch.hold(false).await {
            warn!(%error, "cannot resume the paused clients; they resume when the pause times out");
        }
        // If the source could not be reopened, make the error permanent. A retry would continue the move while the
        // tenant stays locked out.
        reopened.map_err(|error| error.of("the source still refuses the tenant's logins").for_good())
    }
}

impl std::fmt::Display for Busy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.age {
            Some(age) => write!(f, "a transaction of {} that began {} s ago", self.role, age.as_secs()),
            None => write!(f, "a session of {} that is still in use", self.role),
        }
    }
}

/// Describes the oldest prepared transaction.
async fn prepared(admin: &mut PgConnection) -> Result<Option<String>, Error> {
    let oldest: Option<(Option<String>, i64)> = sqlx::query_as(PREPARED).fetch_optional(admin).await?;
    Ok(oldest.map(|(role, age_ms)| {
        format!(
            "a transaction of {} that was prepared {} s ago; commit it or roll it back",
            role.as_deref().unwrap_or("a dropped role"),
            age_ms / 1_000
        )
    }))
}
