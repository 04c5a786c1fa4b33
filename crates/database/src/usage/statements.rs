//! Reads `pg_stat_statements`: takes snapshots of its totals, and lists a tenant's slowest statements.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reeve_convert::time;
use reeve_domain::monitoring::statements::{Counts, History, Key, Snapshot};
use reeve_domain::{Stamp, TenantId};
use reeve_proto::v1::{MemberActivity, StatementStatistics};
use sqlx::AssertSqlSafe;
use tokio::sync::Mutex;

use super::{attribution, own_statements, unsigned};
use crate::error::Error;
use crate::server::Server;
use crate::server::capabilities::Capability;

const LISTED_MAX: usize = 20;
/// Shown in place of the text of a statement that ran in the time range, and was then reset or evicted.
const TEXT_DROPPED: &str = "(PostgreSQL no longer has the text of this statement)";

/// Selects the totals of the services in the database `$1`, or in all databases if `$1` is NULL. The services switch
/// between two logins at each password rotation. The query does not read the file of the statements' texts.
const TOTALS: &str = "
    SELECT s.dbid::bigint, s.userid::bigint, s.queryid, sum(s.calls)::bigint, sum(s.rows)::bigint,
        sum(s.total_exec_time), max(s.max_exec_time)
    FROM {schema}.pg_stat_statements(false) s JOIN pg_database d ON d.oid = s.dbid
        JOIN (SELECT oid, rolname AS usename FROM pg_roles) r ON r.oid = s.userid
    WHERE ($1::text IS NULL OR d.datname = $1) AND {is_service} AND s.queryid IS NOT NULL AND s.calls > 0
    GROUP BY 1, 2, 3";
const RESETS: &str = "SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint, \
    coalesce(extract(epoch FROM stats_reset) * 1000, 0)::bigint, dealloc FROM {schema}.pg_stat_statements_info";
const DATABASE: &str = "SELECT oid::bigint FROM pg_database WHERE datname = $1";
/// Selects the texts of the statements `$2`, as the services in the database `$1` sent them.
const TEXTS: &str = "
    SELECT s.queryid, coalesce(left(min(s.query), 8000), '')
    FROM {schema}.pg_stat_statements s JOIN pg_database d ON d.oid = s.dbid
        JOIN (SELECT oid, rolname AS usename FROM pg_roles) r ON r.oid = s.userid
    WHERE d.datname = $1 AND {is_service} AND s.queryid = ANY ($2) GROUP BY 1";
/// Like [`TEXTS`], for the statements that sessions are running or have run last.
const SESSION_TEXTS: &str = "
    SELECT query_id, min(query) FROM pg_stat_activity
    WHERE datname::text = $1 AND {is_service} AND query_id = ANY ($2) GROUP BY 1";
/// The schema's name is returned already quoted, so it is safe to put into SQL.
const IS_READY: &str = "SELECT current_setting('shared_preload_libraries') ~ 'pg_stat_statements', \
    (SELECT extnamespace::regnamespace::text FROM pg_extension WHERE extname = 'pg_stat_statements')";
/// Creates the view `pg_stat_statements` in the database [`home`]. The preloaded library collects statistics even
/// before the view exists.
pub(super) const CREATE_VIEW: [&str; 2] = [
    "SET LOCAL synchronous_commit = local",
    "CREATE EXTENSION IF NOT EXISTS pg_stat_statements SCHEMA public",
];
const NOT_LOADED: &str = "PostgreSQL runs without pg_stat_statements. \
    Set shared_preload_libraries=pg_stat_statements with `reeve group config set`, then run `reeve group restart`";
const NOT_PROVIDED: &str = "not available: at the provider, add pg_stat_statements to shared_preload_libraries, \
    and run CREATE EXTENSION pg_stat_statements in the database postgres";
const OUTDATED: &str =
    "not available: run ALTER EXTENSION pg_stat_statements UPDATE in the database postgres";
/// The SQLSTATE for a missing view. `pg_stat_statements_info` is missing from versions of the extension before 1.9.
const UNDEFINED_TABLE: &str = "42P01";

/// Why PostgreSQL has no statistics.
type Missing = &'static str;
/// A row of [`TOTALS`].
type TotalsRow = (i64, i64, i64, i64, i64, f64, f64);

/// A cloneable handle to the history of one server's statements.
///
/// The lock is held while the totals are read. Otherwise older totals could be compared with a newer snapshot.
#[derive(Clone, Default)]
pub struct Statements(Arc<Mutex<History>>);

impl Statements {
    /// Adds a snapshot to the history. Does nothing if PostgreSQL has no statistics.
    pub async fn record(&self, server: &Server, is_primary: bool) -> Result<(), Error> {
        let mut history = self.0.lock().await;
        if let Ok(schema) = schema(server, is_primary).await?
            && let Some(resets) = resets(server, &schema).await?
        {
            let entries = totals(server, &schema, None).await?;
            history.record(Snapshot { entries, ..resets });
        }
        Ok(())
    }

    /// Adds the tenant's slowest statements to `activity`, or the reason why there are none. Without `since`, the
    /// figures go back to the last reset of the statistics.
    pub async fn add_to(
        &self,
        activity: &mut MemberActivity,
        server: &Server,
        tenant: &TenantId,
        is_primary: bool,
        since: Option<Duration>,
    ) {
        match self.list(activity, server, tenant, is_primary, since).await {
            Ok(Ok(())) => {}
            Ok(Err(why)) => why.clone_into(&mut activity.statements_error),
            Err(error) => activity.statements_error = error.to_string(),
        }
    }

    async fn list(
        &self,
        activity: &mut MemberActivity,
        server: &Server,
        tenant: &TenantId,
        is_primary: bool,
        since: Option<Duration>,
    ) -> Result<Result<(), Missing>, Error> {
        let schema = match schema(server, is_primary).await? {
            Ok(schema) => schema,
            Err(why) => return Ok(Err(why)),
        };
        let history = self.0.lock().await;
        let resets = resets(server, &schema).await?;
        let knows_resets = resets.is_some();
        if since.is_some() && !knows_resets {
            return Ok(Err(OUTDATED));
        }
        let name = server.database(tenant);
        let database: Option<i64> = sqlx::query_scalar(DATABASE).bind(&name).fetch_optional(server).await?;
        let database = database.unwrap_or_default() as u32;
        let entries = totals(server, &schema, Some(&name)).await?;
        let now = Snapshot { entries, ..resets.unwrap_or_default() };
        let mut ranking = match since {
            Some(since) => history.rank(database, &now, since.as_millis() as u64),
            None => History::default().rank(database, &now, 0),
        };
        drop(history);
        ranking.statements.truncate(LISTED_MAX + own_statements::COUNT);
        let ids: Vec<i64> = ranking.statements.iter().map(|(id, _)| *id).collect();
        let texts = recorded_texts(server, &schema, &name, &ids).await?;
        activity.statements = described(server, &ranking.statements, &BTreeMap::from_iter(texts));
        activity.statements_start_time = knows_resets.then(|| time::timestamp(ranking.start));
        activity.statements_incomplete = ranking.is_incomplete;
        Ok(Ok(()))
    }
}

/// The texts of a tenant's statements, by query id. The texts are not redacted. `pg_stat_statements` has only the
/// statements that have succeeded at least once, so this function also looks at the tenant's sessions.
pub async fn texts(
    server: &Server,
    tenant: &TenantId,
    ids: Vec<i64>,
) -> Result<BTreeMap<i64, String>, Error> {
    let name = server.database(tenant);
    let mut texts: Vec<(i64, String)> = sqlx::query_as(attribution::fill(server, SESSION_TEXTS))
        .bind(&name)
        .bind(ids.clone())
        .fetch_all(server)
        .await?;
    if let Ok(schema) = schema(server, false).await? {
        texts.extend(recorded_texts(server, &schema, &name, &ids).await?);
    }
    Ok(BTreeMap::from_iter(texts))
}

async fn recorded_texts(
    server: &Server,
    schema: &str,
    database: &str,
    ids: &[i64],
) -> Result<Vec<(i64, String)>, Error> {
    let mut session = server.acquire(home(server)).await?;
    let query = sqlx::query_as(in_schema(server, TEXTS, schema)).bind(database).bind(ids);
    let texts = query.fetch_all(&mut session).await?;
    server.release(home(server), session).await;
    Ok(texts)
}

/// The database that has the view. No tenant can connect to it. A taken-over server's database `postgres` must stay as
/// it is, so the view is in the canary there.
pub(super) fn home(server: &Server) -> &str {
    if server.is_taken_over() { server.canary() } else { "postgres" }
}

/// Whether the library is loaded, and the quoted schema of the view, if it exists.
pub(super) async fn readiness(server: &Server) -> Result<(bool, Option<String>), Error> {
    let mut session = server.acquire(home(server)).await?;
    let found = sqlx::query_as(IS_READY).fetch_one(&mut session).await?;
    server.release(home(server), session).await;
    Ok(found)
}

/// Gives the statements their texts, and leaves out Reeve's own statements.
fn described(
    server: &Server,
    ranked: &[(i64, Counts)],
    texts: &BTreeMap<i64, String>,
) -> Vec<StatementStatistics> {
    let described = ranked.iter().filter_map(|(id, counts)| {
        let statement = match texts.get(id) {
            Some(text) if own_statements::contains(text) => return None,
            // Redact the text, because `pg_stat_statements` keeps comments and sometimes literals.
            Some(text) => {
                server.names().with(|known| reeve_schema::redact(text, |token| known.allows_token(token)))
            }
            None => TEXT_DROPPED.to_owned(),
        };
        let Counts { calls, rows, total_ms, max_ms } = *counts;
        Some(StatementStatistics { statement, calls, total_ms, max_ms, rows })
    });
    described.take(LISTED_MAX).collect()
}

/// Returns the schema of the view `pg_stat_statements`. On a primary, creates the view if it is missing.
async fn schema(server: &Server, is_primary: bool) -> Result<Result<String, Missing>, Error> {
    let (is_loaded, schema) = readiness(server).await?;
    // Reeve must not change the database `postgres` of an external server, so it cannot create the view there.
    if server.is_external() && !(is_loaded && schema.is_some()) {
        return Ok(Err(NOT_PROVIDED));
    }
    if !is_loaded {
        return Ok(Err(NOT_LOADED));
    }
    if let Some(schema) = schema {
        return Ok(Ok(schema));
    }
    let what = "creating the extension pg_stat_statements in the database postgres";
    server.capabilities().require(Capability::UntrustedExtensions, what)?;
    if !is_primary {
        return Ok(Err("the view pg_stat_statements has not reached this standby yet; try again"));
    }
    server.in_one_transaction(home(server), &CREATE_VIEW.map(str::to_owned)).await?;
    Ok(Ok("public".to_owned()))
}

/// Returns a snapshot without entries. `None` if the extension is too old to report its resets.
async fn resets(server: &Server, schema: &str) -> Result<Option<Snapshot>, Error> {
    let mut session = server.acquire(home(server)).await?;
    let row: Result<(i64, i64, i64), sqlx::Error> =
        sqlx::query_as(in_schema(server, RESETS, schema)).fetch_one(&mut session).await;
    if row.is_ok() {
        server.release(home(server), session).await;
    }
    match row.map_err(Error::from) {
        Ok((at, reset, evictions)) => Ok(Some(Snapshot {
            at: Stamp(unsigned(at)),
            reset: Stamp(unsigned(reset)),
            evictions: unsigned(evictions),
            entries: BTreeMap::new(),
        })),
        Err(error) if error.code() == UNDEFINED_TABLE => Ok(None),
        Err(error) => Err(error),
    }
}

async fn totals(
    server: &Server,
    schema: &str,
    database: Option<&str>,
) -> Result<BTreeMap<Key, Counts>, Error> {
    let mut session = server.acquire(home(server)).await?;
    let rows: Vec<TotalsRow> =
        sqlx::query_as(in_schema(server, TOTALS, schema)).bind(database).fetch_all(&mut session).await?;
    server.release(home(server), session).await;
    let entries = rows.into_iter().map(|(database, role, query, calls, rows, total_ms, max_ms)| {
        let key = Key { database: database as u32, role: role as u32, query };
        (key, Counts { calls: unsigned(calls), rows: unsigned(rows), total_ms, max_ms })
    });
    Ok(entries.collect())
}

fn in_schema(server: &Server, query: &str, schema: &str) -> AssertSqlSafe<String> {
    AssertSqlSafe(attribution::fill(server, query).0.replace("{schema}", schema))
}
