//! Keeps the team's own migration tool out of a database while Reeve migrates it.
//!
//! The session that runs the files holds the tool's advisory locks. So after an agent's crash, they last as long as the
//! file's statement does.

use reeve_schema::applied::Row as HistoryRow;
use reeve_schema::{Layout, Setup, tool_lock};
use sqlx::{PgConnection, Row};
use tokio::time::Instant;

use super::lock_retry::LockRetry;
use super::records;
use crate::error::Error;
use crate::identifiers::tenants_own;

/// The error code for a history table that has changed since [`ToolLock::expect_rows`]. Nothing has run.
pub const HISTORY_CHANGED: &str = "HISTORY_CHANGED";

/// Takes those of the locks `$keys` that are free. Returns the others, each with the process that holds it.
const TRY: &str = "SELECT key, (SELECT pg_catalog.min(pid) FROM pg_catalog.pg_locks \
        WHERE locktype = 'advisory' AND granted AND objsubid = 1 AND (classid::bigint << 32 | objid::bigint) = key \
        AND database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())) \
    FROM pg_catalog.unnest($keys) AS key WHERE NOT pg_catalog.pg_try_advisory_lock(key)";
const RELEASE: &str = "SELECT pg_catalog.pg_advisory_unlock(key) FROM pg_catalog.unnest($keys) AS key";

pub struct ToolLock {
    layout: Layout,
    keys: Vec<i64>,
    /// The keys that the session does not hold.
    missing: Vec<i64>,
    expected_rows: Vec<HistoryRow>,
}

impl ToolLock {
    pub fn new(setup: &Setup, database: &str) -> ToolLock {
        let keys = Vec::from_iter(tool_lock::keys(setup, database));
        ToolLock { layout: setup.layout, missing: keys.clone(), keys, expected_rows: Vec::new() }
    }

    /// Takes the advisory locks, unless the session has them. It polls, because a waiting statement would count as a
    /// blocked query, and the tool's `CREATE INDEX CONCURRENTLY` would wait for that statement in turn.
    pub(super) async fn take(
        &mut self,
        session: &mut PgConnection,
        locks: &LockRetry<'_>,
    ) -> Result<(), Error> {
        let began = Instant::now();
        while !self.missing.is_empty() {
            let busy =
                sqlx::raw_sql(tenants_own(with_keys(TRY, &self.missing))).fetch_all(&mut *session).await?;
            self.missing = busy.iter().map(|row| row.try_get(0)).collect::<Result<Vec<i64>, _>>()?;
            let holder = match busy.first() {
                Some(row) => row.try_get::<Option<i32>, _>(1)?,
                None => {
                    locks.end_wait();
                    break;
                }
            };
            let holder = holder.map_or("another session".to_owned(), |pid| format!("process {pid}"));
            locks
                .wait_for_tool(&format!("{}'s migration lock, which {holder} holds", self.layout), began)
                .await?;
        }
        Ok(())
    }

    /// Releases the locks if the tool would wait for them inside a statement. A concurrent index build waits for every
    /// older statement, so the two would deadlock. The history must already show the file as unfinished.
    pub(super) async fn release_for_index_build(&mut self, session: &mut PgConnection) -> Result<(), Error> {
        if tool_lock::waits_in_a_statement(self.layout) {
            sqlx::raw_sql(tenants_own(with_keys(RELEASE, &self.keys))).execute(session).await?;
            self.missing = self.keys.clone();
        }
        Ok(())
    }

    /// Notes the rows by which the next version's file was chosen.
    pub fn expect_rows(&mut self, rows: &[HistoryRow]) {
        self.expected_rows = rows.to_vec();
    }

    /// For a tool without a lock of its own, locks the history table of `setup` until the transaction ends.
    pub(super) async fn lock_table(&self, session: &mut PgConnection, setup: &Setup) -> Result<(), Error> {
        let Some(table) = self.table_to_lock(setup) else {
            return Ok(());
        };
        let locked = sqlx::raw_sql(tenants_own(format!("LOCK TABLE {table}"))).execute(session).await;
        locked.map(drop).map_err(|error| Error::from(error).of(format!("locking {table}")))
    }

    /// Fails if the tool has changed the table before [`ToolLock::lock_table`] got it.
    pub(super) async fn check_table(&self, session: &mut PgConnection, setup: &Setup) -> Result<(), Error> {
        let Some(table) = self.table_to_lock(setup) else {
            return Ok(());
        };
        match records::select_rows(session, self.layout, &table).await? == self.expected_rows {
            true => Ok(()),
            false => Err(Error::retry(HISTORY_CHANGED, format!("{table} has changed"))),
        }
    }

    fn table_to_lock(&self, setup: &Setup) -> Option<String> {
        setup.history_table().filter(|_| tool_lock::needs_table_lock(self.layout))
    }
}

fn with_keys(sql: &str, keys: &[i64]) -> String {
    sql.replace("$keys", &format!("ARRAY{keys:?}::bigint[]"))
}
