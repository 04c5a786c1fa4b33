//! Clears the entries of dropped databases from `pg_stat_statements`.
//!
//! PostgreSQL keeps such entries, and knows their database only by its OID. Nothing tells whose database an OID was,
//! so the entries of all dropped databases are cleared together.

use super::statements::{CREATE_VIEW, home, readiness};
use crate::error::{Error, sqlstate_of};
use crate::server::Server;

const CLEAR: &str = "SELECT {schema}.pg_stat_statements_reset(0::oid, dbid, 0::bigint)::text \
    FROM (SELECT DISTINCT dbid FROM {schema}.pg_stat_statements(false) \
        WHERE dbid <> 0 AND dbid NOT IN (SELECT oid FROM pg_database)) AS dropped";
const NOT_PERMITTED: &str = "42501";

/// Clears the entries on a primary. Returns false if the account cannot do that.
///
/// On a server that the agent runs, this first creates the extension. The standbys then have the extension too.
pub async fn clear_on_primary(server: &Server) -> Result<bool, Error> {
    let (is_loaded, schema) = readiness(server).await?;
    if is_loaded && schema.is_none() && !server.is_external() {
        server.in_one_transaction(home(server), &CREATE_VIEW.map(str::to_owned)).await?;
    }
    clear(server).await
}

/// Clears the entries. Returns false if the extension or the privilege is missing.
pub async fn clear(server: &Server) -> Result<bool, Error> {
    let (is_loaded, schema) = readiness(server).await?;
    // A server that runs without the library has no entries.
    let Some(schema) = schema.filter(|_| is_loaded) else {
        return Ok(!is_loaded);
    };
    let mut session = server.acquire(home(server)).await?;
    // The schema's name is already quoted, so it is safe to put into the SQL.
    let cleared =
        sqlx::query(sqlx::AssertSqlSafe(CLEAR.replace("{schema}", &schema))).execute(&mut session).await;
    match cleared {
        Ok(_) => {
            server.release(home(server), session).await;
            Ok(true)
        }
        Err(error) if sqlstate_of(&error).is_some_and(|code| code == NOT_PERMITTED) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
