//! Creates, pauses, resumes and removes change streams.

use reeve_convert as convert;
use reeve_convert::BadField;
use reeve_domain::Command;
use reeve_domain::stream::cdc::command::{self, Action, Manage};
use reeve_domain::stream::cdc::{self, CdcCommand, Sink, Source, Spec};
use reeve_proto::{Rpc, v1};
use tonic::Status;

use super::secrets::{Secrets, given_signing_secret, needs_http};
use super::{is_for_leader, not_found, read, rules, stream_id};
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::ReadConsistency;
use crate::api::request::{lookup, parse, sink};
use crate::policy::{self, Intent};

pub(crate) async fn create(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::CreateStreamRequest,
) -> Result<v1::CreateStreamResponse, Status> {
    if is_for_leader(ctx, call)? {
        return ctx.at_leader(call, wire, |_| false).await;
    }
    let key = ctx.key(call, wire)?;
    let channel = parse::name_or_none("channel", &wire.channel)?;
    let url = sink::parse(&wire.sink_url)?;
    let region = parse::name_or_none("region", &wire.region)?;
    let tables = rules::tables("tables", &wire.tables)?;
    let mask = rules::encode(wire.mask.as_ref(), &tables)?;
    let mut secrets = Secrets::new(&url);
    match given_signing_secret(&wire.signing_secret, false)? {
        Some(_) if !url.is_http => return Err(needs_http("signing_secret")),
        Some(given) => secrets.signing_secret = given,
        None => {}
    }
    let credentials = secrets.set_credentials(&wire.credentials.clone().unwrap_or_default(), &url)?;

    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let grant = policy::authorize_role(&state, &call.caller, call.action())?;
    let source = match channel {
        None => Source::Tenant(lookup::tenant(&state, &grant, "tenant", &wire.tenant)?.id.clone()),
        Some(channel) if wire.tenant.is_empty() => Source::Channel(channel),
        Some(_) => {
            return Err(BadField::new("channel", "cannot be given with a tenant; name one of them").into());
        }
    };
    let tenants = command::tenants_of(&state, &source);
    grant.check_sees_all(tenants.iter().map(|tenant| &tenant.id))?;
    let permit = grant.permit(&state, source.tenant())?;
    let region = region.map_or_else(|| command::default_region(&state, &source), Ok);
    // Derive the stream's id from the request id, so that a retry finds the same stream and secret.
    let id = cdc::id_from(&(&**call.caller.id(), &wire.request_id));
    let spec = Spec {
        secrets: secrets.seal(&ctx.node.authority, &id)?,
        id: id.clone(),
        source,
        sink: Sink {
            url: url.shown,
            host: url.host,
            region: region.map_err(|refusal| convert::refusal(&refusal))?,
        },
        tables,
        mask,
        credentials,
        former_secret_until: None,
    };
    let order = match wire.unique {
        true => CdcCommand::CreateUnique(Box::new(spec)),
        false => CdcCommand::Create(Box::new(spec)),
    };
    let intent = Intent::new(Command::Cdc(order)).once(key);
    let outcome = ctx.propose_or_dry_run(call, permit, intent, wire.validate_only);
    let state = outcome.await?.state;
    let created =
        state.cdc.definitions.get(&id).filter(|_| !wire.validate_only && wire.signing_secret.is_empty());
    let secrets = created.map(|created| Secrets::open(&ctx.node.authority, &id, &created.spec.secrets));
    Ok(v1::CreateStreamResponse {
        signing_secret: secrets
            .transpose()?
            // If the secret was rotated after the stream was created, a retry of this call must not get the new secret.
            .filter(|secrets| secrets.made_by.is_none())
            .map(|secrets| secrets.signing_secret)
            .unwrap_or_default(),
        stream: Some(read::one(ctx, &state, &id).ok_or_else(|| not_found(&id))?),
    })
}

/// Handles PauseStream, ResumeStream, ResnapshotStream and DeleteStream, whose requests all have the same fields.
pub(crate) async fn manage(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::PauseStreamRequest,
) -> Result<v1::PauseStreamResponse, Status> {
    if is_for_leader(ctx, call)? {
        return ctx.at_leader(call, wire, |_| false).await;
    }
    let key = ctx.key(call, wire)?;
    let id = stream_id("stream", &wire.stream)?;
    let action = match call.rpc {
        Rpc::CdcResumeStream => Action::Resume,
        Rpc::CdcResnapshotStream => Action::Resnapshot,
        Rpc::CdcDeleteStream => Action::Delete,
        _ => Action::Pause,
    };
    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let grant = policy::authorize_role(&state, &call.caller, call.action())?;
    if !read::may_see(&state, &grant, &id) {
        let first = state.requests.recall(call.caller.id(), &key).and_then(Result::ok);
        return match first.is_some_and(|first| first.outcome.is_ok()) {
            true => Ok(v1::PauseStreamResponse::default()),
            false => Err(not_found(&id)),
        };
    }
    let tenant = state.cdc.tenant_of(&id).cloned();
    let permit = grant.permit(&state, tenant.as_ref())?;
    let command = CdcCommand::Manage(Manage { stream: id.clone(), tenant, action });
    let intent = Intent::new(Command::Cdc(command)).once(key);
    let outcome = ctx.propose_or_dry_run(call, permit, intent, wire.validate_only);
    let state = outcome.await?.state;
    Ok(v1::PauseStreamResponse { stream: read::one(ctx, &state, &id) })
}
