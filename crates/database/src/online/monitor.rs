//! Watches the source while its changes are applied: measures the lag, checks the schema, and reports the progress.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use reeve_proto::v1::{MovePhase, MoveProgress};
use sqlx::PgConnection;
use tokio::time::Instant;

use super::publication;
use super::source::Source;
use super::stream::{Limit, Stream};
use super::switch::{Permission, Switch};
use crate::error::Error;
use crate::progress::Progress;

/// The length of one time slice for applying changes. Other checks run between the slices.
pub(super) const SLICE: Duration = Duration::from_millis(5);
const REPORT_EVERY: Duration = Duration::from_millis(500);
const CHECK_EVERY: Duration = Duration::from_secs(3);
/// The remaining time is estimated from this much recent history.
const RATE_WINDOW: Duration = Duration::from_secs(10);
const WAL_PAGE_BYTES: u64 = 8_192;

const FLUSHED: &str = "SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint";
/// Commits a transaction that the source sends to the stream, and returns its ID. The LSN that
/// `pg_logical_emit_message` returns is not used, because on Aurora it may be unrelated to the stream's positions.
const MARK: &str = "SELECT pg_current_xact_id()::text::bigint \
    FROM pg_logical_emit_message(true, 'reeve_move', ''::text), set_config('synchronous_commit', 'local', true)";

/// Reports the move's progress. The same reporter is kept when the database sessions are reopened.
pub(super) struct Reporter<'a, S> {
    pub switch: &'a mut S,
    pub progress: Progress,
    pub status: MoveProgress,
}

impl<S: Switch> Reporter<'_, S> {
    pub(super) fn set_phase(&mut self, phase: MovePhase) {
        self.status.set_phase(phase);
        self.status.waiting_for.clear();
        self.send();
    }

    pub(super) fn wait_for(&mut self, what: &str) {
        if self.status.waiting_for != what {
            what.clone_into(&mut self.status.waiting_for);
            self.send();
        }
    }

    fn send(&mut self) {
        self.progress.set_move(self.status.clone());
        self.switch.report(&self.status);
    }
}

pub(super) struct Monitor<'a, 'b, S> {
    pub source: &'a Source,
    pub admin: PgConnection,
    pub reporter: &'a mut Reporter<'b, S>,
    /// Whether the switch may begin. This is refreshed with each progress report.
    pub permission: Permission,
    lag: Lag,
    next_report: Instant,
    next_check: Instant,
}

impl<'a, 'b, S: Switch> Monitor<'a, 'b, S> {
    pub(super) fn new(source: &'a Source, admin: PgConnection, reporter: &'a mut Reporter<'b, S>) -> Self {
        Monitor {
            source,
            admin,
            reporter,
            permission: Permission::default(),
            lag: Lag::default(),
            next_report: Instant::now(),
            next_check: Instant::now() + CHECK_EVERY,
        }
    }

    /// Whether the copy has never been compared with the source, or an operator has asked for that since.
    pub(super) fn is_comparison_due(&self) -> bool {
        let last = self.reporter.status.comparison.as_ref();
        last.is_none_or(|last| last.request < self.permission.comparisons_requested)
    }

    /// The source's flush LSN. The source can send WAL only up to this position.
    pub(super) async fn flushed(&mut self) -> Result<u64, Error> {
        let lsn: i64 = sqlx::query_scalar(FLUSHED).fetch_one(&mut self.admin).await?;
        Ok(lsn.unsigned_abs())
    }

    /// Returns a limit that follows all commits so far, including asynchronous commits. The WAL is flushed up to that
    /// limit, so the source can send it immediately.
    pub(super) async fn mark(&mut self) -> Result<Limit, Error> {
        let xid: i64 = sqlx::query_scalar(MARK).fetch_one(&mut self.admin).await?;
        // The stream's transaction IDs lack the epoch, which is in the upper 32 bits.
        Ok(Limit::After(xid as u32))
    }

    /// Applies changes for one time slice. Returns true if the target has stored all transactions up to `limit`, and
    /// no later ones.
    pub(super) async fn step(
        &mut self,
        stream: &mut Stream,
        limit: Limit,
        time: Duration,
    ) -> Result<bool, Error> {
        let has_reached = stream.apply(limit, time).await?;
        self.reporter.progress.keep_alive();
        self.reporter.status.applied_rows = stream.rows();
        self.tick(stream.reached()).await?;
        Ok(has_reached)
    }

    /// Applies changes until the target has stored all transactions up to `limit`, and no later ones.
    pub(super) async fn catch_up(&mut self, stream: &mut Stream, limit: Limit) -> Result<(), Error> {
        while !self.step(stream, limit, SLICE).await? {}
        Ok(())
    }

    /// Runs `work`, and meanwhile applies the transactions up to `limit`.
    pub(super) async fn while_applying<T>(
        &mut self,
        stream: &mut Stream,
        limit: Limit,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let is_done = AtomicBool::new(false);
        let applying = async {
            while !is_done.load(Ordering::Relaxed) {
                if self.step(stream, limit, 4 * SLICE).await? {
                    tokio::time::sleep(SLICE).await;
                }
            }
            Ok::<(), Error>(())
        };
        Ok(tokio::try_join!(finish(work, &is_done), applying)?.0)
    }

    /// Runs `work`, and keeps reporting progress. No changes are applied meanwhile, so `work` can use the applier, and
    /// the copy stays at the position `reached`.
    pub(super) async fn while_reporting<T>(
        &mut self,
        reached: u64,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let is_done = AtomicBool::new(false);
        let reporting = async {
            while !is_done.load(Ordering::Relaxed) {
                self.tick(reached).await?;
                tokio::time::sleep(SLICE).await;
            }
            Ok::<(), Error>(())
        };
        Ok(tokio::try_join!(finish(work, &is_done), reporting)?.0)
    }

    async fn tick(&mut self, reached: u64) -> Result<(), Error> {
        if Instant::now() >= self.next_check {
            let began = Instant::now();
            publication::check(self.source, &mut self.admin).await?;
            // With a large schema the check is slow, so run it less often and leave time for applying changes.
            self.next_check = Instant::now() + CHECK_EVERY.max(20 * began.elapsed());
        }
        if Instant::now() >= self.next_report {
            let flushed = self.flushed().await?;
            self.lag.measure(Instant::now(), flushed, reached, &mut self.reporter.status);
            self.permission = self.reporter.switch.permission().await?;
            self.reporter.send();
            self.next_report = Instant::now() + REPORT_EVERY;
        }
        Ok(())
    }
}

/// Runs `work`, and then sets `is_done`. The flag lets a concurrent loop stop by itself, instead of being cancelled in
/// the middle of an SQL statement.
async fn finish<T>(work: impl Future<Output = Result<T, Error>>, is_done: &AtomicBool) -> Result<T, Error> {
    let result = work.await;
    is_done.store(true, Ordering::Relaxed);
    result
}

#[derive(Default)]
struct Lag {
    /// The source's positions that the copy has not reached, each with the time at which it was observed.
    pending: VecDeque<(Instant, u64)>,
    /// Recent lags in bytes.
    recent: VecDeque<(Instant, u64)>,
}

impl Lag {
    fn measure(&mut self, now: Instant, flushed: u64, reached: u64, status: &mut MoveProgress) {
        // A flush that ends at a page boundary may end in the middle of a record. The source cannot send that record
        // yet, so leave out the last page.
        let sendable = match flushed.is_multiple_of(WAL_PAGE_BYTES) {
            true => flushed.saturating_sub(WAL_PAGE_BYTES),
            false => flushed,
        };
        let bytes = sendable.saturating_sub(reached);
        self.pending.push_back((now, sendable));
        self.pending.retain(|(_, lsn)| *lsn > reached);
        self.recent.push_back((now, bytes));
        self.recent.retain(|(at, _)| now - *at <= RATE_WINDOW);

        let behind = self.pending.front().map_or(Duration::ZERO, |(at, _)| now - *at);
        (status.lag_bytes, status.lag_ms) = (Some(bytes), Some(behind.as_millis() as u64));
        let shrinking = self.recent.front().filter(|(_, earlier)| *earlier > bytes);
        status.remaining_ms =
            shrinking.filter(|_| status.phase() == MovePhase::CatchingUp).map(|(at, earlier)| {
                ((now - *at).as_millis() * u128::from(bytes) / u128::from(earlier - bytes)) as u64
            });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_is_known_only_while_the_lag_shrinks() {
        let (mut lag, mut status, began) = (Lag::default(), MoveProgress::default(), Instant::now());
        status.set_phase(MovePhase::CatchingUp);
        for (second, flushed, reached, expected) in [
            (0, 1_001, 1, (1_000, 0, None)),
            (1, 2_001, 501, (1_500, 1_000, None)),
            (2, 2_001, 1_501, (500, 1_000, Some(2_000))),
            (3, 2_001, 2_001, (0, 0, Some(0))),
        ] {
            lag.measure(began + Duration::from_secs(second), flushed, reached, &mut status);
            let found = (status.lag_bytes.unwrap(), status.lag_ms.unwrap(), status.remaining_ms);
            assert_eq!(found, expected, "after {second} s");
        }
    }
}
