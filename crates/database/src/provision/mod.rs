//! Creates and drops a tenant's database with its privileges, and creates the objects that all tenants share.

pub mod database_settings;
pub mod grants;
pub mod large_objects;
pub(crate) mod locale;
pub mod slugs;
pub mod tenant_roles;

use reeve_domain::TenantId;

use crate::error::Error;
use crate::identifiers::{Ident, RoleSuffix, literal, quoted};
use crate::roles;
use crate::server::adopted;
use crate::server::capabilities::Capability;
pub use crate::server::sharing::CANARY;
use crate::server::{Server, Statement};
use crate::tenant::TenantSpec;

/// The comment that marks a database as completely set up.
pub const READY: &str = "reeve database, closed to all but its tenant";
/// The error code for a change that is refused because the tenant's database was adopted.
pub const ADOPTED: &str = "ADOPTED_DATABASE";

const COUNT: &str = "SELECT count(*) FROM pg_database WHERE datname = $1 AND oid IN {our_databases}";
const NOT_PERMITTED: &str = "42501";

/// Lists the built-in features that `PUBLIC` can still use. A feature is listed if its `REVOKE` in [`schema_grants`]
/// had no effect.
const KEPT_BY_PUBLIC: &str = "SELECT 'the language plpgsql' WHERE has_language_privilege('public', 'plpgsql', 'USAGE') \
    UNION ALL SELECT 'large objects' WHERE has_function_privilege('public', 'lo_create(oid)', 'EXECUTE')";

/// Creates the tenant's database, or finishes setting it up. Public access is revoked before the database contains any
/// tenant code. On a shared server, the tenant cannot connect yet; see the module `admission`.
///
/// The tenant's roles must exist. Returns a warning for each privilege that the admin account could not revoke.
pub async fn create_database(
    server: &Server,
    tenant: &TenantSpec,
    admits_dump: bool,
) -> Result<Vec<String>, Error> {
    if server.is_adopted(&tenant.id) {
        let why = format!(
            "this server still records the tenant's adoption of database {}; drop the role {} there",
            server.database(&tenant.id),
            Ident::former(&tenant.id).as_str()
        );
        return Err(Error::permanent(ADOPTED, why));
    }
    let database = tenant.id.as_str();
    if !exists(server, &tenant.id).await? {
        let create = create_statement(server, tenant, database).await? + closed_at_first(server);
        let created = server.execute_outside_transaction(create).await;
        created.map_err(|error| match error.code() {
            // An abandoned attempt may still be creating the database. The next attempt will find that it exists.
            "23505" => Error::retry("23505", "another session is creating the database"),
            _ => error,
        })?;
    }
    let mut grants = grants_on(server, database, &tenant.id);
    grants.extend(allow_connections(server, database));
    server.in_one_transaction("postgres", &grants).await?;
    grant_schemas(server, database, &tenant.id).await?;
    let warnings = check_revoked(server, database).await?;
    database_settings::apply(server, tenant, database).await?;
    if admits_dump {
        roles::admit_dump(server, database).await?;
    }
    let comment = format!("COMMENT ON DATABASE {} IS {}", quoted(database), literal(READY));
    server.execute_outside_transaction(comment).await?;
    Ok(warnings)
}

/// The `CREATE DATABASE` option that makes a new database refuse connections on a shared server. Reeve's HBA rules
/// are not the only ones there, so any login could otherwise connect before `PUBLIC` loses its privileges.
fn closed_at_first(server: &Server) -> &'static str {
    match server.is_shared() {
        true => " ALLOW_CONNECTIONS false",
        false => "",
    }
}

/// Undoes [`closed_at_first`].
fn allow_connections(server: &Server, database: &str) -> Option<Statement> {
    let allow = format!("ALTER DATABASE {} ALLOW_CONNECTIONS true", quoted(database));
    server.is_shared().then_some(allow)
}

/// Runs [`schema_grants`]. That can fail on hosted servers, where the provider's administrator role owns the schema
/// `public`.
pub(crate) async fn grant_schemas(server: &Server, database: &str, tenant: &TenantId) -> Result<(), Error> {
    let granted = server.in_one_transaction(database, &schema_grants(tenant)).await;
    granted.map_err(|error| match error.code() {
        NOT_PERMITTED => error.of(
            "the account must be a member of the role that owns the schema public in template0, such as \
             azure_pg_admin or cloudsqlsuperuser",
        ),
        _ => error,
    })
}

/// Verifies that the revocations took effect. A `REVOKE` on another role's object only gives a warning, not an error.
async fn check_revoked(server: &Server, database: &str) -> Result<Vec<String>, Error> {
    if server.capabilities().has(Capability::BuiltInPrivileges) {
        return Ok(Vec::new());
    }
    let mut session = server.control(database).await?;
    let is_open =
        sqlx::query_scalar("SELECT has_database_privilege('public', current_database(), 'CONNECT')");
    if is_open.fetch_one(&mut session).await? {
        let what = format!("closing database {database}, which another role owns,");
        return Err(Capability::ActAsAnyRole.missing(what));
    }
    let kept: Vec<String> = sqlx::query_scalar(KEPT_BY_PUBLIC).fetch_all(&mut session).await?;
    let warning =
        |what| Capability::BuiltInPrivileges.needed_for(format!("every login can use {what}: revoking that"));
    Ok(kept.iter().map(warning).collect())
}

/// Drops the tenant's database, and ends its sessions. The database must have no replication slot in use. Refuses an
/// adopted database.
pub async fn drop_database(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    refuse_adopted(server, tenant).await?;
    drop_and_verify(server, tenant, tenant.as_str()).await
}

/// Like [`drop_database`], but also drops an adopted database. Only a tenant's deletion may call this.
pub async fn drop_even_if_adopted(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    adopted::refuse_foreign_database(server, tenant).await?;
    drop_and_verify(server, tenant, &server.database(tenant)).await
}

/// Fails if the tenant has an adopted database on this server.
pub async fn refuse_adopted(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    if server.is_adopted(tenant) && exists(server, tenant).await? {
        let why = format!(
            "database {} was adopted, so only `reeve tenant delete` drops it; if the tenant is gone from the \
             registry, save the rows and drop the database yourself",
            server.database(tenant)
        );
        return Err(Error::permanent(ADOPTED, why));
    }
    Ok(())
}

async fn drop_and_verify(server: &Server, tenant: &TenantId, database: &str) -> Result<(), Error> {
    drop_by_name(server, database).await?;
    match exists(server, tenant).await? {
        false => Ok(()),
        true => Err(Error::retry("DATABASE", "the database still exists")),
    }
}

pub(crate) async fn drop_by_name(server: &Server, database: &str) -> Result<(), Error> {
    // FORCE ends the database's sessions, but first waits for any session that has locked the database.
    let drop = format!("DROP DATABASE IF EXISTS {} WITH (FORCE)", quoted(database));
    let dropped = server.execute_outside_transaction_ending_blockers(drop).await;
    dropped.map_err(|error| match error.code() {
        // A hosting provider's monitoring connects to every database as a superuser. Such a session is brief, so retry.
        NOT_PERMITTED => Error::retry(
            "SESSIONS",
            format!(
                "a superuser is connected to database {database}, and the account cannot end that session"
            ),
        ),
        "55006" => Error::retry(
            "55006",
            format!(
                "database {database} is still in use; look for it in pg_prepared_xacts, pg_replication_slots, \
                 pg_subscription and pg_stat_activity"
            ),
        ),
        _ => error,
    })
}

/// `CREATE DATABASE` with the tenant's locale and connection limit.
pub async fn create_statement(server: &Server, tenant: &TenantSpec, name: &str) -> Result<Statement, Error> {
    if tenant.large_objects {
        database_settings::require_large_objects(server)?;
    }
    let (locale, limit) = (locale::options(server, &tenant.locale).await?, connection_limit(tenant));
    Ok(create_with(server, name, &format!(" ENCODING 'UTF8'{locale} CONNECTION LIMIT {limit}")))
}

/// The sum of both logins' limits, plus a few connections for migrations and maintenance.
pub(crate) fn connection_limit(tenant: &TenantSpec) -> u32 {
    tenant.connection_limit * 2 + 5
}

/// `CREATE DATABASE` for a database of this cluster. `options` begins with a space.
pub(crate) fn create_with(server: &Server, name: &str, options: &str) -> Statement {
    format!("CREATE DATABASE {} OWNER {} TEMPLATE template0{options}", quoted(name), server.owner_role())
}

/// The privileges on the tenant's database itself, on a server that is not shared.
pub fn database_grants(tenant: &TenantId) -> Vec<Statement> {
    grants_with_connect(tenant.as_str(), tenant, &Ident::of(tenant))
}

/// Like [`database_grants`], for any server and any database name. On a shared server, these grants let the migration
/// role connect, but not the tenant's logins.
pub fn grants_on(server: &Server, database: &str, tenant: &TenantId) -> Vec<Statement> {
    let connects = match server.is_shared() {
        true => Ident::role(tenant, RoleSuffix::Mig),
        false => Ident::of(tenant),
    };
    let mut grants = grants_with_connect(database, tenant, &connects);
    // Grant `CONNECT` directly to the admin account, so that its logins are fast. Otherwise the account would only
    // inherit the privilege from the owner role, and PostgreSQL would search thousands of role memberships at each
    // login.
    let direct = format!("GRANT CONNECT ON DATABASE {} TO CURRENT_USER", quoted(database));
    grants.extend((!server.capabilities().has(Capability::ActAsAnyRole)).then_some(direct));
    grants
}

fn grants_with_connect(database: &str, tenant: &TenantId, connects: &Ident) -> Vec<Statement> {
    let (database, ddl) = (quoted(database), Ident::role(tenant, RoleSuffix::Ddl).quoted());
    vec![
        format!("REVOKE ALL ON DATABASE {database} FROM PUBLIC"),
        format!("GRANT CONNECT ON DATABASE {database} TO {}", connects.quoted()),
        format!("GRANT CREATE, TEMPORARY ON DATABASE {database} TO {ddl}"),
    ]
}

/// Statements that set the privileges inside the database, including those on objects that are created later.
pub fn schema_grants(tenant: &TenantId) -> Vec<Statement> {
    let group = Ident::of(tenant).quoted();
    let ddl = Ident::role(tenant, RoleSuffix::Ddl).quoted();
    let default = format!("ALTER DEFAULT PRIVILEGES FOR ROLE {ddl}");
    vec![
        format!("ALTER SCHEMA public OWNER TO {ddl}"),
        "REVOKE ALL ON SCHEMA public FROM PUBLIC".to_owned(),
        format!("GRANT USAGE ON SCHEMA public TO {group}"),
        format!("{default} IN SCHEMA public GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO {group}"),
        format!("{default} IN SCHEMA public GRANT USAGE, SELECT ON SEQUENCES TO {group}"),
        // This statement has no `IN SCHEMA`, because revoking this default privilege per schema has no effect.
        format!("{default} REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC"),
        format!("{default} IN SCHEMA public GRANT EXECUTE ON FUNCTIONS TO {group}"),
        "REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC".to_owned(),
        format!("GRANT USAGE ON LANGUAGE plpgsql TO {ddl}"),
        format!("REVOKE EXECUTE ON FUNCTION {} FROM PUBLIC", database_settings::CREATE_LARGE_OBJECTS),
        format!("CREATE SCHEMA IF NOT EXISTS _reeve AUTHORIZATION {ddl}"),
        // These two grants let a service read the schema version.
        format!("GRANT USAGE ON SCHEMA _reeve TO {group}"),
        format!("{default} IN SCHEMA _reeve GRANT SELECT ON TABLES TO {group}"),
    ]
}

/// Whether the tenant's database exists and belongs to this cluster.
pub async fn exists(server: &Server, tenant: &TenantId) -> Result<bool, Error> {
    has_database(server, &server.database(tenant)).await
}

pub(crate) async fn has_database(server: &Server, database: &str) -> Result<bool, Error> {
    let found: i64 = sqlx::query_scalar(server.fill(COUNT)).bind(database).fetch_one(server).await?;
    Ok(found == 1)
}

/// The comment on a database. `None` if there is no comment, or if this cluster has no such database.
pub async fn comment(server: &Server, database: &str) -> Result<Option<String>, Error> {
    let found: Option<Option<String>> = sqlx::query_scalar(server.fill(
        "SELECT shobj_description(oid, 'pg_database') FROM pg_database WHERE datname = $1 AND oid IN {our_databases}",
    ))
    .bind(database)
    .fetch_optional(server)
    .await?;
    Ok(found.flatten())
}

/// Creates the role that owns the tenants' databases, and revokes public access to `postgres` and `template1`. Each
/// instance needs this once, and repeating it is safe. For a shared server, call `shared::claim` instead.
pub async fn create_owner(server: &Server) -> Result<(), Error> {
    if server.is_shared() {
        return Err(Error::permanent("SHARED", "a shared server may have databases that are not Reeve's"));
    }
    let known: i64 = sqlx::query_scalar("SELECT count(*) FROM pg_roles WHERE rolname = 'ctl_owner'")
        .fetch_one(server)
        .await?;
    if known == 0 {
        let create =
            "CREATE ROLE ctl_owner NOLOGIN NOSUPERUSER NOCREATEDB NOCREATEROLE NOREPLICATION NOBYPASSRLS";
        sqlx::raw_sql(create).execute(server).await?;
    }
    sqlx::raw_sql("REVOKE ALL ON DATABASE postgres, template1 FROM PUBLIC").execute(server).await?;
    Ok(())
}

/// Creates the canary database. This database has no legitimate use, so any session in it is reported as a finding.
/// Every probe step verifies that a tenant's login cannot connect to it.
pub async fn create_canary(server: &Server) -> Result<(), Error> {
    let (canary, owner) = (server.canary(), server.owner_role());
    let known: i64 = sqlx::query_scalar(server.fill(COUNT)).bind(canary).fetch_one(server).await?;
    if known == 0 {
        let closed = closed_at_first(server);
        server
            .execute_outside_transaction(format!(
                "CREATE DATABASE {canary} OWNER {owner} TEMPLATE template0 CONNECTION LIMIT 2{closed}"
            ))
            .await?;
    }
    let mut statements = vec![format!("REVOKE ALL ON DATABASE {canary} FROM PUBLIC")];
    if let Some(allow) = allow_connections(server, canary) {
        // Take a lock, because a standby agent may run the same statements at this moment.
        statements.insert(0, format!("SELECT pg_advisory_xact_lock(hashtextextended('{canary}', 0))"));
        statements.push(allow);
    }
    server.in_one_transaction("postgres", &statements).await
}
