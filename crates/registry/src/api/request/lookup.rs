//! Looks up the tenant that a request refers to. A tenant that the caller may not see is reported as not found.

use std::sync::Arc;

use reeve_convert::BadField;
use reeve_domain::backup::deleted;
use reeve_domain::machine::request::Key;
use reeve_domain::values::{Claim, Slug};
use reeve_domain::{Answer, OperationId, State, Tenant, TenantId};
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::status;
use crate::policy::{self, Permit, RoleGrant};

/// Checks that the text is a valid tenant id or slug.
pub(crate) fn check_short_text(field: &str, text: &str) -> Result<(), BadField> {
    match TenantId::parse(text).is_ok() {
        true => Ok(()),
        false => Slug::parse(text)
            .map(drop)
            .map_err(|error| BadField::new(field, format!("must be a tenant's id or slug: {error}"))),
    }
}

/// Finds a tenant by its id or slug.
pub(crate) fn tenant<'a>(
    state: &'a State,
    grant: &RoleGrant<'_>,
    field: &str,
    text: &str,
) -> Result<&'a Tenant, Status> {
    check_short_text(field, text)?;
    let known = state.find_tenant(text).ok();
    let seen = known.filter(|tenant| grant.can_see(state, tenant));
    seen.ok_or_else(|| status::no_tenant(text))
}

/// Returns the id of the tenant that a write targets, and the permit for the write. A retry succeeds here even if the
/// tenant was deleted after the first attempt, so that the retry can get the original response.
pub(crate) async fn permit_for(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    key: &Key,
    field: &str,
    text: &str,
) -> Result<(TenantId, Permit), Status> {
    check_short_text(field, text)?;
    let state = ctx.state_with(call, |state| state.find_tenant(text).is_ok()).await?;
    let grant = policy::authorize_role(&state, &call.caller, call.action())?;
    let id = match tenant(&state, &grant, field, text) {
        Ok(known) => known.id.clone(),
        Err(missing) => answered(&state, call, key).ok_or(missing)?,
    };
    let permit = grant.permit(&state, Some(&id))?;
    Ok((id, permit))
}

/// Returns the value for a command's `confirm` field, in which the caller must repeat the tenant's slug. The value is
/// normally `given`. In a dry run, `given` may be empty, and the slug is then filled in.
pub(crate) fn confirmation(state: &State, tenant: &TenantId, given: String, is_dry_run: bool) -> String {
    match deleted::slug_of(state, tenant) {
        Ok(slug) if is_dry_run && given.is_empty() => slug.to_string(),
        _ => given,
    }
}

/// If an earlier attempt of this request started an operation, returns that operation's tenant.
fn answered(state: &State, call: &AdmittedCall, key: &Key) -> Option<TenantId> {
    let known = state.requests.recall(call.caller.id(), key)?.ok()?;
    match known.outcome.as_ref().ok()? {
        Answer::Operation { tenant, .. } => Some(tenant.clone()),
        _ => None,
    }
}

/// The tenant with this id.
pub(crate) fn tenant_by_id<'a>(
    state: &'a State,
    grant: &RoleGrant<'_>,
    id: &TenantId,
) -> Result<&'a Tenant, Status> {
    let seen = state.tenants.get(id).map(Arc::as_ref).filter(|tenant| grant.can_see(state, tenant));
    seen.ok_or_else(|| status::no_tenant(id.as_str()))
}

/// The tenant that holds a claim.
pub(crate) fn by_claim<'a>(
    state: &'a State,
    grant: &RoleGrant<'_>,
    claim: &Claim,
) -> Result<&'a Tenant, Status> {
    let known = state.claims.get(claim).and_then(|id| state.tenants.get(id));
    let seen = known.map(Arc::as_ref).filter(|tenant| grant.can_see(state, tenant));
    seen.ok_or_else(|| status::no_tenant(&claim.to_string()))
}

/// Reads an operation's id.
pub(crate) fn operation_id(text: &str) -> Result<OperationId, BadField> {
    OperationId::parse(text).map_err(|error| BadField::new("operation", error))
}
