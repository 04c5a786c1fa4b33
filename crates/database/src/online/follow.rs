//! Keeps a move's copy of a database up to date, until the source is closed and the copy is complete.
//!
//! ```text
//! catch up ─► compare ─► copy the remainder ─► wait for permission ─► switch
//!                ▲                                  │  ▲────────────── called off
//!                └────────────── on request ────────┘
//! ```
//! After a transient error all sessions are opened again, except the replication connection. Replacing that connection
//! would make the source decode old WAL again, and would drop a temporary slot.

use std::time::Duration;

use reeve_domain::backup::restore::differences::Accept;
use reeve_proto::backoff::Backoff;
use reeve_proto::v1::{MovePhase, MoveProgress};
use sqlx::postgres::PgConnectOptions;
use tokio::time::Instant;
use tracing::warn;

use super::apply::Applier;
use super::monitor::{Monitor, Reporter};
use super::remainder::Remainder;
use super::source::Source;
use super::stream::Stream;
use super::switch::{Attempts, Outcome, Switch};
use super::{compare, publication, slot};
use crate::cdc::connection::Connection;
use crate::error::Error;
use crate::progress::Progress;

/// [`run`] fails if errors keep occurring for this long.
const RECONNECT_FOR: Duration = Duration::from_secs(120);
/// After this long without errors, the next error starts a new [`RECONNECT_FOR`] period.
const RECOVERED_AFTER: Duration = Duration::from_secs(30);

const READ_ONLY: &str = "25006";

/// Terminates the WAL sender that holds the slot. The sender of an earlier connection may still be running, if the
/// source has not noticed that the connection was lost.
const END_SENDER: &str =
    "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = $1";

/// The arguments of [`run`].
pub struct Follow {
    pub source: Source,
    /// The replication connection that holds a temporary slot. It must not have started streaming yet. `None` if the
    /// slot is permanent.
    pub connection: Option<Connection>,
    /// How to connect to the copy, as the move's temporary login.
    pub target: PgConnectOptions,
    pub progress: Progress,
    /// An attempt to switch is cancelled if it pauses the clients for longer than this.
    pub max_pause: Option<Duration>,
    /// How long an attempt to switch waits for open transactions.
    pub transaction_wait: Duration,
    pub accept_differences: Accept,
}

/// Follows the source until the switch, and returns report lines that state what was verified. On success, the source
/// is closed, the clients are paused, and the copy is complete.
///
/// After an error the source is open again, unless the error says otherwise.
pub async fn run(follow: Follow, switch: &mut impl Switch) -> Result<Vec<String>, Error> {
    let mut follower = Follower {
        is_slot_temporary: follow.connection.is_some(),
        reporter: Reporter { switch, progress: follow.progress.clone(), status: MoveProgress::default() },
        attempts: Attempts::new(follow.max_pause, follow.transaction_wait),
        follow,
        stream: None,
    };
    let mut backoff = Backoff::between(Duration::from_millis(100), Duration::from_secs(2));
    let mut failing: Option<(Instant, Instant)> = None;
    loop {
        let error = match Box::pin(follower.with_new_sessions()).await {
            Ok(Some(proof)) => return Ok(proof),
            Ok(None) => continue,
            Err(error) if error.is_permanent() => return Err(cause_of(&follower.follow.source, error).await),
            Err(error) => error,
        };
        let now = Instant::now();
        let since = match failing {
            Some((since, last)) if now - last < RECOVERED_AFTER => since,
            _ => {
                backoff.reset();
                now
            }
        };
        failing = Some((since, now));
        if now - since >= RECONNECT_FOR || !follower.can_reconnect() {
            return Err(error);
        }
        warn!(%error, "following the source's changes was interrupted; reconnecting");
        let reporter = &mut follower.reporter;
        let status = &mut reporter.status;
        (status.lag_bytes, status.lag_ms, status.remaining_ms) = (None, None, None);
        status.set_phase(MovePhase::CatchingUp);
        reporter.wait_for(&format!("a new connection, after: {error}"));
        reporter.progress.keep_alive();
        reporter.switch.permission().await?;
        tokio::time::sleep(backoff.note(now)).await;
    }
}

/// Checks whether the source's schema has changed, and if so returns that error instead of `error`. A schema change
/// often shows up first as another error: a row change cannot be applied, or the copy differs from the source.
async fn cause_of(source: &Source, error: Error) -> Error {
    let Ok(mut admin) = source.admin().await else {
        return error;
    };
    match publication::check(source, &mut admin).await {
        Err(cause) if cause.is_permanent() => cause,
        _ => error,
    }
}

/// The state that is kept across reconnections.
struct Follower<'a, S> {
    follow: Follow,
    is_slot_temporary: bool,
    reporter: Reporter<'a, S>,
    attempts: Attempts,
    stream: Option<Stream>,
}

impl<S: Switch> Follower<'_, S> {
    fn can_reconnect(&self) -> bool {
        !self.is_slot_temporary
            || self.follow.connection.is_some()
            || self.stream.as_ref().is_some_and(Stream::can_resume)
    }

    /// Opens new sessions, follows the source, and switches. Returns `None` if an attempt to switch was interrupted.
    /// The sessions may then still be running a statement, so the caller must start over with new sessions.
    async fn with_new_sessions(&mut self) -> Result<Option<Vec<String>>, Error> {
        if !self.can_reconnect() {
            let why = "the replication connection has ended, so its temporary slot is gone; start again";
            return Err(Error::permanent(slot::GAP, why));
        }
        let (source, target) = (&self.follow.source, &self.follow.target);
        let mut admin = source.admin().await?;
        publication::check(source, &mut admin).await?;
        self.stream.take_if(|stream| !stream.can_resume());
        let applier = Applier::open(target.clone()).await;
        let applier = applier.map_err(|error| match error.code() {
            // After a failover, the target's address may still point to the former primary, which is now a standby.
            READ_ONLY => Error::retry("CONNECTION", "the target's server is a standby"),
            _ => error.of("cannot open the copy"),
        })?;
        slot::check(source, &mut admin, applier.position()).await?;
        let stream = match &mut self.stream {
            Some(stream) => {
                stream.resume(applier).await?;
                stream
            }
            none => {
                let connection = match self.follow.connection.take() {
                    Some(connection) => connection,
                    None => {
                        sqlx::query(END_SENDER).bind(source.name()).execute(&mut admin).await?;
                        source.replication().await?
                    }
                };
                none.insert(Stream::start(connection, source.name(), applier).await?)
            }
        };

        let (progress, accept) = (&self.follow.progress, self.follow.accept_differences);
        self.reporter.set_phase(MovePhase::CatchingUp);
        progress.begin("catching up", 0, "");
        let mut monitor = Monitor::new(source, admin, &mut self.reporter);
        let mark = monitor.mark().await?;
        monitor.catch_up(stream, mark).await?;
        loop {
            if monitor.is_comparison_due() {
                let comparison = compare::run(&mut monitor, stream, target, accept).await?;
                monitor.reporter.status.comparison = Some(comparison);
            }
            progress.begin("following", 0, "");
            let mut remainder = Remainder::open(source, target, progress, accept.allows_rows()).await?;
            match self.attempts.run(&mut monitor, stream, &mut remainder).await? {
                Outcome::ComparisonDue => {}
                Outcome::Interrupted => return Ok(None),
                Outcome::Complete(switched) => {
                    let mut proof =
                        Vec::from_iter(monitor.reporter.status.comparison.iter().flat_map(compare::proof));
                    proof.extend(remainder.proof());
                    proof.push(switched);
                    return Ok(Some(proof));
                }
            }
        }
    }
}
