//! Lists one tenant's sessions, slowest statements and largest tables. Also cancels a statement or terminates a
//! session.

use std::time::Duration;

use reeve_convert::time;
use reeve_domain::TenantId;
use reeve_domain::machine::frozen_text;
use reeve_proto::v1::{ActivityQuestion, DatabaseSession, MemberActivity, StatementStatistics};
use sqlx::Row;

use super::{tables, unsigned};
use crate::error::Error;
use crate::redact;
use crate::server::Server;
use crate::server::capabilities::Capability;

const NAMES_TIMEOUT: Duration = Duration::from_secs(1);

/// Selects the sessions in the database `$1`. The statements of the agent and of backups are not shown. For a blocking
/// session in another database, only the pid is shown.
const SESSIONS: &str = "
    WITH s AS MATERIALIZED (
        SELECT *, CASE WHEN wait_event_type = 'Lock' THEN pg_blocking_pids(pid) ELSE '{}' END AS blockers
        FROM pg_stat_activity WHERE datname = $1 AND backend_type IN ('client backend', 'autovacuum worker'))
    SELECT pid, coalesce(usename::text, backend_type), coalesce(application_name, ''), coalesce(host(client_addr), ''),
        coalesce(state, ''), coalesce(wait_event_type || ':' || wait_event, ''),
        (extract(epoch FROM clock_timestamp() - xact_start) * 1000)::bigint,
        coalesce(extract(epoch FROM clock_timestamp() - state_change) * 1000, 0)::bigint, blockers,
        CASE WHEN usename IS NULL OR left(usename, 14) = datname THEN coalesce(query, '') ELSE '' END, count(*) OVER (),
        (extract(epoch FROM backend_start) * 1000000)::bigint, (extract(epoch FROM query_start) * 1000000)::bigint,
        coalesce(usename ~ $2, false)
    FROM s ORDER BY CASE WHEN blockers <> '{}' THEN 2 WHEN pid IN (SELECT unnest(blockers) FROM s) THEN 1 ELSE 3 END,
        xact_start NULLS LAST, pid LIMIT 200";

/// Selects statistics on the statements of the tenant's services. The services switch between two logins at each
/// password rotation, so the statistics of both logins are summed.
const STATEMENTS: &str = "
    SELECT coalesce(left(min(s.query), 8000), ''), sum(s.calls)::bigint, sum(s.total_exec_time), max(s.max_exec_time),
        sum(s.rows)::bigint
    FROM {schema}.pg_stat_statements s JOIN pg_database d ON d.oid = s.dbid JOIN pg_roles r ON r.oid = s.userid
    WHERE d.datname = $1 AND r.rolname IN ($1 || '_a', $1 || '_b') AND s.calls > 0
    GROUP BY s.queryid ORDER BY 3 DESC LIMIT 20";
const IS_READY: &str = "SELECT current_setting('shared_preload_libraries') ~ 'pg_stat_statements', \
    (SELECT extnamespace::regnamespace::text FROM pg_extension WHERE extname = 'pg_stat_statements')";
/// Creates the view `pg_stat_statements` in the database `postgres`, to which no tenant can connect. The preloaded
/// library collects statistics even before the view exists.
const CREATE_VIEW: [&str; 2] = [
    "SET LOCAL synchronous_commit = local",
    "CREATE EXTENSION IF NOT EXISTS pg_stat_statements SCHEMA public",
];
const NOT_LOADED: &str = "PostgreSQL runs without pg_stat_statements. \
    Set shared_preload_libraries=pg_stat_statements with `reeve group config set`, then run `reeve group restart`";
const NOT_PROVIDED: &str = "at the provider, add pg_stat_statements to shared_preload_libraries, \
    and run CREATE EXTENSION pg_stat_statements in the database postgres";

/// Cancels a session's statement, or terminates the session. `$6` is the start time of the statement that the caller
/// saw. If the session has since begun another statement, the query does nothing and returns NULL.
const SIGNAL: &str = "
    SELECT CASE WHEN $6::bigint IS NOT NULL AND (extract(epoch FROM query_start) * 1000000)::bigint IS DISTINCT FROM $6 THEN NULL
        WHEN $4 THEN pg_terminate_backend(pid) WHEN state = 'active' THEN pg_cancel_backend(pid) ELSE false END
    FROM pg_stat_activity WHERE datname = $1 AND usename ~ $2 AND pid = $3
        AND ($5::bigint IS NULL OR (extract(epoch FROM backend_start) * 1000000)::bigint = $5)";

/// A regular expression that matches the tenant's two service logins and its personal logins. The migration role is
/// excluded, because a cancelled migration would just be retried by the operation that runs it.
fn cancellable_roles(tenant: &TenantId) -> String {
    format!("^{tenant}_(a|b|r[ow][0-9a-f]+)$")
}

/// Lists the tenant's sessions and slowest statements, with values redacted. On a primary, it also lists the tenant's
/// largest tables.
pub async fn activity(server: &Server, tenant: &TenantId, is_primary: bool) -> Result<MemberActivity, Error> {
    let mut activity = MemberActivity::default();
    let sessions =
        sqlx::query(SESSIONS).bind(tenant.as_str()).bind(cancellable_roles(tenant)).fetch_all(server).await?;
    // If the database's catalog is locked, use the names that are already cached.
    let known = server.names();
    let open = async {
        let mut session = server.control(tenant.as_str()).await?;
        known.add(redact::catalog_names(&mut session).await?);
        Ok::<_, Error>(session)
    };
    let session = match tokio::time::timeout(NAMES_TIMEOUT, open).await {
        Ok(opened) => opened.map_err(|error| error.to_string()),
        Err(_) => Err(tables::CATALOG_TIMED_OUT.to_owned()),
    };
    if is_primary {
        activity.largest_tables = Some(tables::largest(session).await);
    }
    let redact =
        |text: &str| known.with(|known| reeve_schema::redact(text, |token| known.allows_token(token)));
    for row in sessions {
        let blockers: Vec<i32> = row.try_get(8)?;
        activity.session_count = unsigned(row.try_get(10)?) as u32;
        activity.sessions.push(DatabaseSession {
            pid: row.try_get::<i32, _>(0)?.unsigned_abs(),
            role: row.try_get(1)?,
            application: row.try_get(2)?,
            client_address: row.try_get(3)?,
            state: row.try_get(4)?,
            wait_event: row.try_get(5)?,
            transaction_ms: row.try_get::<Option<i64>, _>(6)?.map(unsigned),
            state_ms: unsigned(row.try_get(7)?),
            blocked_by: blockers.into_iter().map(i32::unsigned_abs).collect(),
            statement: redact(&row.try_get::<String, _>(9)?),
            start_time: row.try_get::<Option<i64>, _>(11)?.map(time::from_micros),
            statement_start_time: row.try_get::<Option<i64>, _>(12)?.map(time::from_micros),
            cancellable: row.try_get(13)?,
        });
    }
    match statements(server, tenant, is_primary, &redact).await {
        Ok(Ok(statements)) => activity.statements = statements,
        Ok(Err(why)) => why.clone_into(&mut activity.statements_error),
        Err(error) => activity.statements_error = error.to_string(),
    }
    Ok(activity)
}

/// Reads the tenant's slowest statements. The inner error explains why PostgreSQL has no statistics.
async fn statements(
    server: &Server,
    tenant: &TenantId,
    is_primary: bool,
    redact: &(dyn Fn(&str) -> String + Sync),
) -> Result<Result<Vec<StatementStatistics>, &'static str>, Error> {
    let (is_loaded, schema): (bool, Option<String>) = sqlx::query_as(IS_READY).fetch_one(server).await?;
    let has_view = schema.is_some();
    // Reeve must not change the database `postgres` of a shared server, so it cannot create the view there.
    if server.is_shared() && !(is_loaded && has_view) {
        return Ok(Err(NOT_PROVIDED));
    }
    if !is_loaded {
        return Ok(Err(NOT_LOADED));
    }
    if !has_view {
        let what = "creating the extension pg_stat_statements in the database postgres";
        server.capabilities().require(Capability::UntrustedExtensions, what)?;
        if !is_primary {
            return Ok(Err("the view pg_stat_statements has not reached this standby yet; try again"));
        }
        server.in_one_transaction("postgres", &CREATE_VIEW.map(str::to_owned)).await?;
    }
    // `IS_READY` returns the schema's name already quoted, so it is safe to put into the SQL.
    let query = STATEMENTS.replace("{schema}", schema.as_deref().unwrap_or("public"));
    let rows: Vec<(String, i64, f64, f64, i64)> =
        sqlx::query_as(sqlx::AssertSqlSafe(query)).bind(tenant.as_str()).fetch_all(server).await?;
    let statements = rows.into_iter().map(|(text, calls, total_ms, max_ms, rows)| StatementStatistics {
        // Redact the text, because `pg_stat_statements` keeps comments and sometimes literals.
        statement: redact(&text),
        calls: unsigned(calls),
        total_ms,
        max_ms,
        rows: unsigned(rows),
    });
    Ok(Ok(statements.collect()))
}

/// Cancels the statement of one of the tenant's sessions, or terminates the session.
pub async fn signal(
    server: &Server,
    tenant: &TenantId,
    question: &ActivityQuestion,
) -> Result<MemberActivity, String> {
    let (pid, terminate) = (question.cancel_pid, question.terminate);
    // An invalid time becomes -1, which matches no session.
    let [session_start, statement_start] = [question.session_start_time, question.statement_start_time]
        .map(|start| start.map(|start| time::micros(&start).unwrap_or(-1)));
    let query = sqlx::query_scalar(SIGNAL)
        .bind(tenant.as_str())
        .bind(cancellable_roles(tenant))
        .bind(i64::from(pid))
        .bind(terminate)
        .bind(session_start)
        .bind(statement_start);
    let signalled: Option<Option<bool>> =
        query.fetch_optional(server).await.map_err(|error| Error::from(error).to_string())?;
    let session = frozen_text::session(pid);
    match signalled {
        Some(Some(true)) => Ok(MemberActivity::default()),
        Some(None) => Err(format!("the selected statement of {session} has already ended")),
        None if session_start.is_some() => Err(format!("{session} has already ended")),
        Some(Some(false)) if !terminate => {
            Err(format!("{session} is idle, so only --terminate can end its transaction"))
        }
        _ => Err(format!("the tenant's services and personal logins have no {session}")),
    }
}
