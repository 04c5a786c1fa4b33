//! Notices when PostgreSQL's clock jumps, and records that in the WAL for later restores.

use std::time::Duration;

use reeve_database::Error;
use reeve_storage::backup::clock::{JUMP_MIN_MICROS, Jump, NEAR_MICROS, show};
use tracing::warn;

use crate::guard;
use crate::handle::Host;

const NOW: &str = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::int8";

/// Compares PostgreSQL's clock with the time since boot.
#[derive(Default)]
pub(super) struct ClockWatch {
    last: Option<Sample>,
    /// The last jump, and the time since boot at which it was noticed.
    jump: Option<(Jump, Duration)>,
}

/// A reading of PostgreSQL's clock. `sent` and `received` are the time since boot just before and just after the
/// reading.
#[derive(Clone, Copy)]
struct Sample {
    time: i64,
    sent: Duration,
    received: Duration,
}

impl ClockWatch {
    /// Returns whether the clock has jumped since the last call.
    pub(super) async fn check(&mut self, host: &Host) -> Result<bool, Error> {
        let sent = guard::now();
        let time = sqlx::query_scalar(NOW).fetch_one(host.server()).await?;
        let received = guard::now();
        let sample = Sample { time, sent, received };
        let Some(jump) = self.last.replace(sample).and_then(|last| last.jump_to(sample)) else {
            return Ok(false);
        };
        warn!(
            from = show(jump.from),
            to = show(jump.to),
            "PostgreSQL's clock has jumped; a restore to a time near the jump may be inaccurate"
        );
        self.jump = Some((jump, received));
        Ok(true)
    }

    /// If the clock has jumped recently, records the jump in the WAL. Each call records the jump again, because a
    /// restore reads only the WAL around its target time and could miss a single record.
    pub(super) async fn record(&self, host: &Host) -> Result<(), Error> {
        let is_recent = |at: Duration| micros(guard::now().saturating_sub(at)) <= NEAR_MICROS;
        if let Some((jump, _)) = self.jump.filter(|(_, at)| is_recent(*at)) {
            let query = sqlx::query("SELECT FROM pg_create_restore_point($1)");
            query.bind(jump.restore_point()).execute(host.server()).await?;
        }
        Ok(())
    }
}

impl Sample {
    /// The jump between two samples, if any. The tolerance grows with the duration of the queries, so that a slow
    /// query is not mistaken for a jump.
    fn jump_to(self, next: Sample) -> Option<Jump> {
        let earliest = self.time + micros(next.sent.saturating_sub(self.received));
        let latest = self.time + micros(next.received.saturating_sub(self.sent));
        let from = next.time.clamp(earliest, latest);
        ((next.time - from).abs() > JUMP_MIN_MICROS).then_some(Jump { from, to: next.time })
    }
}

fn micros(duration: Duration) -> i64 {
    duration.as_micros() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_answer_is_not_a_jump() {
        let sample = |time: i64, sent, received| Sample {
            time: time * 1_000_000,
            sent: Duration::from_secs(sent),
            received: Duration::from_secs(received),
        };
        for (next, step) in [
            (sample(1_003, 3, 3), None),
            (sample(1_003, 3, 60), None),
            (sample(1_060, 3, 60), None),
            (sample(1_603, 3, 3), Some(600)),
            (sample(403, 3, 60), Some(-600)),
        ] {
            let jump = sample(1_000, 0, 0).jump_to(next);
            assert_eq!(jump.map(|jump| (jump.to - jump.from) / 1_000_000), step);
        }
    }
}
