//! Builds the SQL that freezes a tenant's database while the tenant is being moved to another server. A freeze
//! prevents most changes, and detects the rest.
//!
//! Triggers reject DDL and row changes. However, no trigger fires for `nextval`, `setval` or
//! `EXPLAIN ANALYZE CREATE TABLE … AS`. The freeze therefore records the sequences' values and the list of relations,
//! and the move later checks that they have not changed.

use sqlx::PgConnection;

use crate::agent_schema;
use crate::error::Error;
use crate::release_0_2::{HAS_OLD_FREEZE, KEEP_OLD_FREEZE_LIST, REMOVE_OLD_FREEZE};
use crate::server::capabilities::Capability;
use crate::server::{Server, Statement};

/// The comment that marks a login role as frozen. If a role has this comment, the isolation check does not report the
/// role's `default_transaction_read_only` setting.
pub const FROZEN: &str = "reeve: read-only for a move";

/// The prefix of the freeze's objects in the agent's schema.
const PREFIX: &str = "freeze_";
const INSTALL: &str = include_str!("install.sql");
const RECORD: &str = include_str!("record.sql");

/// Blocks sequence changes. The move delays this statement until just before the switchover, because it has a side
/// effect. In a `READ WRITE` transaction, an `INSERT` into a table with a serial column then fails with a permission
/// error (42501) instead of the freeze's read-only error.
pub const REFUSE_SEQUENCES: &str = "REVOKE EXECUTE ON FUNCTION \
    nextval(regclass), setval(regclass, bigint), setval(regclass, bigint, boolean) FROM PUBLIC";
const ALLOW_SEQUENCES: &str = "DO $reeve$ BEGIN
    IF NOT has_function_privilege('public', 'nextval(regclass)', 'EXECUTE') THEN
        GRANT EXECUTE ON FUNCTION nextval(regclass), setval(regclass, bigint), setval(regclass, bigint, boolean) TO PUBLIC;
    END IF;
END $reeve$";

const CHANGES: &str = "SELECT format(CASE WHEN sequence_value IS NULL THEN 'a function created %s' \
        ELSE 'sequence %s changed' END, id::regclass) \
    FROM (SELECT * FROM _reeve_agent.freeze_state() EXCEPT TABLE _reeve_agent.freeze_recorded) AS changed \
    ORDER BY 1 LIMIT 10";

/// The first half of a freeze, for a database that is not frozen yet.
pub fn refuse_ddl(server: &Server) -> Result<Statement, Error> {
    for needed in [Capability::EventTriggers, Capability::BuiltInPrivileges] {
        server.capabilities().require(needed, "freezing a database")?;
    }
    Ok(agent_schema::create(PREFIX, &server.fill(INSTALL).0))
}

/// The second half of a freeze. Run it only after all earlier transactions that could add a table have ended. It waits
/// for any transaction that is writing to a table or sequence.
pub fn refuse_writes() -> Statement {
    let events = "INSERT OR UPDATE OR DELETE OR TRUNCATE";
    let triggers = agent_schema::add_triggers(agent_schema::FREEZE_TRIGGER, events, "'r', 'p'");
    format!("{triggers}; {RECORD}")
}

/// Removes any freeze that this or an earlier release has installed. Release 0.2 also changed the rows of `nextval`
/// and `setval` in `pg_proc`. The caller must restore those rows in the same transaction.
pub fn remove() -> Statement {
    format!("{}; {ALLOW_SEQUENCES}; {REMOVE_OLD_FREEZE}", agent_schema::remove(PREFIX))
}

/// Whether release 0.2 froze the session's database.
pub async fn is_of_0_2(session: &mut PgConnection) -> Result<bool, Error> {
    Ok(sqlx::query_scalar(HAS_OLD_FREEZE).fetch_one(session).await?)
}

/// Replaces a freeze that release 0.2 installed, and keeps the old freeze's list of relations. The caller must also
/// restore the rows of `pg_proc`, as described at [`remove`].
pub fn convert_0_2(server: &Server) -> Result<Statement, Error> {
    let (remove, ddl, writes) = (agent_schema::remove(PREFIX), refuse_ddl(server)?, refuse_writes());
    Ok(format!("{remove}; {ddl}; {writes}; {KEEP_OLD_FREEZE_LIST}; {REMOVE_OLD_FREEZE}"))
}

/// Describes the first few changes since the freeze.
pub async fn changes(session: &mut PgConnection) -> Result<Vec<String>, Error> {
    Ok(sqlx::query_scalar(CHANGES).fetch_all(session).await?)
}
