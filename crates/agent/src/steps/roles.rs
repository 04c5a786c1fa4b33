//! Creates and drops the tenant's roles, and records which of them may log in.

use reeve_database::provision::{self, slugs, tenant_roles};
use reeve_database::server::adopted;
use reeve_database::{Error, adoption};
use reeve_domain::machine::operation::Goal;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::step_order::Input;
use tracing::warn;

use super::{Context, deletion_marker};
use crate::credentials::{CredentialSelector, CredentialSource};

/// The step `create_roles`. When a tenant is recovered, this step runs first. In that case, it also checks that the
/// recovery may begin.
pub(super) async fn check_and_create(context: &Context<'_>) -> StepResult {
    let Some(Input::CreateRoles(order)) = context.input else {
        return create_and_record(context).await;
    };
    if has_kept_database(context).await? {
        let why = format!(
            "this server already has a database {}, which may hold newer data; reclaim it where it is, or save its \
             rows and drop it, or recover the tenant on another group",
            context.hosting.server().database(&context.tenant.id)
        );
        return Err(Error::permanent("DATABASE_EXISTS", why));
    }
    let warnings = deletion_marker::check(context, order.deletion.as_ref()).await?;
    Ok(create_and_record(context).await?.with_warnings(&warnings))
}

async fn create_and_record(context: &Context<'_>) -> StepResult {
    let outcome = create(context).await?;
    record_slug(context).await;
    Ok(outcome)
}

/// Records the tenant's slug, except on a shared server. A failure does not fail the step, because the tenant works
/// without the record.
pub(super) async fn record_slug(context: &Context<'_>) {
    let (hosting, tenant) = (context.hosting, context.tenant);
    if hosting.server().is_shared() || tenant.slug.is_empty() {
        return;
    }
    if let Err(error) = slugs::record(hosting.server(), &tenant.id, &tenant.slug).await {
        warn!(%error, tenant = %tenant.id, "cannot record the tenant's slug");
    }
}

pub(super) async fn undo_create(context: &Context<'_>) -> StepResult {
    match has_kept_database(context).await? {
        true => Ok(Outcome::AlreadyTrue(Proof::of("roles: kept, because an existing database uses them"))),
        false => drop(context).await,
    }
}

/// Whether the tenant has a database here that the operation did not create and must not touch.
async fn has_kept_database(context: &Context<'_>) -> Result<bool, Error> {
    let keeps_existing = matches!(context.input, Some(Input::CreateRoles(order)) if order.keeps_existing);
    Ok(keeps_existing && provision::exists(context.hosting.server(), &context.tenant.id).await?)
}

pub(super) async fn create(context: &Context<'_>) -> StepResult {
    let (hosting, tenant) = (context.hosting, context.tenant);
    if tenant_roles::are_current(hosting.server(), tenant).await? {
        return Ok(Outcome::AlreadyTrue(Proof::of("roles: all five exist")));
    }
    let login = context.login()?;
    let verifier = hosting.server().password_value(&login.password);
    if !tenant_roles::existing(hosting.server(), &tenant.id).await?.is_empty() {
        // These roles were created for an earlier credential or tenant, so drop them. Nothing depends on them,
        // because the database does not exist yet.
        drop(context).await?;
    }
    hosting.desired_logins().allow(&tenant.id, login.slot.ending(), &verifier)?;
    tenant_roles::create(hosting.server(), tenant, login.slot, &verifier).await?;
    Ok(Outcome::Done(Proof::of(
        "roles: group, owner, two logins, migration role; none has special attributes",
    )))
}

/// Drops the roles. Success also proves that they owned nothing, because PostgreSQL refuses to drop a role that owns
/// objects.
pub(super) async fn drop(context: &Context<'_>) -> StepResult {
    let (hosting, tenant) = (context.hosting, context.tenant);
    hosting.desired_logins().revoke_all(&tenant.id)?;
    let copies = adoption::hand_back_copies(hosting.server(), &tenant.id, context.progress).await?;
    let dropped = tenant_roles::remove(hosting.server(), &tenant.id).await?;
    hosting.refresh_adopted().await?;
    if !hosting.server().is_shared()
        && let Err(error) = slugs::remove(hosting.server(), &tenant.id).await
    {
        warn!(%error, tenant = %tenant.id, "cannot remove the record of the tenant's slug");
    }
    Ok(match dropped {
        0 => Outcome::AlreadyTrue(Proof::of("roles: none exist")),
        count => Outcome::Done(Proof::of(format!("roles: {count} dropped")).with_warnings(&copies)),
    })
}

/// Recreates a tenant's roles if they have disappeared from an external server. The steps that restore, move back or
/// delete the tenant can then run, even if its database is missing too.
pub(crate) async fn recreate_if_lost(
    goal: Goal,
    undo: bool,
    context: &Context<'_>,
    credentials: &dyn CredentialSource,
) -> Result<(), Error> {
    let (server, tenant) = (context.hosting.server(), &context.tenant.id);
    // Only the record on the server tells an agent the adopted name, so a database without it would be lost again.
    let restores = !undo && matches!(goal, Goal::LoadDatabase | Goal::SwapDatabase);
    if restores && server.is_adopted(tenant) && !adopted::adoptions(server).await?.contains_key(tenant) {
        let why = "the server has lost the record of this tenant's adoption; if the database still exists, release \
                   the tenant and adopt it again; otherwise restore the backup as a new tenant";
        return Err(Error::permanent("TENANT_LOST", why));
    }
    let needs_roles = matches!(
        (goal, undo),
        (Goal::LoadDatabase | Goal::FreezeWrites | Goal::RetireLogin, false)
            | (Goal::PrepareLogin, _)
            | (Goal::RemoveHbaRules, true)
    );
    let Some(external) = context.hosting.external().filter(|_| needs_roles) else {
        return Ok(());
    };
    let admission = external.admission();
    if admission.has_rules(tenant) || !admission.is_listed(tenant).await? {
        return Ok(());
    }
    if tenant_roles::existing(server, tenant).await?.is_empty() {
        let login = credentials.fetch(tenant, CredentialSelector::InForce).await;
        let login = login.map_err(|error| Error::retry("CREDENTIAL", error))?;
        let context = Context { login: Some(&login), pushed: None, ..*context };
        create(&context).await?;
    }
    admission.note_recreated(tenant).await
}
