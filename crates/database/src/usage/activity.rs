//! Lists one tenant's sessions and largest tables. Also cancels a statement or terminates sessions.

use std::time::Duration;

use reeve_convert::time;
use reeve_domain::TenantId;
use reeve_domain::machine::frozen_text;
use reeve_proto::v1::{ActivityQuestion, ApplicationSessions, DatabaseSession, MemberActivity};
use sqlx::{AssertSqlSafe, Row};

use super::{attribution, tables, unsigned};
use crate::error::Error;
use crate::redact;
use crate::server::Server;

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
        CASE WHEN usename IS NULL OR {is_tenants} THEN coalesce(query, '') ELSE '' END, count(*) OVER (),
        (extract(epoch FROM backend_start) * 1000000)::bigint, (extract(epoch FROM query_start) * 1000000)::bigint,
        coalesce({may_cancel}, false)
    FROM s ORDER BY CASE WHEN blockers <> '{}' THEN 2 WHEN pid IN (SELECT unnest(blockers) FROM s) THEN 1 ELSE 3 END,
        xact_start NULLS LAST, pid LIMIT 200";

/// Counts all sessions in the database `$1` by application. `$2` matches the roles whose sessions may be ended.
const APPLICATIONS: &str = "
    SELECT coalesce(application_name, ''), count(*), count(*) FILTER (WHERE state = 'active'),
        count(*) FILTER (WHERE starts_with(state, 'idle in transaction')), count(*) FILTER (WHERE wait_event_type = 'Lock'),
        count(*) FILTER (WHERE {may_cancel}), (extract(epoch FROM clock_timestamp() - min(xact_start)) * 1000)::bigint
    FROM pg_stat_activity WHERE datname = $1 AND backend_type IN ('client backend', 'autovacuum worker')
    GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 200";

/// Terminates the sessions of the application `$3`, and counts them. The call is in the aggregate's filter, because
/// PostgreSQL may evaluate the conditions of a `WHERE` clause in any order.
const END_APPLICATION: &str = "
    SELECT count(*) FILTER (WHERE pg_terminate_backend(pid)) FROM pg_stat_activity
    WHERE datname = $1 AND {may_cancel} AND backend_type = 'client backend' AND coalesce(application_name, '') = $3";

/// Cancels a session's statement, or terminates the session. `$6` is the start time of the statement that the caller
/// saw. If the session has since begun another statement, the query does nothing and returns NULL.
const SIGNAL: &str = "
    SELECT CASE WHEN $6::bigint IS NOT NULL AND (extract(epoch FROM query_start) * 1000000)::bigint IS DISTINCT FROM $6 THEN NULL
        WHEN $4 THEN pg_terminate_backend(pid) WHEN state = 'active' THEN pg_cancel_backend(pid) ELSE false END
    FROM pg_stat_activity WHERE datname = $1 AND {may_cancel} AND pid = $3
        AND ($5::bigint IS NULL OR (extract(epoch FROM backend_start) * 1000000)::bigint = $5)";

/// Whether a session is of one of the roles that `$2` matches, or of an old login. PostgreSQL lets only a superuser
/// signal a superuser's session.
const MAY_CANCEL: &str = "(usename ~ $2 OR {is_old_login} AND backend_type = 'client backend' \
    AND (current_setting('is_superuser')::bool OR usesysid NOT IN (SELECT oid FROM pg_roles WHERE rolsuper)))";

fn fill(server: &Server, sql: &str) -> AssertSqlSafe<String> {
    attribution::fill(server, &sql.replace("{may_cancel}", MAY_CANCEL))
}

/// A regular expression that matches the tenant's two service logins and its personal logins. The migration role is
/// excluded, because a cancelled migration would just be retried by the operation that runs it.
fn cancellable_roles(tenant: &TenantId) -> String {
    format!("^{tenant}_(a|b|r[ow][0-9a-f]+)$")
}

/// Lists the tenant's sessions, with values redacted. On a primary, it also lists the tenant's largest tables.
pub async fn activity(server: &Server, tenant: &TenantId, is_primary: bool) -> Result<MemberActivity, Error> {
    let database = server.database(tenant);
    let query = sqlx::query(fill(server, SESSIONS)).bind(&database).bind(cancellable_roles(tenant));
    let sessions = query.fetch_all(server).await?;
    let mut activity =
        MemberActivity { applications: applications(server, tenant).await?, ..Default::default() };
    // If the database's catalog is locked, use the names that are already cached.
    let known = server.names();
    let open = async {
        let mut session = server.control(&database).await?;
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
    Ok(activity)
}

async fn applications(server: &Server, tenant: &TenantId) -> Result<Vec<ApplicationSessions>, Error> {
    let query =
        sqlx::query(fill(server, APPLICATIONS)).bind(server.database(tenant)).bind(cancellable_roles(tenant));
    let mut applications = Vec::new();
    for row in query.fetch_all(server).await? {
        let count = |column: usize| row.try_get::<i64, _>(column).map(|count| unsigned(count) as u32);
        applications.push(ApplicationSessions {
            application: row.try_get(0)?,
            session_count: count(1)?,
            active_count: count(2)?,
            idle_in_transaction_count: count(3)?,
            waiting_count: count(4)?,
            cancellable_count: count(5)?,
            oldest_transaction_ms: row.try_get::<Option<i64>, _>(6)?.map(unsigned),
        });
    }
    Ok(applications)
}

/// Terminates all of the tenant's sessions that have this `application_name`, and returns their number.
pub async fn end_application(server: &Server, tenant: &TenantId, application: &str) -> Result<u32, Error> {
    let ended: i64 = sqlx::query_scalar(fill(server, END_APPLICATION))
        .bind(server.database(tenant))
        .bind(cancellable_roles(tenant))
        .bind(application)
        .fetch_one(server)
        .await?;
    Ok(unsigned(ended) as u32)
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
    let query = sqlx::query_scalar(fill(server, SIGNAL))
        .bind(server.database(tenant))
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
