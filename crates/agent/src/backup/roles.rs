//! The two roles that dumps and loads run as. Each is created when it is first needed.

use sqlx::{AssertSqlSafe, PgConnection};

use crate::postgres::Error;
use crate::postgres::identifiers::quoted;

/// Reads every table, and can change nothing. It logs in over the socket only, as the agent's or PostgreSQL's OS user.
pub(crate) const DUMP_ROLE: &str = "ctl_dump";
/// Has no privileges. A member may log in over the socket to the database of its own name; see [`super::SideDatabase`].
pub(crate) const LOAD_ROLE: &str = "ctl_load";

/// Lets the dump role connect to a database, in a superuser's session. Writes nothing if it can already.
pub(crate) async fn admit_dump(session: &mut PgConnection, database: &str) -> Result<(), Error> {
    if is_dump_admitted(session, database).await? {
        return Ok(());
    }
    let create = create_if_missing(DUMP_ROLE, "LOGIN BYPASSRLS IN ROLE pg_read_all_data");
    let script = format!(
        "{create}; GRANT CONNECT ON DATABASE {} TO {DUMP_ROLE}",
        quoted(database)
    );
    sqlx::raw_sql(AssertSqlSafe(script)).execute(session).await?;
    Ok(())
}

pub(super) async fn is_dump_admitted(session: &mut PgConnection, database: &str) -> Result<bool, Error> {
    let query = "SELECT has_database_privilege(oid, $2::text, 'CONNECT') FROM pg_roles WHERE rolname = $1";
    let admitted = sqlx::query_scalar(query).bind(DUMP_ROLE).bind(database);
    Ok(admitted.fetch_optional(session).await?.unwrap_or(false))
}

/// Two sessions may do this at once.
pub(crate) fn create_if_missing(role: &str, options: &str) -> String {
    format!(
        "DO $reeve$ BEGIN IF to_regrole('{role}') IS NULL THEN CREATE ROLE {role} {options}; END IF; \
         EXCEPTION WHEN unique_violation OR duplicate_object THEN NULL; END $reeve$"
    )
}
