//! Finds slow statements by sampling `pg_stat_activity`. PostgreSQL's own slow statement log is not used, because it
//! would contain the statements' values.

use std::collections::BTreeMap;
use std::time::Duration;

use reeve_domain::TenantId;

use super::{attribution, unsigned};
use crate::error::Error;
use crate::server::Server;

/// Selects the statements of tenants' services that have been running for at least `$1` milliseconds.
///
/// Idle sessions still show their last statement, but they are left out because that statement's duration is unknown.
/// `state_change` does not show when the statement ended, because a driver's ping also updates that column.
const RUNNING: &str = "
    SELECT datname::text, pid, (extract(epoch FROM query_start) * 1000000)::bigint,
        (extract(epoch FROM now() - query_start) * 1000)::bigint, coalesce(wait_event_type = 'Lock', false),
        coalesce(query, '')
    FROM pg_stat_activity
    WHERE state = 'active' AND backend_type = 'client backend' AND {is_service}
        AND query_start <= now() - $1::bigint * interval '1 millisecond' AND datid IN {our_databases}";

/// One execution of a statement. It has no `Debug`, because the statement's text may contain a tenant's data.
pub struct Run {
    pub tenant: TenantId,
    pub pid: i32,
    /// Microseconds since 1970.
    pub start_micros: i64,
    /// How long the statement had been running at the last sample.
    pub duration_ms: u64,
    pub waited_for_lock: bool,
    /// The statement as the client sent it.
    pub text: String,
}

/// The pause between two samples. A statement is always found if its duration exceeds the threshold by more than this
/// pause.
pub fn sample_interval(threshold_ms: u32) -> Duration {
    Duration::from_millis(u64::from(threshold_ms / 4).clamp(100, 1_000))
}

/// The statements that are running now, and have reached the threshold.
pub async fn sample(server: &Server, threshold_ms: u32) -> Result<Vec<Run>, Error> {
    let rows: Vec<(String, i32, i64, i64, bool, String)> = sqlx::query_as(attribution::fill(server, RUNNING))
        .bind(i64::from(threshold_ms))
        .fetch_all(server)
        .await?;
    let runs =
        rows.into_iter().filter_map(|(database, pid, start_micros, duration_ms, waited_for_lock, text)| {
            Some(Run {
                tenant: server.tenant_served_from(&database)?,
                pid,
                start_micros,
                duration_ms: unsigned(duration_ms),
                waited_for_lock,
                text,
            })
        });
    Ok(runs.collect())
}

/// Tracks running statements from one sample to the next, so that each statement is reported only once.
#[derive(Default)]
pub struct Tracker {
    /// The runs in the previous sample, keyed by pid and start time.
    running: BTreeMap<(i32, i64), Run>,
}

impl Tracker {
    /// Takes the next sample, and returns the runs that have ended since the previous sample.
    pub fn advance(&mut self, sample: Vec<Run>) -> Vec<Run> {
        let mut earlier = std::mem::take(&mut self.running);
        for mut run in sample {
            let key = (run.pid, run.start_micros);
            run.waited_for_lock |= earlier.remove(&key).is_some_and(|known| known.waited_for_lock);
            self.running.insert(key, run);
        }
        earlier.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(pid: i32, start_micros: i64, duration_ms: u64, waited_for_lock: bool) -> Run {
        Run {
            tenant: TenantId::parse("t_00000000000a").unwrap(),
            pid,
            start_micros,
            duration_ms,
            waited_for_lock,
            text: String::new(),
        }
    }

    #[test]
    fn an_ended_run_is_reported_once_with_its_last_sampled_duration() {
        let mut tracker = Tracker::default();
        let mut ended = |sample: Vec<Run>| -> Vec<(i32, u64, bool)> {
            let ended = tracker.advance(sample).into_iter();
            ended.map(|run| (run.pid, run.duration_ms, run.waited_for_lock)).collect()
        };
        assert_eq!(ended(vec![run(1, 10, 200, true), run(2, 10, 250, false)]), []);
        assert_eq!(ended(vec![run(1, 10, 300, false)]), [(2, 250, false)]);
        // The same session runs its next statement.
        assert_eq!(ended(vec![run(1, 20, 210, false)]), [(1, 300, true)]);
        assert_eq!(ended(Vec::new()), [(1, 210, false)]);
        assert_eq!(ended(Vec::new()), []);
    }
}
