//! Resets a session before another caller reuses it.
//!
//! A caller may be cancelled between any two statements, leaving settings, a search path or an open transaction in the
//! session. The next caller belongs to the same tenant, but may act for a different user. Statements that sqlx has
//! prepared are kept, because sqlx continues to use them.

use sqlx::{AssertSqlSafe, Column, Executor, PgConnection, Row};

use crate::trace::debug;

/// Resets a session in one round trip. The last query lists the statements that a caller created with `PREPARE`.
///
/// The `ROLLBACK` is unconditional, because sqlx does not report whether a transaction is open. `BEGIN` comes first,
/// because PostgreSQL logs a warning for a `ROLLBACK` outside a transaction.
const RESET: &str = "BEGIN; ROLLBACK; RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL; \
    CLOSE ALL; UNLISTEN *; SELECT pg_advisory_unlock_all(); DISCARD TEMP; DISCARD SEQUENCES; \
    SELECT quote_ident(name) AS prepared FROM pg_prepared_statements WHERE from_sql";

/// The SQLSTATE for a statement in a failed transaction.
const IN_FAILED_TRANSACTION: &str = "25P02";

/// Resets a session to its initial state, which includes the statements `settings`. Returns false if the reset fails.
/// The session must then not be reused.
///
/// This function runs in sqlx's `after_release` hook, which must not return an error. After an error, sqlx would shut
/// down TLS and wait for a reply that the server never sends.
pub(super) async fn reset(session: &mut PgConnection, settings: &str) -> bool {
    match clean(session, settings).await {
        Ok(()) => true,
        Err(error) => {
            debug!(%error, "a connection could not be reset for reuse");
            false
        }
    }
}

async fn clean(session: &mut PgConnection, settings: &str) -> Result<(), sqlx::Error> {
    let script = || AssertSqlSafe(format!("{RESET}; {settings}"));
    let answers = match session.fetch_all(script()).await {
        Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(IN_FAILED_TRANSACTION) => {
            session.execute("ROLLBACK").await?;
            session.fetch_all(script()).await?
        }
        answers => answers?,
    };
    let is_name =
        |row: &&sqlx::postgres::PgRow| row.columns().iter().any(|column| column.name() == "prepared");
    for row in answers.iter().filter(is_name) {
        let name: String = row.try_get(0)?;
        let statement = AssertSqlSafe(format!("DEALLOCATE {name}"));
        session.execute(statement).await?;
    }
    Ok(())
}
