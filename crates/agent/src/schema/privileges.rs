//! Lets the tenant's logins use everything that the migrations made, and verifies that they can.

use reeve_domain::TenantId;
use reeve_schema::Setup;
use sqlx::{PgConnection, Row};

use crate::postgres::identifiers::{Ident, literal, tenants_own};
use crate::postgres::{Error, Instance};

/// Selects `(target, privilege, owner)` for each privilege on the tenant's objects that `$role` lacks.
/// `$history` is the migration tool's table, which is only read.
const MISSING: &str = include_str!("missing_privileges.sql");
const MATERIALIZED_VIEWS: &str = include_str!("materialized_views.sql");

/// Tables on which row-level security hides every row from the role `$1`, because no policy applies to it.
const WITHOUT_POLICY: &str = "
    SELECT c.oid::regclass::text FROM pg_class c WHERE c.relrowsecurity AND NOT c.relispartition AND NOT EXISTS (
        SELECT FROM pg_policy p, unnest(p.polroles) AS r (role) WHERE p.polrelid = c.oid AND p.polpermissive
            AND CASE r.role WHEN 0 THEN true ELSE pg_has_role($1, r.role, 'USAGE') END)
    ORDER BY 1";

/// Grants what the default privileges did not cover, in a session of the migration role.
pub(crate) async fn grant(session: &mut PgConnection, tenant: &TenantId, setup: &Setup) -> Result<(), Error> {
    let sql = format!("BEGIN; {}; COMMIT", grant_statements(tenant, setup));
    let granted = sqlx::raw_sql(tenants_own(sql)).execute(session).await;
    granted.map_err(|error| Error::from(error).of("granting privileges to the tenant's login"))?;
    Ok(())
}

/// The same as SQL, for a transaction that is open.
pub(crate) fn grant_statements(tenant: &TenantId, setup: &Setup) -> String {
    let group = Ident::of(tenant);
    format!(
        "SET LOCAL search_path = pg_catalog, pg_temp;
        DO $reeve$ DECLARE missing record; BEGIN
            IF {history} IS NOT NULL THEN
                EXECUTE format('REVOKE INSERT, UPDATE, DELETE ON %s FROM {group}', {history});
            END IF;
            FOR missing IN SELECT target, string_agg(privilege, ', ') AS privileges FROM ({missing}) AS m
                WHERE pg_has_role(owner, 'USAGE') GROUP BY target
            LOOP
                EXECUTE format('GRANT %s ON %s TO {group}', missing.privileges, missing.target);
            END LOOP;
        END $reeve$;
        {views};
        {reader}",
        views = MATERIALIZED_VIEWS.trim_end(),
        reader = crate::logins::grant_statement(),
        history = history_table(setup),
        missing = missing(&group, setup),
        group = group.quoted(),
    )
}

/// Checks in the catalogs that `login` can use every schema, table, sequence, function and type.
pub(crate) async fn verify(
    host: &Instance,
    tenant: &TenantId,
    login: &Ident,
    setup: &Setup,
) -> Result<(), Error> {
    let mut session = host.control(tenant.as_str()).await?;
    let sql = format!(
        "SELECT privilege || ' on ' || target FROM ({}) AS m ORDER BY 1",
        missing(login, setup)
    );
    let lacking: Vec<String> = sqlx::query_scalar(sqlx::AssertSqlSafe(sql))
        .fetch_all(&mut session)
        .await?;
    if let Some(first) = lacking.first() {
        return Err(unusable(format!(
            "the tenant's login lacks {first}{}; migrations must leave their objects to the role that runs them",
            and_more(&lacking)
        )));
    }
    check_policies(&mut session, login.as_str()).await
}

/// Refuses a table on which row-level security hides every row from `role`.
pub(crate) async fn check_policies(session: &mut PgConnection, role: &str) -> Result<(), Error> {
    let rows = sqlx::raw_sql(tenants_own(WITHOUT_POLICY.replace("$1", &literal(role))));
    let rows = rows.fetch_all(session).await?;
    let hidden = rows
        .iter()
        .map(|row| row.try_get(0))
        .collect::<Result<Vec<String>, _>>()?;
    if let Some(first) = hidden.first() {
        return Err(unusable(format!(
            "row-level security is enabled without a policy for the tenant's login on {first}{}; the login does not \
             own the table, so it would see no rows. Add a policy, USING (false) if that is intended",
            and_more(&hidden)
        )));
    }
    Ok(())
}

fn missing(role: &Ident, setup: &Setup) -> String {
    MISSING
        .replace("$role", &literal(role.as_str()))
        .replace("$history", &history_table(setup))
}

/// An expression of type regclass; null if there is no such table.
fn history_table(setup: &Setup) -> String {
    match setup.history_table() {
        Some(table) => format!("to_regclass({})", literal(&table)),
        None => "NULL::regclass".to_owned(),
    }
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
