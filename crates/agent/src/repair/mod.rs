//! Repairs isolation findings for the rules that the configuration lists. Each repair first checks the catalogs again.
//!
//! The caller must hold a tenant's lock while repairing that tenant. An operation's steps take the same lock. Each
//! function returns whether it changed anything. On a shared server, a repair changes only Reeve's own roles and
//! databases, and never grants a privilege. It leaves the settings, privileges and old sessions of an adopted database
//! alone until that database is sealed.

pub(crate) mod after_revert;
pub(crate) mod failed;
mod logins;
pub mod lost_logins;
pub mod orphans;
mod privileges;

use std::collections::BTreeSet;

use reeve_database::identifiers::{Ident, RoleSuffix, quoted};
use reeve_database::isolation::{AllowedObjects, trusted_roles};
use reeve_database::provision::tenant_roles::acts_as_owner;
use reeve_database::provision::{CANARY, database_settings};
use reeve_database::roles::log_every_statement;
use reeve_database::server::adopted;
use reeve_database::{Error, Server, Statement, marks};
use reeve_domain::TenantId;
use reeve_domain::tenant::isolation::Rule;

use crate::credentials::Login;
use crate::hosting::Hosting;

pub use crate::config::REPAIRABLE;

/// The databases that belong to no tenant, and the agent's role. None of them should have settings of its own.
const COMMON: [&str; 5] = ["postgres", "template0", "template1", CANARY, "ctl_agent"];

/// Lists the roles and databases in `$1` that have settings. If `$2` is true, also lists the settings of `ALTER ROLE
/// ALL`. Skips a superuser whose only setting is `log_statement=all`. Also skips the allowed roles in `$3`, except
/// `ctl_agent`.
const WITH_SETTINGS: &str = "SELECT r.rolname::text, d.datname::text FROM pg_db_role_setting s \
    LEFT JOIN pg_database d ON d.oid = s.setdatabase LEFT JOIN pg_roles r ON r.oid = s.setrole \
    WHERE (r.rolname = ANY ($1) OR d.datname = ANY ($1) OR $2 AND s.setrole = 0 AND s.setdatabase = 0) \
    AND (r.rolname IS NULL OR r.rolname <> ALL ($3) OR r.rolname = 'ctl_agent') \
    AND NOT (s.setdatabase = 0 AND coalesce(r.rolsuper, false) AND s.setconfig = '{log_statement=all}') \
    AND CASE s.setrole WHEN 0 THEN s.setdatabase = 0 OR s.setdatabase IN {our_databases} ELSE s.setrole IN {our_roles} END";
/// Terminates three kinds of session:
/// - the tenant's sessions in other databases;
/// - other roles' sessions in the tenant's database;
/// - the tenant's sessions that lack TLS or come from a forbidden address.
///
/// A restore loads into a temporary `_new_` database, using a login role of the same name. That role may stay
/// connected to that database.
///
/// `$1`: the tenant. `$2`: exempt roles. `$3`: the allowed address ranges.
const END_TENANT_SESSIONS: &str = "SELECT pg_terminate_backend(a.pid) FROM pg_stat_activity a LEFT JOIN pg_stat_ssl s ON s.pid = a.pid \
    WHERE a.backend_type IN ('client backend', 'walsender') AND coalesce(a.usename::text, '') <> ALL ($2) \
    AND NOT coalesce(a.usename = a.datname AND a.datname ~ '_new_[0-9a-f]{16}$' AND (a.client_addr IS NULL OR s.ssl), false) \
    AND (left(a.usename, 14) = $1 OR a.datname = $1) AND (a.datname IS DISTINCT FROM $1 \
        OR coalesce(substring(a.usename::text from '^(t_[0-9a-f]{12})(?:_(?:a|b|ddl|mig|r[ow][0-9a-f]{12}))?$'), '') <> $1 \
        OR (a.client_addr IS NOT NULL AND (NOT s.ssl OR NOT a.client_addr <<= ANY ($3::text[]::inet[]))))";
/// The part of [`END_TENANT_SESSIONS`] that [`END_SHARED_SESSIONS`] lacks: terminates the sessions of the tenant's
/// logins that come from a forbidden address. It has the same parameters.
const END_FROM_ELSEWHERE: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
    WHERE usename::text ~ ('^' || $1 || '_(a|b|r[ow][0-9a-f]{12})$') AND usename::text <> ALL ($2) \
    AND client_addr IS NOT NULL AND NOT client_addr <<= ANY ($3::text[]::inet[])";
/// Terminates the forbidden sessions of roles that belong to no tenant. A session is forbidden if it is connected to
/// the canary database, is a replication connection, or lacks TLS. It is also forbidden if its role was dropped. `$1`:
/// exempt roles.
const END_OTHER_SESSIONS: &str = "SELECT pg_terminate_backend(a.pid) FROM pg_stat_activity a \
    LEFT JOIN pg_stat_ssl s ON s.pid = a.pid \
    WHERE a.backend_type IN ('client backend', 'walsender') AND a.state IS DISTINCT FROM 'starting' \
    AND coalesce(a.usename::text, '') <> ALL ($1) \
    AND coalesce(a.usename::text, '') !~ '^t_[0-9a-f]{12}(_(a|b|ddl|mig|r[ow][0-9a-f]{12}))?$' \
    AND (a.usename IS NULL OR a.datname = 'ctl_canary' OR a.backend_type = 'walsender' \
        OR a.client_addr IS NOT NULL AND NOT s.ssl)";
/// Terminates forbidden sessions on a shared server. `$1` names a tenant or the canary database. The query ends other
/// roles' sessions in that database, and the tenant's sessions in other databases. If `$4` is true, it also ends the
/// tenant's sessions that lack TLS. `$2`: exempt roles. `$3`: exempt databases. If `$5` is true, other roles' sessions
/// stay. Those of an adopted database's pooler always do.
const END_SHARED_SESSIONS: &str = "SELECT pg_terminate_backend(a.pid) FROM pg_stat_activity a \
    LEFT JOIN pg_stat_ssl s ON s.pid = a.pid LEFT JOIN {databases} d ON d.oid = a.datid \
    WHERE a.backend_type IN ('client backend', 'walsender') AND a.state IS DISTINCT FROM 'starting' \
    AND coalesce(a.usename::text, '') <> ALL ($2) \
    AND CASE WHEN left(a.usename, 14) = $1 AND a.usesysid IN {our_roles} \
        THEN (left(d.known_as, 14) = $1 AND a.datid IN {our_databases} OR a.datname = ANY ($3)) IS NOT true \
            OR $4 AND a.client_addr IS NOT NULL AND NOT s.ssl \
        ELSE NOT $5 AND (a.datname = $1 OR left(d.known_as, 14) = $1) AND a.datid IN {our_databases} \
            AND a.usesysid::text NOT IN (SELECT unnest(poolers) FROM {adopted} p WHERE p.tenant = $1) END";
/// Terminates the tenant's sessions that have uncommitted writes. They may hold locks that block `ALTER ROLE`.
const END_WRITERS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
    WHERE left(usename, 14) = $1 AND backend_xid IS NOT NULL AND usesysid IN {our_roles}";
const LOCK_NOT_AVAILABLE: &str = "55P03";

/// Repairs the findings that belong to no tenant.
pub async fn instance(
    hosting: &Hosting,
    allowed: &AllowedObjects,
    rules: &BTreeSet<Rule>,
) -> Result<bool, Error> {
    let mut changed = false;
    if let Some(host) = hosting.own()
        && rules.contains(&Rule::Hba)
        && !host.config_files().foreign_files().await.is_empty()
    {
        host.config_files().rewrite().await?;
        changed = true;
    }
    if hosting.server().is_shared() {
        return Ok(canary(hosting, allowed, rules).await? || changed);
    }
    if rules.contains(&Rule::Grant) {
        changed |= privileges::of_instance(hosting, allowed).await?;
    }
    if rules.contains(&Rule::RoleSetting) {
        let names = COMMON.map(str::to_owned);
        let statements = resets(hosting, allowed, &names, true).await?;
        if !statements.is_empty() {
            hosting.server().in_one_transaction("postgres", &statements).await?;
            changed = true;
        }
    }
    // Terminate sessions last, because a client may have connected just before the repairs above.
    if rules.contains(&Rule::Session) || rules.contains(&Rule::Clear) {
        let ended = sqlx::query(END_OTHER_SESSIONS)
            .bind(allowed.all_roles(hosting.server()))
            .fetch_all(hosting.server())
            .await?;
        changed |= !ended.is_empty();
    }
    Ok(changed)
}

/// Repairs the canary, an unused database that no tenant may connect to. On a shared server, Reeve has only the canary
/// and the tenants' databases.
async fn canary(hosting: &Hosting, allowed: &AllowedObjects, rules: &BTreeSet<Rule>) -> Result<bool, Error> {
    let server = hosting.server();
    let canary = server.canary();
    let mut changed = false;
    if rules.contains(&Rule::Grant) {
        changed |= privileges::revoke(hosting, allowed, canary).await?;
    }
    if rules.contains(&Rule::Session) {
        changed |= end_shared_sessions(server, allowed, canary, false).await?;
    }
    Ok(changed)
}

/// Repairs one tenant's violations of these rules.
pub async fn tenant(
    hosting: &Hosting,
    allowed: &AllowedObjects,
    tenant: &TenantId,
    rules: &BTreeSet<Rule>,
    login: Option<&Login>,
) -> Result<bool, Error> {
    if !is_ours(hosting.server(), tenant).await? {
        return Ok(false);
    }
    let is_unsealed = adopted::is_unsealed(hosting.server(), tenant).await?;
    let mut changed = false;
    if rules.contains(&Rule::Grant) && !is_unsealed {
        changed |= privileges::of_tenant(hosting, allowed, tenant).await?;
    }
    if rules.contains(&Rule::RoleSetting) {
        changed |= reset_settings(hosting, allowed, tenant, is_unsealed).await?;
    }
    if rules.contains(&Rule::Login) {
        changed |= logins::close(hosting, tenant).await?;
    }
    if let Some(login) = login.filter(|_| rules.contains(&Rule::Password)) {
        changed |= logins::set_password(hosting, tenant, login).await?;
    }
    // Terminate sessions last, because a client may have connected just before the repairs above.
    if rules.contains(&Rule::Session) || rules.contains(&Rule::Clear) {
        let is_shared = hosting.server().is_shared();
        if is_shared {
            changed |= end_shared_sessions(hosting.server(), allowed, tenant.as_str(), is_unsealed).await?;
        }
        let Some(host) = hosting.own() else {
            return Ok(changed);
        };
        let from = host.hba().allowlist_of(tenant).map(|listed| host.hba().allowed_ranges(&listed));
        let from: Vec<String> = from.iter().flatten().map(ToString::to_string).collect();
        let ended = sqlx::query(if is_shared { END_FROM_ELSEWHERE } else { END_TENANT_SESSIONS })
            .bind(tenant.as_str())
            .bind(allowed.all_roles(hosting.server()))
            .bind(&from)
            .fetch_all(hosting.server())
            .await?;
        changed |= !ended.is_empty();
    }
    Ok(changed)
}

/// Whether the tenant's roles belong to this cluster. On a shared server, another cluster may use the same names.
async fn is_ours(server: &Server, tenant: &TenantId) -> Result<bool, Error> {
    if !server.is_shared() {
        return Ok(true);
    }
    let query = "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1 AND oid IN {our_roles})";
    let query = sqlx::query_scalar(server.fill(query)).bind(tenant.as_str());
    Ok(query.fetch_one(server).await?)
}

async fn end_shared_sessions(
    server: &Server,
    allowed: &AllowedObjects,
    name: &str,
    spares_others: bool,
) -> Result<bool, Error> {
    let exempt = trusted_roles(server, allowed).await?;
    let ended = sqlx::query(server.fill(END_SHARED_SESSIONS))
        .bind(name)
        .bind(exempt)
        .bind(&allowed.databases)
        .bind(server.sees_tls())
        .bind(spares_others)
        .fetch_all(server)
        .await?;
    Ok(!ended.is_empty())
}

async fn reset_settings(
    hosting: &Hosting,
    allowed: &AllowedObjects,
    tenant: &TenantId,
    is_unsealed: bool,
) -> Result<bool, Error> {
    let roles = RoleSuffix::ALL.map(|ending| Ident::role(tenant, ending));
    let names = roles.into_iter().chain([Ident::of(tenant)]);
    let names: Vec<String> = names.map(|name| name.as_str().to_owned()).collect();
    let mut statements = resets(hosting, allowed, &names, false).await?;
    statements.push(acts_as_owner(tenant));
    if !is_unsealed {
        statements.extend(database_settings::reapply(hosting.server(), tenant).await?);
    }
    alter(hosting, tenant, &statements).await
}

/// Builds the statements that reset the settings of these roles and databases. If `of_every_role` is true, they also
/// reset the settings that were made with `ALTER ROLE ALL`.
async fn resets(
    hosting: &Hosting,
    allowed: &AllowedObjects,
    names: &[String],
    of_every_role: bool,
) -> Result<Vec<Statement>, Error> {
    let with_settings: Vec<(Option<String>, Option<String>)> =
        sqlx::query_as(hosting.server().fill(WITH_SETTINGS))
            .bind(names)
            .bind(of_every_role)
            .bind(allowed.all_roles(hosting.server()))
            .fetch_all(hosting.server())
            .await?;
    let reset = |(role, database): (Option<String>, Option<String>)| {
        let kept = role.as_deref().filter(|role| *role == marks::SUPERUSER && database.is_none());
        let kept = kept.map(log_every_statement).unwrap_or_default();
        let role = role.map_or_else(|| "ALL".to_owned(), |role| quoted(&role));
        let within = database.map(|database| format!(" IN DATABASE {}", quoted(&database)));
        std::iter::once(format!("ALTER ROLE {role}{} RESET ALL", within.unwrap_or_default())).chain(kept)
    };
    Ok(with_settings.into_iter().flat_map(reset).collect())
}

/// Alters a tenant's roles. After a lock timeout, terminates the tenant's sessions that have uncommitted writes, and
/// tries once more.
async fn alter(hosting: &Hosting, tenant: &TenantId, statements: &[Statement]) -> Result<bool, Error> {
    if statements.is_empty() {
        return Ok(false);
    }
    match hosting.server().in_one_transaction("postgres", statements).await {
        Err(error) if error.code() == LOCK_NOT_AVAILABLE => {
            sqlx::query(hosting.server().fill(END_WRITERS))
                .bind(tenant.as_str())
                .fetch_all(hosting.server())
                .await?;
            hosting.server().in_one_transaction("postgres", statements).await?;
        }
        altered => altered?,
    }
    Ok(true)
}
