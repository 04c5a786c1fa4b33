//! The roles that Reeve itself uses: their names, and the SQL that creates them when they are first needed.

pub mod expiring;

use sqlx::{AssertSqlSafe, PgConnection};

use crate::error::Error;
use crate::identifiers::{Ident, quoted};
use crate::server::Statement;

/// The role that members replicate as.
pub const REPLICATOR: &str = "ctl_replicator";

/// Reads every table, and can change nothing. It logs in over the socket only, as the agent's or PostgreSQL's OS user.
pub const DUMP_ROLE: &str = "ctl_dump";
/// Has no privileges. A member may log in over the socket to the database of its own name; see `backup::side`.
pub(crate) const LOAD_ROLE: &str = "ctl_load";

/// Lets the dump role connect to a database, in a superuser's session. Writes nothing if it can already.
pub async fn admit_dump(session: &mut PgConnection, database: &str) -> Result<(), Error> {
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

/// Whether the dump role exists and may connect to the database.
pub async fn is_dump_admitted(session: &mut PgConnection, database: &str) -> Result<bool, Error> {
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

/// The setting of each superuser and personal login, as `pg_db_role_setting` has it.
pub const EVERY_STATEMENT: &str = "log_statement=all";
/// A statement of the extended protocol that fails before it runs is logged only with its error.
pub const FAILED_STATEMENTS: &str = "log_min_error_statement=error";

/// Has PostgreSQL log every statement of a superuser or a personal login.
pub fn log_every_statement(role: &str) -> Vec<Statement> {
    let mut settings = vec![EVERY_STATEMENT];
    settings.extend(Ident::parse_login(role).map(|_| FAILED_STATEMENTS));
    let pairs = settings.iter().filter_map(|setting| setting.split_once('='));
    pairs
        .map(|(name, value)| format!("ALTER ROLE {} SET {name} = '{value}'", quoted(role)))
        .collect()
}
