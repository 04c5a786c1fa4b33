//! Installs and removes the objects that streams need inside a tenant's database. These are two publications, and
//! event triggers that maintain the publications and report schema changes. All streams of a tenant share the objects;
//! see `install.sql`. On servers that do not allow event triggers, each function here delegates to `polling`.

use reeve_domain::TenantId;
use sqlx::{AssertSqlSafe, PgConnection};

use super::polling;
use super::selection::Selection;
use super::table::{self, TABLES, Table};
use crate::agent_schema;
use crate::error::Error;
use crate::release_0_2::{KEEP_OLD_KEYS, NOTE_OLD_KEYS, UNINSTALL_OLD_STREAMS};
use crate::server::Server;

/// The first publication covers the inserts and truncates of all tables. The second covers updates and deletes, but
/// only for tables with a replica identity. If the second publication included a table without a replica identity,
/// PostgreSQL would reject updates and deletes in that table.
pub(super) const PUBLICATIONS: [&str; 2] = ["reeve_cdc_inserts", "reeve_cdc_updates"];
/// The table in the agent's schema through which the event triggers report to the streams. It keeps no rows.
pub(super) const SCHEMA_CHANGES: &str = "cdc_schema_changes";

/// The prefix of the streams' objects in the agent's schema.
const PREFIX: &str = "cdc_";
const INSTALL: &str = include_str!("install.sql");
const FUNCTIONS: &str = include_str!("functions.sql");

/// Creates both publications, and makes `ctl_owner` the owner of the second. The owner matters because [`DATABASES`]
/// looks for the publication in `pg_shdepend`, and that catalog does not list objects owned by the bootstrap
/// superuser.
const CREATE_PUBLICATIONS: &str = "\
    CREATE PUBLICATION reeve_cdc_inserts FOR ALL TABLES WITH (publish = 'insert, truncate'); \
    CREATE PUBLICATION reeve_cdc_updates WITH (publish = 'update, delete'); \
    ALTER PUBLICATION reeve_cdc_updates OWNER TO ctl_owner";

/// Begins a transaction and takes a lock, because two streams of a tenant may start at once. The lock is on
/// `pg_event_trigger`. Tenants cannot lock that catalog, so they cannot block the transaction.
const BEGIN: &str =
    "BEGIN; SET LOCAL lock_timeout = '3s'; LOCK TABLE pg_event_trigger IN SHARE UPDATE EXCLUSIVE MODE";
/// Blocks migrations by locking the table that the event triggers write to. The lock timeout is shorter than
/// `deadlock_timeout`, so in a deadlock this session fails and the migration continues.
const LOCK_OUT_MIGRATIONS: &str =
    "SET LOCAL lock_timeout = '200ms'; LOCK TABLE _reeve_agent.cdc_schema_changes";
/// Returns two booleans: whether this release's objects exist, and whether the objects of release 0.2 exist.
const IS_INSTALLED: &str = "SELECT EXISTS (SELECT FROM pg_event_trigger WHERE evtname = 'reeve_cdc_drop'), \
    to_regclass('pg_catalog.reeve_cdc_schema_changes') IS NOT NULL";
/// Whether the installed functions are outdated. `$1` is the query that their source must contain.
const IS_OUTDATED: &str = "SELECT EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace \
    WHERE nspname = '_reeve_agent' AND proname = 'cdc_follow' AND strpos(prosrc, $1) = 0)";
const PUBLISHED: &str = "SELECT prrelid::bigint FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid \
    WHERE pubname = $1";
/// PostgreSQL cancels an autovacuum that has blocked a statement for `deadlock_timeout`.
const CANCEL_VACUUM_SOON: &str = "SELECT set_config('deadlock_timeout', '20ms', false) \
    WHERE has_parameter_privilege('deadlock_timeout', 'SET')";
/// Limits the locks that one transaction holds.
const TABLES_PER_STATEMENT: usize = 200;
/// The databases that have the publications. `pg_shdepend` is a shared catalog, so no tenant's database has to be
/// opened.
const DATABASES: &str = "SELECT DISTINCT d.datname::text FROM pg_shdepend s JOIN pg_database d ON d.oid = s.dbid \
    WHERE s.classid = 'pg_publication'::regclass AND s.refobjid = to_regrole({owner}) AND d.datallowconn";
const UNFOLLOWED: &str = "(is_published <> (description ->> 'problem' IS NULL) OR description IS DISTINCT FROM \
    (SELECT known.description FROM _reeve_agent.cdc_tables known WHERE known.id = described.id))";

/// Publishes the selected tables, so that all their changes can be decoded from now on. Locks no other table. Safe to
/// repeat. Returns false if some tables cannot be published until a migration has ended.
pub async fn install(
    server: &Server,
    session: &mut PgConnection,
    selection: &Selection,
) -> Result<bool, Error> {
    if polling::is_used(server) {
        return polling::install(server, session, selection).await;
    }
    create(session).await?;

    // Publish each table in its own transaction, so that this session cannot deadlock with a migration.
    for table in unfollowed(server, session, selection).await? {
        let follow = format!(
            "BEGIN; LOCK TABLE ONLY {} IN SHARE UPDATE EXCLUSIVE MODE; SELECT _reeve_agent.cdc_follow({}, false); COMMIT",
            table.name.quoted(),
            table.id
        );
        let followed = sqlx::raw_sql(AssertSqlSafe(follow)).execute(&mut *session).await;
        followed.map_err(|error| Error::from(error).of(format!("cannot publish table {}", table.name)))?;
    }
    Ok(true)
}

/// Like [`install`], but publishes many tables in each transaction. Use it only while no other session uses the
/// database. Returns all tables, as [`describe`] does.
pub async fn install_while_idle(
    server: &Server,
    session: &mut PgConnection,
    selection: &Selection,
) -> Result<Vec<Table>, Error> {
    let publication = match polling::is_used(server) {
        true => polling::create_publication(server, session).await.map(|()| polling::PUBLICATION)?,
        false => create(session).await.map(|()| PUBLICATIONS[1])?,
    };
    let tables = describe(server, session).await?;
    let published: Vec<i64> =
        sqlx::query_scalar(PUBLISHED).bind(publication).fetch_all(&mut *session).await?;
    let missing: Vec<String> = tables
        .iter()
        .filter(|table| selection.sends(table) && !published.contains(&i64::from(table.id)))
        .map(|table| format!("ONLY {}", table.name.quoted()))
        .collect();
    sqlx::raw_sql(CANCEL_VACUUM_SOON).execute(&mut *session).await?;
    for names in missing.chunks(TABLES_PER_STATEMENT) {
        let add = format!("ALTER PUBLICATION {publication} ADD TABLE {}", names.join(", "));
        sqlx::raw_sql(AssertSqlSafe(add)).execute(&mut *session).await?;
    }
    Ok(tables)
}

/// Replaces the functions that an earlier release has installed, if the database has them.
pub async fn upgrade(session: &mut PgConnection) -> Result<(), Error> {
    let is_outdated: bool = sqlx::query_scalar(IS_OUTDATED).bind(TABLES).fetch_one(&mut *session).await?;
    if !is_outdated {
        return Ok(());
    }
    let replace = match begin(session).await? {
        (true, _) => agent_schema::create(PREFIX, &FUNCTIONS.replace("{tables}", TABLES)),
        _ => String::new(),
    };
    sqlx::raw_sql(AssertSqlSafe(format!("{replace}; COMMIT"))).execute(session).await?;
    Ok(())
}

/// Creates the publications and the event triggers, unless they exist.
async fn create(session: &mut PgConnection) -> Result<(), Error> {
    upgrade(session).await?;
    let objects = INSTALL.replace("{functions}", FUNCTIONS).replace("{tables}", TABLES);
    let create = agent_schema::create(PREFIX, &objects);
    let script = match begin(session).await? {
        (true, _) => String::new(),
        (_, true) => format!("{NOTE_OLD_KEYS}; {UNINSTALL_OLD_STREAMS}; {create}; {KEEP_OLD_KEYS};"),
        _ => format!("{CREATE_PUBLICATIONS}; {create};"),
    };
    // This commit need not wait for the disk. The WAL is flushed when a slot is created, or at the next commit.
    let script = format!("{script} SET synchronous_commit = off; COMMIT; SET lock_timeout = '3s'");
    sqlx::raw_sql(AssertSqlSafe(script)).execute(session).await?;
    Ok(())
}

/// The tables that hold rows, sorted by ID.
pub async fn describe(server: &Server, session: &mut PgConnection) -> Result<Vec<Table>, Error> {
    match polling::is_used(server) {
        true => polling::describe(server, session).await,
        false => table::describe(session).await,
    }
}

/// For each table, the latest description that was written to the WAL. Call after [`install`].
pub async fn reported(server: &Server, session: &mut PgConnection) -> Result<Vec<Table>, Error> {
    match polling::is_used(server) {
        true => polling::recorded(session).await,
        false => table::describe(session).await,
    }
}

/// The selected tables that are not published yet, or whose recorded description is stale.
///
/// A table is not published until a stream first selects it. A description is stale if the table was changed by a
/// transaction that began before the event triggers existed.
pub async fn unfollowed(
    server: &Server,
    session: &mut PgConnection,
    selection: &Selection,
) -> Result<Vec<Table>, Error> {
    if polling::is_used(server) {
        return polling::unfollowed(server, session, selection).await;
    }
    let mut tables = table::describe_where(session, UNFOLLOWED).await?;
    tables.retain(|table| selection.includes(table));
    Ok(tables)
}

/// Removes the publications and event triggers from a tenant's database, if it has them.
pub async fn uninstall(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let mut session = server.control(&server.database(tenant)).await?;
    if polling::is_used(server) {
        return polling::uninstall(&mut session).await;
    }
    let remove = match begin(&mut session).await? {
        (true, _) => format!("{LOCK_OUT_MIGRATIONS}; {};", agent_schema::remove(PREFIX)),
        (_, true) => format!("{UNINSTALL_OLD_STREAMS};"),
        _ => return Ok(()),
    };
    let script = format!("{remove} DROP PUBLICATION {}; COMMIT", PUBLICATIONS.join(", "));
    sqlx::raw_sql(AssertSqlSafe(script)).execute(&mut session).await?;
    Ok(())
}

/// The tenants whose databases have the streams' publications.
pub async fn installed(server: &Server) -> Result<Vec<TenantId>, Error> {
    let names: Vec<String> = sqlx::query_scalar(server.fill(DATABASES)).fetch_all(server).await?;
    Ok(names.iter().filter_map(|name| server.tenant_served_from(name)).collect())
}

/// Begins a transaction, and returns the result of [`IS_INSTALLED`].
async fn begin(session: &mut PgConnection) -> Result<(bool, bool), Error> {
    sqlx::raw_sql(BEGIN).execute(&mut *session).await?;
    Ok(sqlx::query_as(IS_INSTALLED).fetch_one(session).await?)
}
