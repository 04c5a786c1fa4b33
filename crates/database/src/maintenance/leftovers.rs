//! Drops the index copies that an interrupted concurrent reindex leaves behind.
//!
//! `DROP INDEX` waits for every open transaction on the table. The cleanup cannot wait long, because a restore or a
//! move may be queued after it. The cleanup therefore first marks each copy with `COMMENT ON INDEX`, which does not
//! wait for those transactions. It then tries to drop the copy, with a short timeout. If a marked copy remains, the
//! next reindex drops it.

use std::time::Duration;

use sqlx::PgConnection;
use tokio::time::Instant;

use super::statement::Statements;
use super::{Maintenance, ends_session};
use crate::error::Error;
use crate::identifiers::literal;
use crate::schema::lock_retry::LockLimits;

/// The comment on a leftover copy. `schema/objects.sql` looks for the same text, so that such a copy is not reported
/// as drift.
const MARK: &str = "reeve: left by an interrupted reindex";
/// How long a cleanup waits for transactions.
const CLEANUP_WAIT: Duration = Duration::from_secs(2);
/// Each statement may wait at least this long for a lock, even after `CLEANUP_WAIT` has passed.
const WAIT_MIN: Duration = Duration::from_millis(100);

const INVALID: &str = "SELECT indexrelid::bigint FROM pg_catalog.pg_index WHERE NOT indisvalid";
/// Finds the leftover copies. `$1` lists the indexes that were already invalid before the job, and `$2` is [`MARK`].
/// A leftover has a name that ends in `_ccnew` or `_ccold`, and is either marked or newly invalid. A marked copy
/// counts even if it is valid, because a `TRUNCATE` can make an invalid index valid.
const LEFTOVERS: &str = "SELECT pg_catalog.format('%I.%I', n.nspname, c.relname), i.indrelid::bigint \
    FROM pg_catalog.pg_index i \
    JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
    WHERE c.relname ~ '_cc(new|old)[0-9]*$' AND n.nspname <> 'pg_toast' AND pg_catalog.pg_has_role(c.relowner, 'USAGE') \
        AND (pg_catalog.obj_description(c.oid, 'pg_class') = $2 OR NOT i.indisvalid AND c.oid::bigint <> ALL ($1)) \
    ORDER BY 1";

/// A copy that a cleanup could not drop.
pub(super) struct Left {
    pub name: String,
    /// Explains why the copy remains, and gives the statement that drops it.
    pub warning: String,
}

/// The OIDs of the database's invalid indexes.
pub async fn invalid_indexes(session: &mut PgConnection) -> Result<Vec<u32>, Error> {
    let oids: Vec<i64> = sqlx::query_scalar(INVALID).fetch_all(session).await?;
    Ok(oids.into_iter().map(|oid| oid as u32).collect())
}

impl Maintenance<'_> {
    /// Tries for a few seconds to drop the leftover copies, and returns the copies that remain.
    pub(super) async fn clean_up(&self, statements: &mut Statements<'_>) -> Result<Vec<Left>, Error> {
        let limits = LockLimits { retry_for: Duration::ZERO, ..self.limits() };
        let deadline = Instant::now() + CLEANUP_WAIT;
        let mut left = Vec::new();
        for (name, _) in self.leftovers(statements.session).await? {
            let mark = format!("COMMENT ON INDEX {name} IS {}", literal(MARK));
            let is_marked = match statements.run(&mark, &name, WAIT_MIN, limits).await {
                Err(error) if ends_session(&error) => return Err(error),
                result => result.is_ok(),
            };
            let wait = deadline.saturating_duration_since(Instant::now()).max(WAIT_MIN);
            let error = match statements.run(&drop_statement(&name), &name, wait, limits).await {
                Ok(()) => continue,
                Err(error) if ends_session(&error) => return Err(error),
                Err(error) => error,
            };
            let why = match &statements.blocker {
                Some(blocker) => format!("{blocker} blocked its removal"),
                None => error.to_string(),
            };
            let how = if is_marked { "reindex again, or run" } else { "run" };
            let warning = format!(
                "an invalid copy of an index was left, because {why}; to drop it, {how} `{}`",
                drop_statement(&name)
            );
            left.push(Left { name, warning });
        }
        Ok(left)
    }

    /// Drops the copies on one table before the reindex is retried, so that they do not pile up. `wait` is the lock
    /// timeout of each drop.
    pub(super) async fn drop_copies_on(
        &self,
        statements: &mut Statements<'_>,
        table: i64,
        wait: Duration,
    ) -> Result<(), Error> {
        let leftovers = self.leftovers(statements.session).await?;
        for (name, _) in leftovers.iter().filter(|(_, on)| *on == table) {
            statements.run(&drop_statement(name), name, wait, self.limits()).await?;
        }
        Ok(())
    }

    /// The leftover copies, each with the OID of its table.
    async fn leftovers(&self, session: &mut PgConnection) -> Result<Vec<(String, i64)>, Error> {
        let before = self.job.invalid_before.as_ref();
        let before: Option<Vec<i64>> =
            before.map(|before| before.oids.iter().copied().map(i64::from).collect());
        let query = sqlx::query_as(LEFTOVERS).bind(before).bind(MARK);
        Ok(query.fetch_all(session).await?)
    }
}

fn drop_statement(index: &str) -> String {
    format!("DROP INDEX CONCURRENTLY IF EXISTS {index}")
}
