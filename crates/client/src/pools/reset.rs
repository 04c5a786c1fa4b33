//! Resets a session before another caller reuses it.
//!
//! A caller may be cancelled between any two of its statements, and what it has set stays in the session. Whoever comes
//! next is of the same tenant, and of another request: another person's settings, another search path, half a
//! transaction. Statements that sqlx itself has prepared stay, as it goes on using them.

use sqlx::{Column, Executor, PgConnection, Row};

use crate::trace::debug;

/// All in one round trip. The last answers with the statements that a caller has prepared by itself.
///
/// sqlx does not tell whether a transaction is open, and `ROLLBACK` without one logs a warning. After `BEGIN` there is one.
pub(crate) const RESET: &str = "BEGIN; ROLLBACK; RESET SESSION AUTHORIZATION; RESET ROLE; RESET ALL; \
    CLOSE ALL; UNLISTEN *; SELECT pg_advisory_unlock_all(); DISCARD TEMP; DISCARD SEQUENCES; \
    SELECT quote_ident(name) AS prepared FROM pg_prepared_statements WHERE from_sql";

/// The SQLSTATE with which a failed transaction refuses everything but its end.
const IN_FAILED_TRANSACTION: &str = "25P02";

/// Makes a session as it was when it began; false when it cannot be, and is fit for nobody.
///
/// Never an error: sqlx would end the TLS session first, and wait in vain for a server that knows of nothing to answer.
pub(super) async fn reset(session: &mut PgConnection) -> bool {
    match clean(session).await {
        Ok(()) => true,
        Err(error) => {
            debug!(%error, "a connection could not be reset for reuse");
            false
        }
    }
}

async fn clean(session: &mut PgConnection) -> Result<(), sqlx::Error> {
    let answers = match session.fetch_all(RESET).await {
        Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(IN_FAILED_TRANSACTION) => {
            session.execute("ROLLBACK").await?;
            session.fetch_all(RESET).await?
        }
        answers => answers?,
    };
    let is_name =
        |row: &&sqlx::postgres::PgRow| row.columns().iter().any(|column| column.name() == "prepared");
    for row in answers.iter().filter(is_name) {
        let name: String = row.try_get(0)?;
        let statement = sqlx::AssertSqlSafe(format!("DEALLOCATE {name}"));
        session.execute(statement).await?;
    }
    Ok(())
}
