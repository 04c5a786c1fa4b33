//! Creates and drops a tenant's database. The privileges of `PUBLIC` are revoked before the database holds any of the
//! tenant's code.

use reeve_database::backup::side::SideDatabase;
use reeve_database::provision::{self, READY};
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_host::stream_cleanup;
use reeve_proto::v1::step_order::Input;

use super::{Context, deletion_marker};

/// Creates the database, revokes all privileges from PUBLIC, and grants the tenant what it needs.
pub(crate) async fn create(context: &Context<'_>) -> StepResult {
    let (hosting, tenant) = (context.hosting, context.tenant);
    if provision::comment(hosting.server(), tenant.id.as_str()).await?.as_deref() == Some(READY) {
        return Ok(Outcome::AlreadyTrue(Proof::of("database: exists, closed to PUBLIC")));
    }
    if let Some(external) = hosting.external() {
        external.admission().forget_swap(&tenant.id);
    }
    // If there are standbys, grant `CONNECT` to the dump role now. A standby may take the first backup, and cannot
    // make the grant itself because it is read-only.
    let mut lines = provision::create_database(hosting.server(), tenant, hosting.has_standbys()).await?;
    // The privileges that could not be revoked are the same for every tenant of the server. So the step records them,
    // but does not repeat them as warnings.
    lines.push("database: created, closed to PUBLIC, default privileges set".to_owned());
    Ok(Outcome::Done(Proof { lines, ..Proof::default() }))
}

/// The step `drop_database`. If the tenant is being deleted, first writes a deletion marker to the backup store, so
/// that the marker exists before the WAL archive records the `DROP DATABASE`.
pub(super) async fn mark_and_drop(context: &Context<'_>) -> StepResult {
    let warnings = match context.input {
        Some(Input::DropDatabase(order)) => deletion_marker::write(context, order).await,
        _ => Vec::new(),
    };
    Ok(drop(context).await?.with_warnings(&warnings))
}

/// Drops the tenant's database and any extra databases left by a restore or a move. Terminates their sessions.
pub(super) async fn drop(context: &Context<'_>) -> StepResult {
    remove(context, false).await
}

/// Like `drop`, but keeps any database that was left here when the tenant moved away earlier.
pub(super) async fn undo_create(context: &Context<'_>) -> StepResult {
    remove(context, true).await
}

async fn remove(context: &Context<'_>, keeps_retired: bool) -> StepResult {
    let (hosting, tenant) = (context.hosting, context.tenant);
    if !context.may_drop_adopted {
        provision::refuse_adopted(hosting.server(), &tenant.id).await?;
    }
    SideDatabase::drop_all(hosting.server(), &tenant.id, keeps_retired).await?;
    if !provision::exists(hosting.server(), &tenant.id).await? {
        return Ok(Outcome::AlreadyTrue(Proof::of("database: does not exist")));
    }
    // An active replication slot would block `DROP DATABASE`, even with `FORCE`.
    hosting.drop_slots(Some(&hosting.server().database(&tenant.id))).await?;
    if let Some(host) = hosting.own() {
        stream_cleanup::let_standbys_drop_copies(host).await;
    }
    match context.may_drop_adopted {
        true => provision::drop_even_if_adopted(hosting.server(), &tenant.id).await?,
        false => provision::drop_database(hosting.server(), &tenant.id).await?,
    }
    Ok(Outcome::Done(Proof::of("database: dropped")))
}
