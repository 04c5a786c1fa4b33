//! Repairs isolation findings for the rules that the configuration lists, after rechecking the catalogs.
//!
//! A tenant is mended in its turn, like a step: nothing is at work on it meanwhile. Each says whether it changed anything.

pub(crate) mod failed;
mod logins;
pub mod orphans;
mod privileges;

use std::collections::BTreeSet;

use reeve_database::identifiers::{Ident, RoleSuffix, quoted};
use reeve_database::isolation::AllowedObjects;
use reeve_database::provision::tenant_roles::acts_as_owner;
use reeve_database::provision::{CANARY, database_settings};
use reeve_database::roles::log_every_statement;
use reeve_database::{Error, Statement, marks};
use reeve_domain::TenantId;
use reeve_domain::isolation::Rule;
use reeve_host::Host;

use crate::credentials::Login;

/// Rules that can be mended without asking anybody.
pub const MENDABLE: [Rule; 7] = [
    Rule::Grant,
    Rule::Session,
    Rule::Clear,
    Rule::Hba,
    Rule::RoleSetting,
    Rule::Login,
    Rule::Password,
];

/// What is no tenant's and has no settings of its own: databases, and the role that looks at all of them.
const COMMON: [&str; 5] = ["postgres", "template0", "template1", CANARY, "ctl_agent"];

/// Settings that stick to any of the roles and databases `$1`, and with `$2` to every role; but for those of roles that
/// may be there, `$3`.
const STICKING: &str = "SELECT r.rolname::text, d.datname::text FROM pg_db_role_setting s \
    LEFT JOIN pg_database d ON d.oid = s.setdatabase LEFT JOIN pg_roles r ON r.oid = s.setrole \
    WHERE (r.rolname = ANY ($1) OR d.datname = ANY ($1) OR $2 AND s.setrole = 0 AND s.setdatabase = 0) \
    AND (r.rolname IS NULL OR r.rolname <> ALL ($3) OR r.rolname = 'ctl_agent') \
    AND NOT (s.setdatabase = 0 AND coalesce(r.rolsuper, false) AND s.setconfig = '{log_statement=all}')";
/// Sessions of the tenant's roles where they are not at home, of others in its database, without TLS, and from where nobody
/// may come. `$1`: the tenant, `$2`: roles that may be anywhere, `$3`: from where its services may come.
const END: &str = "SELECT pg_terminate_backend(a.pid) FROM pg_stat_activity a LEFT JOIN pg_stat_ssl s ON s.pid = a.pid \
    WHERE a.backend_type IN ('client backend', 'walsender') AND coalesce(a.usename::text, '') <> ALL ($2) \
    AND (left(a.usename, 14) = $1 OR a.datname = $1) AND (a.datname IS DISTINCT FROM $1 \
        OR coalesce(substring(a.usename::text from '^(t_[0-9a-f]{12})(?:_(?:a|b|ddl|mig|r[ow][0-9a-f]{12}))?$'), '') <> $1 \
        OR (a.client_addr IS NOT NULL AND (NOT s.ssl OR NOT a.client_addr <<= ANY ($3::text[]::inet[]))))";
/// Sessions of no tenant's roles that are found whatever database they are in, in the canary's, without TLS, or streaming.
/// `$1`: roles that may be anywhere.
const END_STRANGERS: &str = "SELECT pg_terminate_backend(a.pid) FROM pg_stat_activity a \
    LEFT JOIN pg_stat_ssl s ON s.pid = a.pid \
    WHERE a.backend_type IN ('client backend', 'walsender') AND a.state IS DISTINCT FROM 'starting' \
    AND coalesce(a.usename::text, '') <> ALL ($1) \
    AND coalesce(a.usename::text, '') !~ '^t_[0-9a-f]{12}(_(a|b|ddl|mig|r[ow][0-9a-f]{12}))?$' \
    AND (a.usename IS NULL OR a.datname = 'ctl_canary' OR a.backend_type = 'walsender' \
        OR a.client_addr IS NOT NULL AND NOT s.ssl)";
/// Sessions of the tenant's that have changed something and not said so yet: they may hold its own roles' rows.
const HOLDING: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
    WHERE left(usename, 14) = $1 AND backend_xid IS NOT NULL";
const LOCK_NOT_AVAILABLE: &str = "55P03";

/// Puts right what is the instance's own, and what is of no tenant.
pub async fn instance(host: &Host, allowed: &AllowedObjects, rules: &BTreeSet<Rule>) -> Result<bool, Error> {
    let mut changed = false;
    if rules.contains(&Rule::Hba) && !host.config_files().foreign_files().await.is_empty() {
        host.config_files().rewrite().await?;
        changed = true;
    }
    if rules.contains(&Rule::Grant) {
        changed |= privileges::of_instance(host, allowed).await?;
    }
    if rules.contains(&Rule::RoleSetting) {
        let names = COMMON.map(str::to_owned);
        let statements = resets(host, allowed, &names, true).await?;
        if !statements.is_empty() {
            host.server().in_one_transaction("postgres", &statements).await?;
            changed = true;
        }
    }
    // Last: what was open until now let somebody in, perhaps.
    if rules.contains(&Rule::Session) || rules.contains(&Rule::Clear) {
        let ended = sqlx::query(END_STRANGERS)
            .bind(allowed.all_roles(host.server()))
            .fetch_all(host.server())
            .await?;
        changed |= !ended.is_empty();
    }
    Ok(changed)
}

/// Mends one tenant by the rules that were broken.
pub async fn tenant(
    host: &Host,
    allowed: &AllowedObjects,
    tenant: &TenantId,
    rules: &BTreeSet<Rule>,
    login: Option<&Login>,
) -> Result<bool, Error> {
    let mut changed = false;
    if rules.contains(&Rule::Grant) {
        changed |= privileges::of_tenant(host, allowed, tenant).await?;
    }
    if rules.contains(&Rule::RoleSetting) {
        changed |= forget_settings(host, allowed, tenant).await?;
    }
    if rules.contains(&Rule::Login) {
        changed |= logins::close(host, tenant).await?;
    }
    if let Some(login) = login.filter(|_| rules.contains(&Rule::Password)) {
        changed |= logins::set_password(host, tenant, login).await?;
    }
    // Last: what was open until now let somebody in, perhaps.
    if rules.contains(&Rule::Session) || rules.contains(&Rule::Clear) {
        let from = host
            .hba()
            .allowlist_of(tenant)
            .map(|listed| host.hba().allowed_ranges(&listed));
        let from: Vec<String> = from.iter().flatten().map(ToString::to_string).collect();
        let ended = sqlx::query(END)
            .bind(tenant.as_str())
            .bind(allowed.all_roles(host.server()))
            .bind(&from)
            .fetch_all(host.server())
            .await?;
        changed |= !ended.is_empty();
    }
    Ok(changed)
}

async fn forget_settings(host: &Host, allowed: &AllowedObjects, tenant: &TenantId) -> Result<bool, Error> {
    let roles = RoleSuffix::ALL.map(|ending| Ident::role(tenant, ending));
    let names = roles.into_iter().chain([Ident::of(tenant)]);
    let names: Vec<String> = names.map(|name| name.as_str().to_owned()).collect();
    let mut statements = resets(host, allowed, &names, false).await?;
    statements.push(acts_as_owner(tenant));
    statements.extend(database_settings::reapply(host.server(), tenant).await?);
    alter(host, tenant, &statements).await
}

/// What takes back the settings that stick to these roles and databases, and to every role.
async fn resets(
    host: &Host,
    allowed: &AllowedObjects,
    names: &[String],
    of_every_role: bool,
) -> Result<Vec<Statement>, Error> {
    let sticking: Vec<(Option<String>, Option<String>)> = sqlx::query_as(STICKING)
        .bind(names)
        .bind(of_every_role)
        .bind(allowed.all_roles(host.server()))
        .fetch_all(host.server())
        .await?;
    let reset = |(role, database): (Option<String>, Option<String>)| {
        let kept = role
            .as_deref()
            .filter(|role| *role == marks::SUPERUSER && database.is_none());
        let kept = kept.map(log_every_statement).unwrap_or_default();
        let role = role.map_or_else(|| "ALL".to_owned(), |role| quoted(&role));
        let within = database.map(|database| format!(" IN DATABASE {}", quoted(&database)));
        std::iter::once(format!(
            "ALTER ROLE {role}{} RESET ALL",
            within.unwrap_or_default()
        ))
        .chain(kept)
    };
    Ok(sticking.into_iter().flat_map(reset).collect())
}

/// Alters roles of a tenant's, whoever of them holds their own rows.
async fn alter(host: &Host, tenant: &TenantId, statements: &[Statement]) -> Result<bool, Error> {
    if statements.is_empty() {
        return Ok(false);
    }
    match host.server().in_one_transaction("postgres", statements).await {
        Err(error) if error.code() == LOCK_NOT_AVAILABLE => {
            sqlx::query(HOLDING)
                .bind(tenant.as_str())
                .fetch_all(host.server())
                .await?;
            host.server().in_one_transaction("postgres", statements).await?;
        }
        altered => altered?,
    }
    Ok(true)
}
