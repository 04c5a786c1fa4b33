//! Creates and drops a tenant's database, revoking public access before any tenant code is in it.

use reeve_domain::TenantId;

use super::{Context, Outcome, Proof, StepResult, database_settings, locale};
use crate::backup;
use crate::postgres::identifiers::{Ident, RoleSuffix, literal, quoted};
use crate::postgres::{Error, Instance, Statement};

/// The comment on a database that is complete.
pub(crate) const READY: &str = "reeve database, closed to all but its tenant";

/// Makes the database, takes everything from PUBLIC, and grants the tenant what it needs.
pub(crate) async fn create(context: &Context<'_>) -> StepResult {
    let (host, tenant) = (context.host, context.tenant);
    if comment(host, tenant.id.as_str()).await?.as_deref() == Some(READY) {
        return Ok(Outcome::AlreadyTrue(Proof::of(
            "database: exists, closed to PUBLIC",
        )));
    }
    let database = Ident::of(&tenant.id);
    let name = database.quoted();
    if !exists(host, &tenant.id).await? {
        host.execute_outside_transaction(create_statement(context, database.as_str()).await?)
            .await
            .map_err(|error| match error.code() {
                // An abandoned try may still be making it: the next one finds it there.
                "23505" => Error::retry("23505", "another session is creating the database"),
                _ => error,
            })?;
    }
    host.in_one_transaction("postgres", &outside(&tenant.id)).await?;
    host.in_one_transaction(database.as_str(), &inside(&tenant.id))
        .await?;
    database_settings::apply(context, database.as_str()).await?;
    if host.has_standbys() {
        // A standby cannot do this when it takes the first backup.
        backup::roles::admit_dump(&mut host.control("postgres").await?, database.as_str()).await?;
    }
    host.execute_outside_transaction(format!("COMMENT ON DATABASE {name} IS {}", literal(READY)))
        .await?;
    Ok(Outcome::Done(Proof::of(
        "database: created, closed to PUBLIC, default privileges set",
    )))
}

/// `CREATE DATABASE` with the tenant's locale and connection limit.
pub(crate) async fn create_statement(context: &Context<'_>, name: &str) -> Result<Statement, Error> {
    // A few more than both logins together, for migrations and for looking after it.
    let limit = context.tenant.connection_limit * 2 + 5;
    let locale = locale::options(context.host, &context.tenant.locale).await?;
    Ok(format!(
        "CREATE DATABASE {} OWNER ctl_owner TEMPLATE template0 ENCODING 'UTF8'{locale} CONNECTION LIMIT {limit}",
        quoted(name)
    ))
}

/// What is granted on the database itself.
pub(crate) fn outside(tenant: &TenantId) -> Vec<Statement> {
    grants_on(tenant.as_str(), tenant)
}

/// The same for a database of any name.
pub(crate) fn grants_on(database: &str, tenant: &TenantId) -> Vec<Statement> {
    let (database, group) = (quoted(database), Ident::of(tenant).quoted());
    let ddl = Ident::role(tenant, RoleSuffix::Ddl).quoted();
    vec![
        format!("REVOKE ALL ON DATABASE {database} FROM PUBLIC"),
        format!("GRANT CONNECT ON DATABASE {database} TO {group}"),
        format!("GRANT CREATE, TEMPORARY ON DATABASE {database} TO {ddl}"),
    ]
}

/// What is granted inside, for objects to come.
pub(crate) fn inside(tenant: &TenantId) -> Vec<Statement> {
    let group = Ident::of(tenant).quoted();
    let ddl = Ident::role(tenant, RoleSuffix::Ddl).quoted();
    let default = format!("ALTER DEFAULT PRIVILEGES FOR ROLE {ddl}");
    vec![
        format!("ALTER SCHEMA public OWNER TO {ddl}"),
        "REVOKE ALL ON SCHEMA public FROM PUBLIC".to_owned(),
        format!("GRANT USAGE ON SCHEMA public TO {group}"),
        format!("{default} IN SCHEMA public GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO {group}"),
        format!("{default} IN SCHEMA public GRANT USAGE, SELECT ON SEQUENCES TO {group}"),
        // This one must be global: taken away per schema it has no effect.
        format!("{default} REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC"),
        format!("{default} IN SCHEMA public GRANT EXECUTE ON FUNCTIONS TO {group}"),
        "REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC".to_owned(),
        format!("GRANT USAGE ON LANGUAGE plpgsql TO {ddl}"),
        format!(
            "REVOKE EXECUTE ON FUNCTION {} FROM PUBLIC",
            database_settings::CREATE_LARGE_OBJECTS
        ),
        format!("CREATE SCHEMA IF NOT EXISTS _reeve AUTHORIZATION {ddl}"),
        // So that whoever comes in may see which version it meets.
        format!("GRANT USAGE ON SCHEMA _reeve TO {group}"),
        format!("{default} IN SCHEMA _reeve GRANT SELECT ON TABLES TO {group}"),
    ]
}

/// Drops the database and its side databases, whoever is connected to them.
pub(super) async fn drop(context: &Context<'_>) -> StepResult {
    let (host, tenant) = (context.host, context.tenant);
    backup::SideDatabase::drop_all(host, &tenant.id).await?;
    if !exists(host, &tenant.id).await? {
        return Ok(Outcome::AlreadyTrue(Proof::of("database: does not exist")));
    }
    // A slot that is in use would stop even FORCE.
    crate::cdc::leftovers::drop_slots(host, Some(tenant.id.as_str())).await?;
    crate::cdc::leftovers::let_standbys_drop_copies(host).await;
    // FORCE ends who is connected to it, once nobody else has it locked.
    host.execute_outside_transaction_ending_blockers(format!(
        "DROP DATABASE IF EXISTS {} WITH (FORCE)",
        Ident::of(&tenant.id).quoted()
    ))
    .await?;
    match exists(host, &tenant.id).await? {
        false => Ok(Outcome::Done(Proof::of("database: dropped"))),
        true => Err(Error::retry("DATABASE", "the database still exists")),
    }
}

/// Whether the database is there.
pub(super) async fn exists(host: &Instance, tenant: &TenantId) -> Result<bool, Error> {
    let found: i64 = sqlx::query_scalar("SELECT count(*) FROM pg_database WHERE datname = $1")
        .bind(tenant.to_string())
        .fetch_one(host)
        .await?;
    Ok(found == 1)
}

pub(crate) async fn comment(host: &Instance, database: &str) -> Result<Option<String>, Error> {
    let found: Option<Option<String>> = sqlx::query_scalar(
        "SELECT shobj_description(oid, 'pg_database') FROM pg_database WHERE datname = $1",
    )
    .bind(database)
    .fetch_optional(host)
    .await?;
    Ok(found.flatten())
}
