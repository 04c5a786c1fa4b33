//! Reuses idle admin connections to the `postgres` database, since connecting costs more than most queries.
//!
//! ```text
//! acquire ─► a working idle session, or a new one ──────┬► success: the session returns to the pool
//!                                                       └► failure or cancellation: the session is closed
//! ```
//! Sessions in tenants' databases are not pooled, because they would block dropping those databases.

use std::fmt;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use parking_lot::Mutex;
use sqlx::postgres::{PgQueryResult, PgRow, PgStatement, PgTypeInfo};
use sqlx::{Connection, Either, Execute, Executor, PgConnection, Postgres, SqlStr};
use tokio::time::Instant;

use super::Server;
use crate::marks;

/// The only database whose sessions are pooled.
const SHARED: &str = "postgres";
const IDLE_MAX: usize = 4;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a ping or a reset. It is short, because an idle session should respond at once.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The idle sessions, each with the time when it became idle. The second field is the pool's capacity.
pub(crate) struct AdminPool<S = PgConnection>(Mutex<Vec<(Instant, S)>>, usize);

impl<S> AdminPool<S> {
    pub(crate) fn empty() -> AdminPool<S> {
        AdminPool::with_room_for(IDLE_MAX)
    }

    pub(crate) fn with_room_for(sessions: usize) -> AdminPool<S> {
        AdminPool(Mutex::new(Vec::new()), sessions)
    }

    fn add(&self, session: S, now: Instant) {
        let mut all = self.0.lock();
        if all.len() < self.1 {
            all.push((now, session));
        }
    }

    /// Takes the most recently used session. When demand is low, the other sessions therefore stay idle and expire.
    fn take(&self) -> Option<S> {
        self.0.lock().pop().map(|(_, session)| session)
    }

    /// Closes sessions that have been idle too long, because each session occupies one of the server's connection
    /// slots.
    pub(crate) fn close_old(&self, now: Instant) {
        self.0.lock().retain(|(since, _)| now - *since < IDLE_TIMEOUT);
    }

    /// Closes all idle sessions, and returns whether there were any.
    pub(crate) fn close_all(&self) -> bool {
        !std::mem::take(&mut *self.0.lock()).is_empty()
    }
}

impl Server {
    /// Closes the pool's sessions that have been idle too long.
    pub fn close_old_sessions(&self) {
        self.admin_pool.close_old(Instant::now());
    }

    /// Closes all of the pool's sessions.
    pub fn close_idle_sessions(&self) {
        self.admin_pool.close_all();
    }

    /// Returns an admin session, which may come from the pool. Call `release` after using it successfully. If the
    /// session is dropped instead, it is closed and its running work ends.
    pub async fn acquire(&self, database: &str) -> sqlx::Result<PgConnection> {
        self.refuse_if_lost()?;
        let admin_pool = match database {
            SHARED => self.admin_pool.take(),
            _ => None,
        };
        if let Some(mut session) = admin_pool {
            let answer = tokio::time::timeout(RESPONSE_TIMEOUT, session.ping()).await;
            if matches!(answer, Ok(Ok(()))) {
                return Ok(session);
            }
            // PostgreSQL has restarted, so the other idle sessions are dead too.
            self.admin_pool.close_all();
        }
        match database {
            // Do not put the current operation's id into the session's `application_name`, because a pooled session
            // outlives the operation.
            SHARED => marks::for_operation("", self.open(database)).await,
            _ => self.open(database).await,
        }
    }

    /// Returns a session to the pool. Its last statement must have succeeded, and no transaction may be open.
    pub async fn release(&self, database: &str, mut session: PgConnection) {
        if database != SHARED {
            return;
        }
        // Reset the settings for the next caller. This also hides the previous statement, which may contain a
        // password verifier: `pg_stat_activity` shows `RESET ALL` in its place.
        let reset = tokio::time::timeout(RESPONSE_TIMEOUT, session.execute("RESET ALL")).await;
        if matches!(reset, Ok(Ok(_))) {
            self.admin_pool.add(session, Instant::now());
        }
    }
}

/// Runs one query as the admin account in the `postgres` database. Each query may get a different session. So send
/// related statements, such as a transaction, as one script, or acquire a session for them.
impl<'c> Executor<'c> for &Server {
    type Database = Postgres;

    fn fetch_many<'e, 'q: 'e, E>(
        self,
        query: E,
    ) -> BoxStream<'e, Result<Either<PgQueryResult, PgRow>, sqlx::Error>>
    where
        E: 'q + Execute<'q, Postgres>,
    {
        let server = self.clone();
        let request = async move {
            let mut session = server.acquire(SHARED).await?;
            // Read all results before returning any. Otherwise a caller could stop reading early, and the session's
            // next user would find the unread results.
            let results: Vec<Either<PgQueryResult, PgRow>> = session.fetch_many(query).try_collect().await?;
            server.release(SHARED, session).await;
            Ok::<_, sqlx::Error>(stream::iter(results.into_iter().map(Ok)))
        };
        request.try_flatten_stream().boxed()
    }

    fn fetch_optional<'e, 'q: 'e, E>(self, query: E) -> BoxFuture<'e, Result<Option<PgRow>, sqlx::Error>>
    where
        E: 'q + Execute<'q, Postgres>,
    {
        let server = self.clone();
        Box::pin(async move {
            let mut session = server.acquire(SHARED).await?;
            let row = session.fetch_optional(query).await?;
            server.release(SHARED, session).await;
            Ok(row)
        })
    }

    fn prepare_with<'e>(
        self,
        sql: SqlStr,
        parameters: &'e [PgTypeInfo],
    ) -> BoxFuture<'e, Result<PgStatement, sqlx::Error>>
    where
        'c: 'e,
    {
        let server = self.clone();
        Box::pin(async move {
            let mut session = server.acquire(SHARED).await?;
            let prepared = session.prepare_with(sql, parameters).await?;
            server.release(SHARED, session).await;
            Ok(prepared)
        })
    }
}

/// `Executor` requires `Debug`.
impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("port", &self.connector().port).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_sessions_are_limited_in_number_and_age() {
        let (admin_pool, began) = (AdminPool::empty(), Instant::now());
        for session in 0..6 {
            admin_pool.add(session, began + Duration::from_secs(session));
        }
        assert_eq!(admin_pool.take(), Some(3), "the last session that fitted into the pool");
        admin_pool.close_old(began + IDLE_TIMEOUT);
        assert_eq!(admin_pool.take(), Some(2));
        admin_pool.close_old(began + IDLE_TIMEOUT * 2);
        assert_eq!(admin_pool.take(), None);
    }
}
