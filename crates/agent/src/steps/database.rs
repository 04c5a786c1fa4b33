//! Creates and drops a tenant's database, revoking public access before any tenant code is in it.

use reeve_database::backup::side::SideDatabase;
use reeve_database::identifiers::{Ident, literal};
use reeve_database::provision::{self, READY, database_settings};
use reeve_database::{Error, roles};
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_host::stream_cleanup;

use super::Context;

/// Makes the database, takes everything from PUBLIC, and grants the tenant what it needs.
pub(crate) async fn create(context: &Context<'_>) -> StepResult {
    let (host, tenant) = (context.host, context.tenant);
    if provision::comment(host.server(), tenant.id.as_str())
        .await?
        .as_deref()
        == Some(READY)
    {
        return Ok(Outcome::AlreadyTrue(Proof::of(
            "database: exists, closed to PUBLIC",
        )));
    }
    let database = Ident::of(&tenant.id);
    let name = database.quoted();
    if !provision::exists(host.server(), &tenant.id).await? {
        host.server()
            .execute_outside_transaction(
                provision::create_statement(context.host.server(), context.tenant, database.as_str()).await?,
            )
            .await
            .map_err(|error| match error.code() {
                // An abandoned try may still be making it: the next one finds it there.
                "23505" => Error::retry("23505", "another session is creating the database"),
                _ => error,
            })?;
    }
    host.server()
        .in_one_transaction("postgres", &provision::database_grants(&tenant.id))
        .await?;
    host.server()
        .in_one_transaction(database.as_str(), &provision::schema_grants(&tenant.id))
        .await?;
    database_settings::apply(context.host.server(), context.tenant, database.as_str()).await?;
    if host.members().has_standbys() {
        // A standby cannot do this when it takes the first backup.
        roles::admit_dump(&mut host.server().control("postgres").await?, database.as_str()).await?;
    }
    host.server()
        .execute_outside_transaction(format!("COMMENT ON DATABASE {name} IS {}", literal(READY)))
        .await?;
    Ok(Outcome::Done(Proof::of(
        "database: created, closed to PUBLIC, default privileges set",
    )))
}

/// Drops the database and its side databases, whoever is connected to them.
pub(super) async fn drop(context: &Context<'_>) -> StepResult {
    let (host, tenant) = (context.host, context.tenant);
    SideDatabase::drop_all(host.server(), &tenant.id).await?;
    if !provision::exists(host.server(), &tenant.id).await? {
        return Ok(Outcome::AlreadyTrue(Proof::of("database: does not exist")));
    }
    // A slot that is in use would stop even FORCE.
    stream_cleanup::drop_slots(host, Some(tenant.id.as_str())).await?;
    stream_cleanup::let_standbys_drop_copies(host).await;
    // FORCE ends who is connected to it, once nobody else has it locked.
    host.server()
        .execute_outside_transaction_ending_blockers(format!(
            "DROP DATABASE IF EXISTS {} WITH (FORCE)",
            Ident::of(&tenant.id).quoted()
        ))
        .await?;
    match provision::exists(host.server(), &tenant.id).await? {
        false => Ok(Outcome::Done(Proof::of("database: dropped"))),
        true => Err(Error::retry("DATABASE", "the database still exists")),
    }
}
