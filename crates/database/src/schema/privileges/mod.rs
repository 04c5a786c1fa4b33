//! Grants the tenant's logins their privileges on the objects that migrations create.
//!
//! The logins get their privileges through `ALTER DEFAULT PRIVILEGES`, which takes effect only when an object is
//! created. So if a migration file revokes a privilege afterwards, the privilege stays revoked.
//!
//! The comment on the schema `_reeve` holds the channel's current privilege options as JSON, and is included in every
//! backup.

pub mod partitions;
pub(crate) mod reader;
pub mod review;

use reeve_domain::TenantId;
use reeve_schema::roles::{Role, TENANT};
use reeve_schema::{Grants, Setup, WithoutPolicies};
use sqlx::{PgConnection, Row};

use super::audited_tables;
use crate::admission;
use crate::error::Error;
use crate::identifiers::{Ident, RoleSuffix, literal, tenants_own};
use crate::roles::{create_if_missing, joined};
use crate::server::Server;
use crate::server::adopted::with_this_tenant;

/// Selects `(target, privilege, owner)` for each privilege on the tenant's objects that `$role` lacks.
/// `$history` lists the migration tool's history tables, on which the role needs only read access.
const MISSING: &str = include_str!("missing.sql");
const MATERIALIZED_VIEWS: &str = include_str!("materialized_views.sql");
const BEFORE: &str = include_str!("before.sql");
const AFTER: &str = include_str!("after.sql");
const ALL_ROWS: &str = include_str!("all_rows.sql");
const SHARED_ROLES: &str = include_str!("shared_roles.sql");
const OWNER_LACKS: &str = include_str!("owner_lacks.sql");
const DEFAULTS: &str = include_str!("defaults.sql");
const CURRENT: &str = include_str!("current.sql");
/// An SQL expression for the privilege options that are in force in the database. Null if no options are stored yet.
pub(crate) const STATE: &str =
    "substring(obj_description(to_regnamespace('_reeve'), 'pg_namespace') FROM '^[{].*')::jsonb";
/// The settings for Reeve's own SQL in a session that may have the tenant's. Catalog queries finish faster than the JIT
/// compiler loads.
const OWN_PATH: &str = "SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL jit = off";

/// Selects the tables on which row-level security hides every row from the role `$1`, because no policy applies to
/// that role. If `$2` is true, it selects only tables that have no policy at all.
const WITHOUT_POLICY: &str = "
    SELECT c.oid::regclass::text FROM pg_class c WHERE c.relrowsecurity AND NOT c.relispartition
        AND (c.relforcerowsecurity OR NOT pg_has_role($1, c.relowner, 'USAGE'))
        AND (has_any_column_privilege($1, c.oid, 'SELECT, INSERT, UPDATE') OR has_table_privilege($1, c.oid, 'DELETE'))
        AND NOT EXISTS (
        SELECT FROM pg_policy p, unnest(p.polroles) AS r (role) WHERE p.polrelid = c.oid AND ($2 OR p.polpermissive
            AND CASE r.role WHEN 0 THEN true ELSE pg_has_role($1, r.role, 'USAGE') END))
    ORDER BY 1";

/// Applies the channel's privilege options. Call it before any file runs, in a session that acts as the owner role.
pub async fn prepare(
    server: &Server,
    session: &mut PgConnection,
    tenant: &TenantId,
    setup: &Setup,
) -> Result<(), Error> {
    audited_tables::prepare(server, setup).await?;
    let names_reader = !setup.roles.names_of(Role::Reader).is_empty();
    let all_rows = setup.without_policies == Some(WithoutPolicies::Allow);
    let mut wanted = serde_json::json!({
        "version": 1,
        "grants": grants_name(setup.grants),
        "roles": !setup.roles.is_empty(),
        "reader": names_reader,
        "all_rows": all_rows,
    });
    if all_rows {
        // `after.sql` fills this list. A database that lacks it must get it before a file can drop a policy.
        wanted["had_policies"] = serde_json::json!([]);
    }
    let wanted = literal(&wanted.to_string());
    let is_in_force = sqlx::raw_sql(tenants_own(format!("SELECT coalesce({STATE} @> {wanted}, false)")));
    if is_in_force.fetch_one(&mut *session).await?.try_get(0)? {
        return Ok(());
    }
    if names_reader {
        create_reader(server, tenant).await?;
    }
    let before = filled(BEFORE, setup)
        .replace("$wanted", &wanted)
        .replace("$missing", &missing(&Ident::of(tenant), setup));
    // Use a short lock timeout. Creating a policy needs a lock on the table, and the tenant's queries are blocked
    // while this session waits for that lock.
    run(session, format!("SET LOCAL lock_timeout = '1s'; {OWN_PATH}; {before}; {}", grant_statements(setup)))
        .await
}

/// How the options in the database name the channel's choice of grants.
pub(crate) fn grants_name(grants: Option<Grants>) -> &'static str {
    match grants {
        None => "default",
        Some(Grants::Automatic) => "automatic",
        Some(Grants::Stated) => "stated",
    }
}

/// Creates the tenant's reader role, so that grants and policies can name it. Read-only logins use this role.
pub(crate) async fn create_reader(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let create = create_if_missing(Ident::reader(tenant).as_str(), &joined(server, "NOLOGIN"));
    if !server.is_shared() {
        return server.in_one_transaction("postgres", &[create]).await;
    }
    let statements = [admission::lock(tenant), create, admission::follow(server, tenant)];
    server.execute_ending_blockers("postgres", &statements).await
}

/// Creates the role that the tenant's personal logins join, so that a policy can name it.
pub(crate) async fn create_login_group(server: &Server, tenant: &TenantId) -> Result<(), Error> {
    let create = create_if_missing(Ident::admitted(tenant).as_str(), &joined(server, "NOLOGIN"));
    server.in_one_transaction("postgres", &[create]).await
}

/// The statements that drop or narrow the policy `reeve_all_rows` where it shows more than it should. There is one for
/// each table.
pub(crate) async fn close_all_rows(session: &mut PgConnection) -> Result<Vec<String>, Error> {
    let changes = with_this_tenant(ALL_ROWS).replace("$state", STATE);
    let query = format!("SELECT statement FROM ({changes}) AS changes WHERE NOT adds");
    Ok(sqlx::query_scalar(sqlx::AssertSqlSafe(query)).fetch_all(session).await?)
}

/// Makes the privilege changes that `ALTER DEFAULT PRIVILEGES` cannot express. Call it after migration files have run.
pub async fn grant(session: &mut PgConnection, setup: &Setup) -> Result<(), Error> {
    run(session, grant_statements(setup)).await
}

/// The SQL of [`grant`], to run in an open transaction.
pub fn grant_statements(setup: &Setup) -> String {
    let (after, views) = (filled(AFTER, setup), filled(MATERIALIZED_VIEWS, setup));
    let (partitions, reader) = (partitions::close_statement(), reader::grant_statement());
    let mut sql = format!("{OWN_PATH}; {after}; {partitions}; {views}; {reader}");
    sql.extend(audited_tables::mark_statement(setup).map(|mark| format!(";\n{mark}")));
    sql
}

/// Runs `sql` in one transaction: PostgreSQL treats several statements in one message as a single transaction.
async fn run(session: &mut PgConnection, sql: String) -> Result<(), Error> {
    let granted = sqlx::raw_sql(tenants_own(sql)).execute(session).await;
    granted.map(drop).map_err(|error| Error::from(error).of("granting privileges to the tenant's login"))
}

fn filled(sql: &str, setup: &Setup) -> String {
    with_this_tenant(&sql.replace("$all_rows", ALL_ROWS).replace("$shared_roles", SHARED_ROLES))
        .replace("$state", STATE)
        .replace("$owner_lacks", OWNER_LACKS)
        .replace("$history", &history_tables(setup))
}

/// SQL that gives the current role the owner's default privileges.
pub(crate) fn copy_defaults(owner: &Ident) -> String {
    execute_each(&format!("SELECT give FROM ({}) AS d", DEFAULTS.replace("$role", &literal(owner.as_str()))))
}

/// SQL that resets the current role's default privileges to PostgreSQL's built-in defaults.
pub(crate) fn clear_defaults() -> String {
    execute_each(&format!("SELECT take FROM ({}) AS d", DEFAULTS.replace("$role", "current_user")))
}

fn execute_each(query: &str) -> String {
    format!(
        "DO $reeve$ DECLARE change text; BEGIN FOR change IN {query} LOOP EXECUTE change; END LOOP; END $reeve$"
    )
}

/// SQL that copies the privileges in the tenant's database to one of the tenant's side databases. There is one string
/// for each object.
pub async fn current(server: &Server, tenant: &TenantId) -> Result<Vec<String>, Error> {
    let defaults = DEFAULTS.replace("$role", &literal(Ident::role(tenant, RoleSuffix::Ddl).as_str()));
    let current = current_of(tenant);
    let query =
        format!("SELECT statements FROM ({current}) AS c UNION ALL SELECT give FROM ({defaults}) AS d");
    let mut session = server.control(&server.database(tenant)).await?;
    let statements: Vec<String> =
        sqlx::query_scalar(sqlx::AssertSqlSafe(query)).fetch_all(&mut session).await?;
    Ok([clear_defaults()].into_iter().chain(statements).collect())
}

/// Finds the objects in this tenant's database on which the application lacks one of its usual privileges. Returns SQL
/// that reproduces those objects' privileges in any other tenant's database, in a session of that tenant's roles.
pub(crate) async fn revoked(server: &Server, tenant: &TenantId) -> Result<String, Error> {
    let missing = missing(&Ident::of(tenant), &reeve_schema::Layout::Numbered.into());
    let current = current_of(tenant);
    let query = format!(
        "SELECT statements FROM ({current}) AS c WHERE target IN (SELECT target FROM ({missing}) AS m) ORDER BY 1"
    );
    let mut session = server.control(&server.database(tenant)).await?;
    let statements: Vec<String> =
        sqlx::query_scalar(sqlx::AssertSqlSafe(query)).fetch_all(&mut session).await?;
    let block = |sql: &String| {
        let sql = literal(&sql.replace(tenant.as_str(), TENANT));
        format!(
            "DO {};\n",
            literal(&format!("BEGIN EXECUTE replace({sql}, '{TENANT}', left(session_user, 14)); END"))
        )
    };
    Ok(statements.iter().map(block).collect())
}

/// Checks in the catalogs that `login` has its privileges. A missing privilege is accepted only if a migration file
/// revoked it or did not grant it.
pub async fn verify(server: &Server, tenant: &TenantId, login: &Ident, setup: &Setup) -> Result<(), Error> {
    let mut session = server.control(&server.database(tenant)).await?;
    // Check only objects that Reeve's roles own. On a shared server, the provider's template0 may contain other
    // objects.
    let is_ours = server.fill("owner IN {our_roles}").0;
    let sql = format!(
        "SELECT privilege || ' on ' || target FROM ({}) AS m \
         WHERE pg_get_userbyid(owner) NOT IN ('{tenant}', '{tenant}_ddl') AND {is_ours} ORDER BY 1",
        missing(login, setup)
    );
    let lacking: Vec<String> = sqlx::query_scalar(sqlx::AssertSqlSafe(sql)).fetch_all(&mut session).await?;
    if let Some(first) = lacking.first() {
        return Err(unusable(format!(
            "the tenant's login lacks {first}{}; migrations must not change the owner of their objects",
            and_more(&lacking)
        )));
    }
    check_policies(&mut session, login.as_str(), setup).await
}

/// Fails if row-level security hides every row of some table from `role`.
pub async fn check_policies(session: &mut PgConnection, role: &str, setup: &Setup) -> Result<(), Error> {
    if setup.without_policies == Some(WithoutPolicies::Deny) {
        return Ok(());
    }
    let rows = sqlx::raw_sql(tenants_own(
        WITHOUT_POLICY
            .replace("$1", &literal(role))
            .replace("$2", &setup.without_policies.is_some().to_string()),
    ));
    let rows = rows.fetch_all(session).await?;
    let hidden = rows.iter().map(|row| row.try_get(0)).collect::<Result<Vec<String>, _>>()?;
    if let Some(first) = hidden.first() {
        let remedy = match setup.without_policies {
            Some(_) => {
                "--tables-without-policies allow does not open a table that has lost its last policy, or that forces \
                 row security. Add a policy, or disable row security"
            }
            None => {
                "Add a policy, or push with --tables-without-policies allow (all rows, unless row security is forced) \
                 or deny (none)"
            }
        };
        return Err(unusable(format!(
            "row-level security is enabled without a policy for the tenant's login on {first}{}; the login does not \
             own the table, so it would see no rows. {remedy}",
            and_more(&hidden)
        )));
    }
    Ok(())
}

fn current_of(tenant: &TenantId) -> String {
    CURRENT.replace("$tenant", &literal(tenant.as_str()))
}

fn missing(role: &Ident, setup: &Setup) -> String {
    MISSING.replace("$role", &literal(role.as_str())).replace("$history", &history_tables(setup))
}

/// An SQL array of the history tables' OIDs, with a null for a table that does not exist.
pub(crate) fn history_tables(setup: &Setup) -> String {
    let tables: Vec<String> =
        setup.history_tables().iter().map(|table| format!("to_regclass({})", literal(table))).collect();
    format!("ARRAY[{}]::oid[]", tables.join(", "))
}

fn and_more(all: &[String]) -> String {
    match all.len() {
        0 | 1 => String::new(),
        count => format!(" and {} more", count - 1),
    }
}

fn unusable(why: String) -> Error {
    Error::permanent("UNUSABLE", why)
}
