//! Closes a tenant's database for the switch at the end of a move, by revoking `CONNECT` from the tenant's roles.
//!
//! The revocation is in the WAL, so the database stays closed if a standby is promoted. The dump role keeps its own
//! `CONNECT`, so that it can take the last backup. On an external server, [`close`] and [`reopen`] are not used. There,
//! the agent's admission logic changes `CONNECT` and sets [`MARK`].

use std::time::Duration;

use reeve_domain::TenantId;
use tokio::time::Instant;

use crate::admission;
use crate::error::Error;
use crate::freeze::FROZEN;
use crate::identifiers::literal;
use crate::marks::{MARKED, SUPERUSER};
use crate::server::adopted::ADOPTED;
use crate::server::{Server, Statement};

/// The comment on the migration role of a closed tenant. It tells the isolation checks and repairs that `CONNECT` was
/// revoked on purpose.
pub const MARK: &str = "reeve: closed for a move";

/// Lists the backends that are logging in to the databases `$1`. `pg_stat_activity` does not show such a backend yet,
/// so the query looks for the backend's lock on the database. A backend takes that lock before it checks `CONNECT`.
pub const LOGGING_IN: &str = "SELECT l.pid FROM pg_locks l JOIN pg_database d ON d.oid = l.objid \
    WHERE l.locktype = 'object' AND l.classid = 'pg_database'::regclass AND l.mode = 'RowExclusiveLock' \
    AND l.pid IS NOT NULL AND d.datname::text = ANY ($1) \
    AND NOT EXISTS (SELECT FROM pg_stat_activity a WHERE a.pid = l.pid AND a.datid IS NOT NULL)";

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A backend that takes longer than this to log in is terminated. A client can stall its login with `post_auth_delay`,
/// for example.
const LOGIN_MAX: Duration = Duration::from_secs(1);
const ENDING_MAX: Duration = Duration::from_secs(5);
/// How long to wait for a superuser's session to end, so that a short script does not cause a move to fail.
const SUPERUSER_WAIT: Duration = Duration::from_secs(1);

/// A regular expression for the names of the tenant's service, migration and personal logins.
pub fn logins_of(tenant: &TenantId) -> String {
    format!("^{tenant}_(a|b|mig|r[ow][0-9a-f]{{12}})$")
}

/// Revokes `CONNECT` and marks the tenant as closed. Open sessions are not affected; see [`end_sessions`].
pub async fn close(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let statements = [
        admission::lock(tenant),
        format!("COMMENT ON ROLE {tenant}_mig IS {}", literal(MARK)),
        admission::change(tenant, &database(tenant), "false"),
    ];
    server.execute_ending_blockers("postgres", &statements).await
}

/// Undoes [`close`]. Does nothing unless the tenant is marked as closed.
pub async fn reopen(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    // Wait for the lock before reading the mark. A killed agent may have left a transaction that is still closing the
    // tenant.
    let lock = admission::lock(tenant);
    let waiting = server.in_one_transaction("postgres", std::slice::from_ref(&lock));
    waiting.await?;
    if !is_marked(server, tenant).await? {
        return Ok(());
    }
    let statements = [
        lock,
        admission::change(tenant, &database(tenant), "true"),
        format!("COMMENT ON ROLE {tenant}_mig IS NULL"),
    ];
    server.execute_ending_blockers("postgres", &statements).await
}

/// Whether a move has closed the tenant on this server.
pub async fn is_marked(server: &Server, tenant: &TenantId) -> Result<bool, Error> {
    let query = sqlx::query_scalar(server.fill(&format!("SELECT {}", has_mark(tenant))));
    Ok(query.fetch_one(server).await?)
}

/// A statement that revokes `CONNECT` again if the tenant is marked as closed. Run it after statements that grant
/// `CONNECT`, in the same transaction.
pub fn keep_closed(tenant: &TenantId) -> Statement {
    let if_closed = format!("CASE WHEN {} THEN {} END", has_mark(tenant), database(tenant));
    admission::change(tenant, &if_closed, "false")
}

/// Ends the sessions of a closed tenant, including sessions that are still logging in. Then verifies that no new
/// session can be opened.
pub async fn end_sessions(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let (databases, logins) = ([server.database(tenant)], logins_of(tenant));
    let logging_in = || {
        let query = sqlx::query_scalar::<_, i32>(LOGGING_IN);
        query.bind(&databases[..]).fetch_all(server)
    };
    // Wait only for the connection attempts that are already in progress. Later attempts are refused anyway, and
    // waiting for them would never end while clients keep reconnecting.
    let (began, mut starting) = (Instant::now(), logging_in().await?);
    loop {
        let end =
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = $1 AND usename ~ $2";
        let end = sqlx::query(end).bind(&databases[0]).bind(&logins);
        if end.fetch_all(server).await?.is_empty() && starting.is_empty() {
            return check_closed(server, tenant).await;
        }
        if began.elapsed() >= ENDING_MAX {
            return Err(Error::retry("SESSIONS", "the tenant's sessions do not terminate"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        if !starting.is_empty() {
            let still = logging_in().await?;
            starting.retain(|pid| still.contains(pid));
        }
        if began.elapsed() >= LOGIN_MAX {
            let end = sqlx::query("SELECT pg_terminate_backend(pid) FROM unnest($1::int4[]) AS pid");
            // Ignore errors: the admin account may be unable to terminate a superuser's backend. The loop then fails
            // after `ENDING_MAX`.
            let _ = end.bind(&starting).execute(server).await;
        }
    }
}

/// Fails if anyone but the agent is connected to the tenant's database as a superuser. Neither closing nor freezing
/// the tenant would stop that session's writes. This check is for servers that the agent runs itself.
///
/// Ending the session would not help, because psql reconnects. `reeve-agent psql` refuses to open a new session once
/// the tenant is closed or frozen; see [`is_moving_query`].
pub async fn refuse_emergency_session(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    // Do not look for the `application_name` that emergency sessions use, because a person can change that setting.
    // Instead, count every superuser session whose `application_name` lacks the agent's mark.
    let sessions = || {
        let query = "SELECT pid FROM pg_stat_activity \
            WHERE datname = $1 AND backend_type = 'client backend' AND NOT (usename = $2 AND application_name ~ $3) \
                AND usesysid IN (SELECT oid FROM pg_roles WHERE rolsuper)";
        let query = sqlx::query_scalar::<_, i32>(query).bind(server.database(tenant));
        query.bind(SUPERUSER).bind(MARKED).fetch_all(server)
    };
    let (began, mut open) = (Instant::now(), sessions().await?);
    while let Some(pid) = open.first() {
        if began.elapsed() >= SUPERUSER_WAIT {
            let why = format!(
                "a superuser's session (pid {pid}) is open in the tenant's database, and the move would lose its \
                 writes; move the tenant after that session has ended"
            );
            return Err(Error::permanent("EMERGENCY_SESSION", why));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let still = sessions().await?;
        open.retain(|pid| still.contains(pid));
    }
    Ok(())
}

/// A query for whether a move has closed or frozen the current database.
pub fn is_moving_query() -> String {
    format!(
        "SELECT EXISTS (SELECT FROM pg_shdescription d JOIN pg_roles r ON r.oid = d.objoid \
         WHERE d.classoid = 'pg_authid'::regclass AND starts_with(r.rolname, coalesce( \
            (SELECT min(a.tenant) FROM {ADOPTED} a WHERE a.datname = current_database()), current_database()::text) || '_') \
         AND d.description IN ({}, {})) AS is_moving",
        literal(MARK),
        literal(FROZEN)
    )
}

/// Verifies that none of the tenant's logins can connect. A successful `REVOKE` is no proof, because PostgreSQL raises
/// only a warning when a `REVOKE` has no effect. An administrator may also have granted `CONNECT` in another way.
async fn check_closed(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let query = "SELECT min(rolname::text) FROM pg_roles \
        WHERE rolname ~ $2 AND rolcanlogin AND has_database_privilege(oid, $1, 'CONNECT')";
    let query = sqlx::query_scalar(query).bind(server.database(tenant));
    let login: Option<String> = query.bind(logins_of(tenant)).fetch_one(server).await?;
    match login {
        None => Ok(()),
        Some(login) => Err(Error::permanent(
            "ADMISSION",
            format!(
                "cannot close the source: {login} can still connect, through a privilege or a role that Reeve did not \
                 grant; revoke it on the server"
            ),
        )),
    }
}

/// An expression for the OID of the tenant's database.
fn database(tenant: &TenantId) -> String {
    format!(
        "(SELECT oid FROM pg_database \
         WHERE datname = coalesce((SELECT a.datname FROM {ADOPTED} a WHERE a.tenant = '{tenant}'), '{tenant}'))"
    )
}

/// An SQL expression for whether the tenant is marked as closed.
fn has_mark(tenant: &TenantId) -> String {
    format!(
        "shobj_description(to_regrole('{tenant}_mig')::oid, 'pg_authid') IS NOT DISTINCT FROM {}",
        literal(MARK)
    )
}
