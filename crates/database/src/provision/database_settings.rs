//! Applies the registry's settings to a tenant's database, and enables large objects if the tenant's channel allows
//! them.
//!
//! The comment on the tenant's `_ddl` role lists the applied settings, one per line. A tenant cannot change that
//! comment. The isolation check accepts exactly the listed settings, and restores them when it repairs the database.

use reeve_domain::TenantId;
use reeve_domain::tenant::database_settings::DatabaseSettings;

use crate::error::Error;
use crate::identifiers::{Ident, RoleSuffix, literal, quoted};
use crate::server::capabilities::Capability;
use crate::server::{Server, Statement};
use crate::tenant::TenantSpec;

/// The setting that turns off privilege checks on large objects.
///
/// A large object belongs to the login that created it. A tenant has two logins, and its application switches between
/// them at each password rotation. With this setting, both logins and the dump role can use every large object.
const SHARED_LARGE_OBJECTS: &str = "lo_compat_privileges";
/// The functions that create a large object.
pub const CREATE_LARGE_OBJECTS: &str = "lo_create(oid), lo_creat(integer), lo_from_bytea(oid, bytea)";
const INVALID_VALUE: &str = "22023";

/// Applies the settings to the tenant's own database, or to a side database (see `backup::side`). Open sessions keep
/// their earlier settings.
pub async fn apply(server: &Server, tenant: &TenantSpec, database: &str) -> Result<(), Error> {
    let mut settings = tenant.database_settings.clone();
    if tenant.large_objects {
        require_large_objects(server)?;
        settings.insert(SHARED_LARGE_OBJECTS.to_owned(), "on".to_owned());
    }
    if settings.is_empty() {
        return Ok(());
    }
    let applied =
        server.execute_ending_blockers("postgres", &statements(&tenant.id, database, &settings)).await;
    applied.map_err(|error| match error.code() {
        INVALID_VALUE => {
            let names: Vec<&str> = tenant.database_settings.keys().map(String::as_str).collect();
            let why = format!(
                "PostgreSQL rejected the value of one of these database settings: {}",
                names.join(", ")
            );
            Error::permanent("DATABASE_SETTING", why)
        }
        super::NOT_PERMITTED => {
            let names: Vec<&str> = tenant.database_settings.keys().map(String::as_str).collect();
            let why = format!(
                "the account may not set one of these database settings: {}; it needs GRANT SET ON PARAMETER for \
                 custom settings, and for settings that only a superuser can set",
                names.join(", ")
            );
            Error::permanent("DATABASE_SETTING", why)
        }
        _ => error,
    })?;
    if tenant.large_objects {
        let group = Ident::of(&tenant.id).quoted();
        let grant = format!("GRANT EXECUTE ON FUNCTION {CREATE_LARGE_OBJECTS} TO {group}");
        server.execute_ending_blockers(database, &[grant]).await?;
    }
    Ok(())
}

/// Updates the database if the tenant's channel has added settings or allowed large objects since the database was
/// created.
pub async fn catch_up(server: &Server, tenant: &TenantSpec) -> Result<(), Error> {
    let query = "SELECT lower(split_part(one, '=', 1)), substr(one, strpos(one, '=') + 1) \
        FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase, unnest(s.setconfig) AS one \
        WHERE d.datname = $1 AND s.setrole = 0";
    if !tenant.database_settings.is_empty() {
        let found: Vec<(String, String)> =
            sqlx::query_as(query).bind(tenant.id.as_str()).fetch_all(server).await?;
        if !tenant.database_settings.clone().into_iter().all(|wanted| found.contains(&wanted)) {
            return apply(server, tenant, tenant.id.as_str()).await;
        }
    }
    if !tenant.large_objects {
        return Ok(());
    }
    require_large_objects(server)?;
    let query = "SELECT has_function_privilege($1::name, 'lo_creat(integer)', 'EXECUTE')";
    let mut session = server.control(tenant.id.as_str()).await?;
    let is_granted = sqlx::query_scalar(query).bind(tenant.id.as_str());
    match is_granted.fetch_one(&mut session).await? {
        true => Ok(()),
        false => apply(server, tenant, tenant.id.as_str()).await,
    }
}

/// Whether the tenant's database has been set up for large objects.
pub async fn allows_large_objects(server: &Server, tenant: &TenantId) -> Result<bool, Error> {
    let query = "SELECT EXISTS (SELECT FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase \
        WHERE d.datname = $1 AND s.setrole = 0 AND $2 || '=on' = ANY (s.setconfig))";
    let query = sqlx::query_scalar(query).bind(tenant.as_str());
    Ok(query.bind(SHARED_LARGE_OBJECTS).fetch_one(server).await?)
}

pub(super) fn require_large_objects(server: &Server) -> Result<(), Error> {
    let what = "a channel that allows large objects";
    server.capabilities().require(Capability::BuiltInPrivileges, what)
}

/// The statements that give the tenant's database the settings that were last applied.
pub async fn reapply(server: &Server, tenant: &TenantId) -> Result<Vec<Statement>, Error> {
    let query = "SELECT split_part(line, '=', 1), substr(line, strpos(line, '=') + 1) \
        FROM pg_roles r, string_to_table(shobj_description(r.oid, 'pg_authid'), chr(10)) AS line \
        WHERE r.rolname = $1 || '_ddl' AND strpos(line, '=') > 0 AND EXISTS (SELECT FROM pg_database WHERE datname = $1)";
    let rows: Vec<(String, String)> = sqlx::query_as(query).bind(tenant.as_str()).fetch_all(server).await?;
    Ok(match rows.is_empty() {
        true => Vec::new(),
        false => statements(tenant, tenant.as_str(), &rows.into_iter().collect()),
    })
}

fn statements(tenant: &TenantId, database: &str, settings: &DatabaseSettings) -> Vec<Statement> {
    let alter = format!("ALTER DATABASE {}", quoted(database));
    let mut statements = vec![format!("{alter} RESET ALL")];
    for (name, value) in settings {
        let (is_list, name, value) = (name == "search_path", quoted(name), literal(value));
        statements.push(match is_list {
            // `SET` would read the entire list as the name of one schema.
            true => format!(
                "SELECT set_config('search_path', {value}, true); {alter} SET {name} FROM CURRENT; \
                 SET LOCAL search_path TO DEFAULT"
            ),
            false => format!("{alter} SET {name} = {value}"),
        });
    }
    statements.push(format!(
        "DO $reeve$ BEGIN EXECUTE format('COMMENT ON ROLE %I IS %L', {owner}, ( \
            SELECT array_to_string(setconfig, chr(10)) FROM pg_db_role_setting s JOIN pg_database d ON d.oid = s.setdatabase \
            WHERE d.datname = {database} AND s.setrole = 0)); END $reeve$",
        owner = literal(Ident::role(tenant, RoleSuffix::Ddl).as_str()),
        database = literal(database),
    ));
    statements
}
