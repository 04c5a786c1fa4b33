//! ResolverService: finds a tenant's database. Any node can answer a lookup from memory.

mod bookmark;
mod cache;
mod credential;
mod provider_ca;
mod resolve_one;
mod watch;
mod watch_codec;

use futures::stream::BoxStream;
use reeve_convert::{self as convert, BadField};
use reeve_domain::digest::Hash;
use reeve_domain::tenant;
use reeve_domain::tenant::resolve::{self, Trust};
use reeve_domain::values::Claim;
use reeve_domain::{Resolution, State};
use reeve_proto::error::Reason;
use reeve_proto::server_ca::ServerCaCache;
use reeve_proto::v1;
use reeve_proto::v1::resolver_service_server::ResolverService;
use tonic::{Request, Response, Status};

use crate::api::context::HandlerContext;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::request::{lookup, parse};
use crate::policy;
use cache::ResolutionCache;
use provider_ca::SentCas;

/// The maximum number of claims in one batch.
const BATCH_MAX: usize = 1_000;
/// The maximum total size of the CA certificates of external PostgreSQL providers in one batch. The limit keeps the
/// response below the 16 MiB that clients accept.
const BATCH_CA_BYTES_MAX: usize = 12 << 20;
const KNOWN_CA: &str = "known_ca_pem_sha256";

pub(in crate::api) use watch_codec::route;

pub(crate) struct ResolverHandler {
    ctx: HandlerContext,
    server_ca: ServerCaCache,
    encoded: ResolutionCache,
}

impl ResolverHandler {
    pub(crate) fn new(ctx: HandlerContext) -> ResolverHandler {
        ResolverHandler { ctx, server_ca: ServerCaCache::default(), encoded: ResolutionCache::default() }
    }

    /// Whether the caller already has this CA, judging by the hash that it sent.
    fn is_known(&self, state: &State, trust: &Trust, known: Option<Hash>) -> bool {
        match trust {
            Trust::Cluster => self.server_ca.unless_known(trust.pem(state), known).is_empty(),
            Trust::Provider(ca) => ca.as_ref().is_some_and(|ca| known == Some(ca.sha256)),
        }
    }
}

#[tonic::async_trait]
impl ResolverService for ResolverHandler {
    async fn resolve(
        &self,
        _request: Request<v1::ResolveRequest>,
    ) -> Result<Response<v1::ResolveResponse>, Status> {
        // Unreachable: the route in `resolve_one` takes precedence.
        Err(Status::unimplemented("single resolves are served elsewhere"))
    }

    async fn batch_resolve(
        &self,
        request: Request<v1::BatchResolveRequest>,
    ) -> Result<Response<v1::BatchResolveResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level =
            read_level::level(wire.read.as_ref(), ReadConsistency::Bounded(read_level::BOUND_DEFAULT))?;
        if wire.claims.len() > BATCH_MAX {
            let why = format!("has {}; at most {BATCH_MAX} are allowed", wire.claims.len());
            return Err(BadField::new("claims", why).into());
        }
        let mut claims = Vec::with_capacity(wire.claims.len());
        for (i, claim) in wire.claims.iter().enumerate() {
            claims.push(convert::claim_from_wire(&format!("claims[{i}]"), Some(claim))?);
        }
        let network = parse::network(wire.network)?;
        let known_ca = parse::sha256(KNOWN_CA, &wire.known_ca_pem_sha256)?;
        let reading = self.ctx.read(&call, level).await?;
        read_level::check_staleness(&reading, level)?;
        let state = &reading.state;
        let grant = policy::authorize_role(state, &call.caller, call.action())?;
        let found = |claim: &Claim| {
            let tenant = lookup::by_claim(state, &grant, claim).map_err(|_| Reason::TenantNotFound)?;
            if reading.freshness.stale && tenant.status != tenant::Status::Active {
                return Err(Reason::TenantNotServing);
            }
            let resolution = resolve::of(state, tenant);
            match wire.require_ready {
                // As in Resolve, readiness is checked only for a tenant that is serving.
                true if !resolution.serves() => Err(Reason::TenantNotServing),
                true if resolution.unready.is_some() => Err(Reason::TenantNotReady),
                _ => Ok(resolution),
            }
        };
        let (mut sent, mut ca_bytes) = (SentCas::new(wire.external_ca_once), 0);
        let mut items = Vec::with_capacity(claims.len());
        for claim in &claims {
            let found = found(claim).map(|resolution| {
                let ca = match self.is_known(state, &resolution.trust, known_ca) {
                    true => "",
                    false => sent.next(state, &resolution),
                };
                ca_bytes += resolution.trust.provider_ca().map_or(0, |_| ca.len());
                shown(&resolution, &network, ca)
            });
            if ca_bytes > BATCH_CA_BYTES_MAX {
                let why = format!(
                    "the response would hold more than {} MiB of external providers' CA certificates; \
                     set external_ca_once, or send at most {} claims",
                    BATCH_CA_BYTES_MAX >> 20,
                    items.len()
                );
                return Err(BadField::new("claims", why).into());
            }
            items.push(v1::batch_resolve_response::Item {
                claim: Some(convert::claim(claim)),
                reason: found.as_ref().err().map_or(0, |reason| *reason as i32),
                resolution: found.ok(),
            });
        }
        Ok(Response::new(v1::BatchResolveResponse { items, freshness: Some(reading.freshness) }))
    }

    type WatchStream = BoxStream<'static, Result<v1::WatchResponse, Status>>;

    async fn watch(
        &self,
        _request: Request<v1::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        // Unreachable: the route in `watch_codec` takes precedence.
        Err(Status::unimplemented("watches are served elsewhere"))
    }

    async fn get_credential(
        &self,
        request: Request<v1::GetCredentialRequest>,
    ) -> Result<Response<v1::GetCredentialResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let given = credential::give(&self.ctx, &call, wire).await?;
        Ok(Response::new(given))
    }

    async fn acknowledge_credential(
        &self,
        request: Request<v1::AcknowledgeCredentialRequest>,
    ) -> Result<Response<v1::AcknowledgeCredentialResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        credential::acknowledge(&self.ctx, &call, wire).await?;
        Ok(Response::new(v1::AcknowledgeCredentialResponse {}))
    }
}

/// Converts a resolution for a caller in `network`. Omits the write endpoint if the tenant is not serving.
fn shown(resolution: &Resolution, network: &str, server_ca_pem: &str) -> v1::Resolution {
    let mut shown = convert::resolution(resolution, network, server_ca_pem);
    if !resolution.serves() {
        shown.write = None;
    }
    shown
}
