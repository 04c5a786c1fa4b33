//! The Resolve call, which finds the tenant for one claim (a slug, for example). The call bypasses tonic's generated
//! server, so that it can send a cached resolution that is already encoded.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use reeve_convert::{self as convert, BadField};
use reeve_domain::Resolution;
use reeve_domain::tenant;
use reeve_domain::tenant::resolve::{self, Trust};
use reeve_proto::error::{self, Reason};
use reeve_proto::{Rpc, v1};
use tonic::{Request, Response, Status};

use super::cache::CacheKey;
use super::{KNOWN_CA, ResolverHandler, shown};
use crate::api::context::StateRead;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::request::{lookup, parse};
use crate::api::status;
use crate::api::unary::UnaryHandler;
use crate::policy::{self, RoleGrant};

/// Has the same encoding as a `ResolveResponse`, because protobuf encodes a nested message like a bytes field.
#[derive(Message)]
pub(in crate::api) struct EncodedResponse {
    #[prost(bytes = "bytes", tag = "1")]
    resolution: Bytes,
    #[prost(message, optional, tag = "2")]
    freshness: Option<v1::Freshness>,
    #[prost(string, repeated, tag = "3")]
    explanation: Vec<String>,
}

#[tonic::async_trait]
impl UnaryHandler for ResolverHandler {
    const RPC: Rpc = Rpc::ResolverResolve;
    type RequestMessage = v1::ResolveRequest;
    type Answer = EncodedResponse;

    async fn answer(
        self: Arc<Self>,
        request: Request<v1::ResolveRequest>,
    ) -> Result<Response<EncodedResponse>, Status> {
        let (call, mut wire) = self.ctx.admit(request)?;
        let level =
            read_level::level(wire.read.as_ref(), ReadConsistency::Bounded(read_level::BOUND_DEFAULT))?;
        let claim = convert::claim_from_wire("claim", wire.claim.as_ref())?;
        let question = (claim, parse::network(std::mem::take(&mut wire.network))?);
        let known_ca = parse::sha256(KNOWN_CA, &wire.known_ca_pem_sha256)?;
        let reading = self.ctx.read(&call, level).await?;
        read_level::check_staleness(&reading, level)?;
        let state = &reading.state;
        let grant = policy::authorize_role(state, &call.caller, call.action())?;
        let (resolution, trust, explanation) = match self.encoded.get(state, &question) {
            Some((tenant, bytes)) if grant.can_see(state, tenant) && !wire.explain => {
                (bytes, Trust::of(state, &tenant.placement.group), Vec::new())
            }
            _ => self.resolve_uncached(&reading, &grant, question, &wire)?,
        };
        let ca = match self.is_known(state, &trust, known_ca) {
            true => "",
            false => trust.pem(state),
        };
        Ok(Response::new(EncodedResponse {
            resolution: with_ca(resolution, ca),
            freshness: Some(reading.freshness),
            explanation,
        }))
    }
}

impl ResolverHandler {
    /// Builds the resolution (without the CA) and the explanation. Caches the resolution only if the tenant is ready,
    /// because a cache hit skips the `require_ready` check.
    fn resolve_uncached(
        &self,
        reading: &StateRead,
        grant: &RoleGrant<'_>,
        question: CacheKey,
        wire: &v1::ResolveRequest,
    ) -> Result<(Bytes, Trust, Vec<String>), Status> {
        let (state, (claim, network)) = (&reading.state, &question);
        let tenant = lookup::by_claim(state, grant, claim)
            .map_err(|_| status::no_tenant_at(&claim.to_string(), state.revision, reading.freshness.stale))?;
        let resolution = resolve::of(state, tenant);
        let explanation = match wire.explain {
            true => resolve::explain(state, claim),
            false => Vec::new(),
        };
        check_serving(&resolution, reading, &explanation)?;
        check_ready(&resolution, wire.require_ready)?;
        check_network(&resolution, network)?;
        let bytes = Bytes::from(shown(&resolution, network, "").encode_to_vec());
        if resolution.unready.is_none() {
            self.encoded.keep(state, question, resolution.tenant, bytes.clone());
        }
        Ok((bytes, resolution.trust, explanation))
    }
}

/// Appends the CA. Two concatenated protobuf messages decode as a single message that has the fields of both.
fn with_ca(resolution: Bytes, server_ca_pem: &str) -> Bytes {
    if server_ca_pem.is_empty() {
        return resolution;
    }
    let ca = v1::Resolution { server_ca_pem: server_ca_pem.to_owned(), ..Default::default() };
    [&resolution[..], &ca.encode_to_vec()].concat().into()
}

/// Only an active tenant with a writable endpoint is resolved.
fn check_serving(resolution: &Resolution, reading: &StateRead, explanation: &[String]) -> Result<(), Status> {
    if resolution.serves() {
        return Ok(());
    }
    let state = match resolution.status {
        _ if resolution.is_switching() => "switching to another group; try again shortly",
        tenant::Status::Active if reading.state.is_reverted(&resolution.group) => {
            "without a primary: its group's primary went back in time, and stays closed until an operator resumes it"
        }
        _ if resolution.is_changing_primary() => {
            "without a primary: its group is electing one, or the primary does not accept the tenant's \
             connections yet; try again shortly"
        }
        tenant::Status::Active => "without a writable endpoint: its group is fenced or not ready",
        status => status.as_str(),
    };
    let message = format!("tenant {} is {state}", resolution.slug);
    let explanation = explanation.join("; ");
    let revision = reading.state.revision.to_string();
    let mut metadata = vec![
        ("revision", revision.as_str()),
        ("tenant", resolution.tenant.as_str()),
        ("state", resolution.status.as_str()),
    ];
    metadata.extend(resolution.is_changing_primary().then_some(("changing_primary", "true")));
    metadata.extend(resolution.is_switching().then_some(("switching", "true")));
    metadata.extend(reading.freshness.stale.then_some(status::STALE));
    if !explanation.is_empty() {
        metadata.push(("explanation", &explanation));
    }
    Err(error::status(Reason::TenantNotServing, message, &metadata))
}

/// With `require_ready`, rejects a tenant whose database does not accept its clients.
fn check_ready(resolution: &Resolution, required: bool) -> Result<(), Status> {
    let Some(unready) = resolution.unready.as_ref().filter(|_| required) else {
        return Ok(());
    };
    let message = format!(
        "tenant {} is not ready: {}; retry, or omit require_ready",
        resolution.slug,
        unready.cause.as_str()
    );
    let metadata =
        [("tenant", resolution.tenant.as_str()), ("cause", convert::cause(unready.cause).as_str_name())];
    Err(error::status(Reason::TenantNotReady, message, &metadata))
}

fn check_network(resolution: &Resolution, network: &str) -> Result<(), BadField> {
    if resolution.endpoint(network).is_some() {
        return Ok(());
    }
    let mut known: Vec<_> = resolution.write.iter().map(|e| e.network.as_str()).collect();
    known.dedup();
    let why = format!(
        "group {} has no endpoint in network {network}; it has {}",
        resolution.group,
        known.join(", ")
    );
    Err(BadField::new("network", why))
}
