//! Keeps a tenant's logins from bypassing a table's policies or privileges through its partitions.
//!
//! PostgreSQL checks only the table that a query names, so Reeve revokes the logins' privileges on the partitions and
//! inheritance children. That happens at the end of each migration. Between migrations an event trigger does it, if the
//! admin account can create one.

use sqlx::{PgConnection, Row};

use super::{OWN_PATH, STATE, execute_each};
use crate::agent_schema;
use crate::error::Error;
use crate::identifiers::ours;
use crate::server::Server;
use crate::server::adopted::with_this_tenant;
use crate::server::capabilities::Capability;

/// The name prefix of the event trigger's function in the agent's schema.
const PREFIX: &str = "partitions_";
const PARENTS: &str = include_str!("partition_parents.sql");
const REVOKES: &str = include_str!("partition_revokes.sql");
const GUARD: &str = include_str!("partition_guard.sql");
const UNGUARDED: &str = include_str!("partition_unguarded.sql");

/// Whether [`protect`] has anything to do in the session's database. Changes nothing.
pub async fn need_protection(server: &Server, session: &mut PgConnection) -> Result<bool, Error> {
    let sql = format!("{OWN_PATH}; SELECT EXISTS ({})", filled(REVOKES));
    let is_open: bool = sqlx::raw_sql(ours(sql)).fetch_one(&mut *session).await?.try_get(0)?;
    Ok(is_open || lack_guard(server, session).await?)
}

/// Closes the open partitions in one of a tenant's databases, and adds the event trigger if it is needed. The caller
/// must hold the tenant's lock.
pub async fn protect(server: &Server, database: &str) -> Result<(), Error> {
    let protecting = async {
        // The trigger comes first, so that it covers a partition that is created meanwhile.
        if lack_guard(server, &mut server.control(database).await?).await? {
            server.in_one_transaction(database, &[create_guard(server)]).await?;
        }
        server.in_one_transaction(database, &[close_statement()]).await
    };
    protecting.await.map_err(|error| error.of("closing the partitions of tables with restricted access"))
}

/// SQL that replaces the event trigger of the session's database, if it has one. The trigger names the agent's account.
pub(crate) async fn renewal(server: &Server, session: &mut PgConnection) -> Result<Option<String>, Error> {
    let query = "SELECT EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'reeve_partitions')";
    let has_guard: bool = sqlx::query_scalar(query).fetch_one(session).await?;
    Ok(has_guard.then(|| format!("{}; {}", agent_schema::remove(PREFIX), create_guard(server))))
}

fn create_guard(server: &Server) -> String {
    agent_schema::create(PREFIX, &server.fill(GUARD).0.replace("$revokes", &filled(REVOKES)))
}

/// SQL that closes the open partitions whose owner's privileges the session has.
pub(crate) fn close_statement() -> String {
    execute_each(&filled(REVOKES))
}

async fn lack_guard(server: &Server, session: &mut PgConnection) -> Result<bool, Error> {
    if !server.capabilities().has(Capability::EventTriggers) {
        return Ok(false);
    }
    let sql = format!("{OWN_PATH}; {}", filled(UNGUARDED));
    Ok(sqlx::raw_sql(ours(sql)).fetch_one(session).await?.try_get(0)?)
}

fn filled(sql: &str) -> String {
    with_this_tenant(&sql.replace("$parents", PARENTS)).replace("$state", STATE)
}
