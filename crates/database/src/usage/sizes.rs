//! Keeps the sizes of the databases up to date. Measuring a database scans its entire directory, so idle databases are
//! measured rarely.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use reeve_domain::TenantId;
use reeve_domain::group::usage::Load;
use tracing::debug;

use super::load::Database;
use super::{QUERY_TIMEOUT, Sample, unsigned};
use crate::server::Server;

/// Selects the sizes of the databases in `$1`. A size is NULL if the database was dropped during the query.
const SIZES: &str =
    "SELECT datname::text, pg_database_size(oid) FROM pg_database WHERE datname::text = ANY ($1)";
const PER_ROUND: usize = 50;
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub struct Sizes(BTreeMap<TenantId, Measured>);

#[derive(Clone, Copy)]
struct Measured {
    at: Instant,
    /// The last time at which the size was known to be right, because the database had not been used since `at`.
    confirmed: Instant,
    bytes: u64,
    /// The database's state when it was measured.
    database: Database,
}

impl Sizes {
    /// Measures the databases that are most overdue, and adds all known sizes to the sample.
    pub async fn fill(&mut self, server: &Server, sample: &mut Sample) {
        // A limit of 0 means that PostgreSQL did not respond in this round. Keep the known sizes.
        if sample.report.connection_limit == 0 {
            return;
        }
        // Replay changes a standby's databases without changing its counters, so an outdated size would look current.
        if sample.is_standby {
            return self.0.clear();
        }
        let now = Instant::now();
        let is_same = |id: &TenantId, oid| sample.databases.get(id).is_some_and(|is| is.oid == oid);
        self.0.retain(|id, measured| is_same(id, measured.database.oid));
        let mut due = Vec::new();
        for ((id, database), load) in sample.databases.iter().zip(sample.report.databases.values()) {
            let has_quota = sample.quotas.contains_key(id);
            let at = self.0.get_mut(id).map(|last| {
                let pause = pause(&last.database, database, load, has_quota);
                if pause == HOUR {
                    last.confirmed = now;
                }
                last.at + pause
            });
            // Databases with a quota sort first. The other databases can wait for a later round.
            due.extend(at.is_none_or(|at| at <= now).then_some((!has_quota, at, id)));
        }
        due.sort();
        let names: Vec<String> = due.iter().take(PER_ROUND).map(|(_, _, id)| server.database(id)).collect();
        for (name, bytes) in measure(server, names).await {
            if let (Some(id), Some(bytes)) = (server.tenant_served_from(&name), bytes)
                && let Some(&database) = sample.databases.get(&id)
            {
                self.0.insert(id, Measured { at: now, confirmed: now, bytes: unsigned(bytes), database });
            }
        }
        for (id, load) in &mut sample.report.databases {
            if let Some(measured) = self.0.get(id) {
                load.size_bytes = Some(measured.bytes);
                load.size_age_s = (now - measured.confirmed).as_secs();
            }
        }
    }
}

/// How long to wait after a measurement before measuring the database again. Only an unused database waits an hour.
fn pause(then: &Database, now: &Database, load: &Load, has_quota: bool) -> Duration {
    // Assume that an open transaction is writing, because the counters would not include its writes yet. A database
    // whose growth is blocked is measured every round, because vacuum can shrink it without changing `rows_written`.
    let is_written = now.counters.rows_written != then.counters.rows_written || load.oldest_transaction_s > 0;
    let is_used = is_written || now.counters.transactions != then.counters.transactions;
    // A load or a table rewrite can fill a disk within minutes, and its rollback frees the space at once.
    let is_loading = now.has_long_writer || then.has_long_writer;
    if is_loading || load.growth_blocked || (has_quota && is_written) {
        Duration::ZERO
    } else if is_used {
        MINUTE
    } else {
        HOUR
    }
}

async fn measure(server: &Server, names: Vec<String>) -> Vec<(String, Option<i64>)> {
    if names.is_empty() {
        return Vec::new();
    }
    match tokio::time::timeout(QUERY_TIMEOUT, sqlx::query_as(SIZES).bind(names).fetch_all(server)).await {
        Ok(Ok(rows)) => rows,
        failed => {
            debug!(error = ?failed.map(Result::err), "cannot measure the sizes of databases");
            Vec::new()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_databases_and_those_with_a_quota_are_measured_more_often() {
        for (transactions, rows_written, oldest_transaction_s, has_quota, expected) in [
            (0, 0, 0, true, HOUR),
            (1, 0, 0, true, MINUTE),
            (1, 1, 0, false, MINUTE),
            (1, 1, 0, true, Duration::ZERO),
            (0, 0, 3, true, Duration::ZERO),
        ] {
            let mut now = Database::default();
            (now.counters.transactions, now.counters.rows_written) = (transactions, rows_written);
            let load = Load { oldest_transaction_s, ..Load::default() };
            assert_eq!(pause(&Database::default(), &now, &load, has_quota), expected, "{now:?}");
        }
        let (idle, loading) =
            (Database::default(), Database { has_long_writer: true, ..Database::default() });
        for (then, now) in [(idle, loading), (loading, idle)] {
            assert_eq!(pause(&then, &now, &Load::default(), false), Duration::ZERO);
        }
    }
}
