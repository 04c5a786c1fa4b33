//! Lists tenants' credentials, with their age and the clients that hold them. Also starts a credential's rotation.

use std::time::Duration;

use reeve_convert::{self as convert, BadField};
use reeve_domain::tenant::credential::{Rotate, readers};
use reeve_domain::{Answer, Command, OperationId, TenantId};
use reeve_proto::v1;
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::pagination::{self, Page};
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::request::{lookup, parse};
use crate::api::status;
use crate::policy::{self, Intent};

const GRACE_DEFAULT: Duration = Duration::from_secs(600);

/// Starts the rotation of one tenant's credential.
pub(crate) async fn rotate(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::RotateCredentialRequest,
) -> Result<v1::RotateCredentialResponse, Status> {
    let key = ctx.key(call, &wire)?;
    if wire.leaked && wire.grace.is_some() {
        return Err(BadField::new(
            "grace",
            "cannot be combined with leaked, which skips the grace period; omit one of them",
        )
        .into());
    }
    // The state machine rejects a grace period that is too long, so it is not capped here.
    let grace = parse::length("grace", wire.grace.as_ref(), GRACE_DEFAULT, Duration::MAX)?;
    let scheduling = convert::scheduling_from_wire(wire.turn.as_ref())?;
    let etag = parse::etag("etag", wire.etag)?;
    let (tenant, permit) = lookup::permit_for(ctx, call, &key, "tenant", &wire.tenant).await?;
    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let known = state.tenants.get(&tenant).ok_or_else(|| status::no_tenant(tenant.as_str()))?;
    let consequence = readers::rotation_consequence(&state, known, wire.leaked);
    let next = ctx.node.authority.next_credential(&tenant, &known.credential);
    let command = Rotate {
        next: next.map_err(|error| status::internal("encrypting a credential", &error))?,
        tenant,
        operation: OperationId::from_random(rand::random()),
        etag,
        leaked: wire.leaked,
        grace_ms: u64::try_from(grace.as_millis()).unwrap_or(u64::MAX),
        turn: scheduling,
    };
    let intent = Intent::new(Command::RotateCredential(command)).once(key).with_consequences(consequence);
    let answered = ctx.propose_or_dry_run(call, permit, intent, wire.validate_only).await?;
    let Answer::Operation { operation, .. } = &answered.answer else {
        return Err(status::unexpected_answer("an operation"));
    };
    let found = ctx.find_operation(&answered.state, operation).await?;
    let liveness = ctx.liveness().await;
    Ok(v1::RotateCredentialResponse { operation: found.map(|operation| liveness.operation(&operation)) })
}

/// A page of credentials.
pub(crate) async fn list(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::ListCredentialsRequest,
) -> Result<v1::ListCredentialsResponse, Status> {
    let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
    let query = format!("credentials tenant={} clients={}", wire.tenant, wire.include_clients);
    let page = Page::parse(wire.page_size, &wire.page_token, query)?;
    let after = pagination::key(page.after.as_deref(), TenantId::parse)?;

    let reading = ctx.read(call, level).await?;
    let state = &reading.state;
    let grant = policy::authorize_role(state, &call.caller, call.action())?;
    let only = match wire.tenant.as_str() {
        "" => None,
        text => Some(lookup::tenant(state, &grant, "tenant", text)?.id.clone()),
    };
    let entries = pagination::behind(&state.tenants, after.as_ref())
        .map(|(_, tenant)| tenant.as_ref())
        .filter(|tenant| only.as_ref().is_none_or(|id| id == &tenant.id))
        .filter(|tenant| grant.can_see(state, tenant));
    let (shown, next_page_token) = page.cut(entries, |tenant| tenant.id.to_string());
    Ok(v1::ListCredentialsResponse {
        credentials: shown
            .into_iter()
            .map(|tenant| convert::credential(state, tenant, wire.include_clients))
            .collect(),
        next_page_token,
        freshness: Some(reading.freshness),
    })
}
