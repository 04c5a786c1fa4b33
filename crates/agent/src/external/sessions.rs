//! Opens and ends tenants' sessions on an external server, where the agent cannot see PostgreSQL's OS processes.

use std::time::Duration;

use reeve_database::identifiers::{Ident, RoleSuffix, tenant_of};
use reeve_database::online::closing::LOGGING_IN;
use reeve_database::server::connector::{Transport, target, through_relay};
use reeve_database::server::settings::SessionSettings;
use reeve_database::server::{PROBE, connect};
use reeve_database::{Error, Server};
use reeve_domain::TenantId;
use reeve_host::sessions::{POLL_INTERVAL, TerminationProgress};
use sqlx::PgConnection;
use tokio::time::Instant;
use tracing::info;

/// The SQLSTATE `insufficient_privilege`. PostgreSQL checks `CONNECT` after the password, so a login that fails with
/// this code had the right password.
pub(super) const NO_CONNECT: &str = "42501";
/// How long to wait for a login in progress. A login that takes longer is assumed to stall on purpose, for example
/// with `post_auth_delay`, and is terminated.
const LOGIN_MAX: Duration = Duration::from_secs(5);

const END_OF_LOGINS: &str =
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename::text = ANY ($1)";
/// Ends the sessions of tenants' service logins and personal logins. `$1` lists the tenants, and `$2` is true to
/// select all tenants. If `$3` is true, the query also ends every session whose login would now be refused. Set `$3`
/// for a replica. On the primary, the step that revokes access ends such sessions itself.
const END_BLOCKED: &str = "SELECT pg_terminate_backend(a.pid) FROM pg_stat_activity a JOIN pg_roles r ON r.oid = a.usesysid \
    WHERE r.rolname ~ '^t_[0-9a-f]{12}_(a|b|r[ow][0-9a-f]{12})$' AND r.oid IN {our_roles} \
    AND (left(r.rolname, 14) = ANY ($1) OR $2 OR $3 AND (NOT r.rolcanlogin OR r.rolvaliduntil < now() \
        OR a.datname ~ '^t_[0-9a-f]{12}_old_' OR NOT has_database_privilege(r.oid, a.datid, 'CONNECT')))";

/// Ends the old logins' sessions in an adopted database that was sealed or replaced. Run it on a replica. On the
/// primary, the step that seals or replaces the database ends such sessions itself.
const END_REFUSED_OLD: &str = "WITH refused AS MATERIALIZED (SELECT pid, datname FROM pg_stat_activity \
        WHERE backend_type = 'client backend' AND NOT has_database_privilege(usesysid, datid, 'CONNECT') \
        AND datid IN {our_databases} AND usesysid NOT IN {our_roles}) \
    SELECT pg_terminate_backend(pid) FROM refused \
    WHERE datname IN (SELECT a.datname FROM {adopted} a WHERE a.is_sealed) \
        OR left(datname, 14) IN (SELECT a.tenant FROM {adopted} a)";

/// Connects with one of the tenant's logins, in the same way as the tenant's services.
pub(super) async fn log_in(
    server: &Server,
    tenant: &TenantId,
    login: RoleSuffix,
    password: &str,
) -> Result<PgConnection, Error> {
    let connector = server.connector();
    let Transport::Tls { host, ca, verify, .. } = &connector.transport else {
        return Err(Error::permanent("CONNECTION", "an external server is reached over TLS"));
    };
    let options = SessionSettings::unprivileged(connector.major)
        .with([("role", "none"), ("statement_timeout", "5s"), ("lock_timeout", "2s")])
        .connect_options()
        .username(Ident::role(tenant, login).as_str())
        .password(password)
        .database(&server.database(tenant))
        .application_name(PROBE);
    let options = through_relay(options, target(host, connector.port, ca, *verify));
    connect(&options).await.map_err(Error::of_login)
}

/// Ends all sessions of these logins, and waits until the sessions are gone. The logins must already be disabled.
pub(super) async fn end_all_of(server: &Server, logins: &[Ident]) -> Result<(), Error> {
    let names: Vec<&str> = logins.iter().map(Ident::as_str).collect();
    let tenants = names.iter().filter_map(|name| tenant_of(name));
    let databases: Vec<String> = tenants.map(|tenant| server.database(&tenant)).collect();
    wait_for_logins(server, &databases).await?;
    let mut progress = TerminationProgress::default();
    loop {
        let found = sqlx::query(END_OF_LOGINS).bind(&names).fetch_all(server).await?;
        if found.is_empty() {
            return Ok(());
        }
        progress.record("of a disabled login", found.len() as u64).await?;
    }
}

/// Ends all sessions of a tenant that has lost `CONNECT`, and returns how many there were.
pub(super) async fn end_of_tenant(server: &Server, tenant: &TenantId) -> Result<u64, Error> {
    wait_for_logins(server, &[server.database(tenant)]).await?;
    let mut progress = TerminationProgress::default();
    loop {
        let found = end_blocked(server, &[tenant.to_string()], false, false).await?;
        if let Some(ended) = progress.record("of the tenant", found).await? {
            return Ok(ended);
        }
    }
}

/// Runs [`END_BLOCKED`] once, and returns how many sessions it found.
pub(super) async fn end_blocked(
    server: &Server,
    tenants: &[String],
    is_fenced: bool,
    is_replica: bool,
) -> Result<u64, Error> {
    let query = sqlx::query(server.fill(END_BLOCKED)).bind(tenants);
    let count = query.bind(is_fenced).bind(is_replica).fetch_all(server).await?.len();
    if count > 0 {
        info!(count, is_replica, "ended sessions that are no longer admitted");
    }
    Ok(count as u64)
}

/// Runs [`END_REFUSED_OLD`] once.
pub(super) async fn end_refused_old(replica: &Server) -> Result<(), Error> {
    let count = sqlx::query(replica.fill(END_REFUSED_OLD)).fetch_all(replica).await?.len();
    if count > 0 {
        info!(count, "ended old logins' sessions on the reader endpoint");
    }
    Ok(())
}

/// Waits for clients that are still logging in. Such a client may have passed PostgreSQL's checks before access was
/// revoked, but `pg_stat_activity` does not show its session yet.
async fn wait_for_logins(server: &Server, databases: &[String]) -> Result<(), Error> {
    let logging_in = || sqlx::query_scalar::<_, i32>(LOGGING_IN).bind(databases).fetch_all(server);
    let (began, mut pending) = (Instant::now(), logging_in().await?);
    while !pending.is_empty() {
        if began.elapsed() >= LOGIN_MAX {
            let end = sqlx::query("SELECT pg_terminate_backend(pid, 5000) FROM unnest($1::int4[]) AS pid");
            let ended = end.bind(&pending).execute(server).await;
            ended.map_err(|_| {
                Error::retry("SESSIONS", "cannot terminate a session that is still logging in")
            })?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let still = logging_in().await?;
        pending.retain(|pid| still.contains(pid));
    }
    Ok(())
}
