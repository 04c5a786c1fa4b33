//! A tonic interceptor that finds the tenant of each call.
//!
//! ```text
//! call ─► read selectors ─┬─ cached ─────► reject, or add TenantDb ─► method ─► tenant()
//!                         └─ not cached ─► add the pending lookup ──► method ─► tenant() awaits it
//! ```
//! An interceptor is synchronous, so it cannot wait for the registry after a cache miss. The [`tenant`] function waits
//! instead. It returns a [`TenantDb`] only if the call passes the same checks that a
//! [`TenantLayer`](crate::TenantLayer) makes.

use std::sync::Arc;

use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use http::{Extensions, Uri};
use tonic::{Request, Status, body::Body, service::Interceptor};
use tower::util::MapRequestLayer;

use super::Admission;
use crate::{
    Error, Fleet, Refused, TenantDb,
    select::{Select, SelectorCandidate},
    trace::error,
};

/// A tonic interceptor that selects each call's tenant. The service's methods get that tenant from [`tenant`]. If the
/// call has a valid token, the token is added to the request's extensions as a [`Verified`](crate::select::Verified).
#[derive(Clone)]
pub struct TenantInterceptor {
    admission: Arc<Admission>,
}

/// The layer that [`keep_host`] returns.
pub type KeepHost = MapRequestLayer<fn(http::Request<Body>) -> http::Request<Body>>;

/// The call's URI, including the requested host.
#[derive(Clone)]
struct RequestUri(Uri);

/// A tenant lookup that has not finished yet.
#[derive(Clone)]
struct PendingTenant(Shared<BoxFuture<'static, Result<TenantDb, Refused>>>);

/// A layer for `Server::builder().layer(…)` that preserves the request's host, which tonic hides from interceptors.
/// Without it, a [`TenantInterceptor`] that selects by host rejects every call.
pub fn keep_host() -> KeepHost {
    let keep: fn(http::Request<Body>) -> http::Request<Body> = |mut request| {
        let request_uri = RequestUri(request.uri().clone());
        request.extensions_mut().insert(request_uri);
        request
    };
    MapRequestLayer::new(keep)
}

/// Returns the tenant of a call from its request's extensions. The service must be behind a [`TenantInterceptor`] or a
/// [`TenantLayer`](crate::TenantLayer).
pub async fn tenant(extensions: &Extensions) -> Result<TenantDb, Refused> {
    let Some(tenant) = found(extensions).await? else {
        error!(
            "a method asked for its tenant, but its service has neither a TenantInterceptor nor a TenantLayer"
        );
        return Err(set_up_wrongly("the service", "it has no TenantInterceptor or TenantLayer"));
    };
    Ok(tenant)
}

/// Awaits the tenant that an earlier `TenantLayer` or `TenantInterceptor` selected. Returns `None` if the call has
/// passed through neither.
pub(super) fn found(
    extensions: &Extensions,
) -> impl Future<Output = Result<Option<TenantDb>, Refused>> + Send + use<> {
    let tenant = extensions.get::<TenantDb>().cloned();
    let finding = extensions.get::<PendingTenant>().cloned();
    async move {
        match (tenant, finding) {
            (None, Some(PendingTenant(finding))) => finding.await.map(Some),
            (tenant, _) => Ok(tenant),
        }
    }
}

impl TenantInterceptor {
    /// Selects tenants of `fleet` according to `select`.
    pub fn new(fleet: Fleet, select: Select) -> TenantInterceptor {
        TenantInterceptor { admission: Arc::new(Admission::new(fleet, select)) }
    }

    fn read(&self, request: &Request<()>) -> Result<Vec<SelectorCandidate>, Refused> {
        let request_uri = request.extensions().get::<RequestUri>();
        if request_uri.is_none() && self.admission.reads_host() {
            // Without `keep_host`, the requested host name cannot be read. Reject the call, because that name might
            // select a different tenant than the other selectors do.
            return Err(set_up_wrongly("the server", "it lacks the grpc::keep_host() layer"));
        }
        let uri = request_uri.map(|request_uri| request_uri.0.clone()).unwrap_or_default();
        self.admission.read(&uri, request.metadata().as_ref(), request.extensions())
    }
}

impl Interceptor for TenantInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let (admission, wishes) = (self.admission.clone(), self.read(&request));
        let verified = wishes.iter().flatten().find_map(|wish| wish.token.clone());
        let outer = found(request.extensions());
        let finding = async move {
            let outer = outer.await?;
            let admitted = admission.admit(wishes, outer.as_ref()).await;
            admitted.map(|(tenant, _)| tenant)
        };
        let finding = finding.boxed().shared();
        let extensions = request.extensions_mut();
        match finding.clone().now_or_never() {
            Some(found) => {
                extensions.insert(found?);
            }
            None => {
                // Drive the lookup in its own task, because other requests for the same selector wait for it. The
                // gRPC method may never poll the lookup: tonic calls the method only after the client has sent the
                // request message.
                tokio::spawn(finding.clone());
                // An outer layer may already have added a `TenantDb`. Remove it, because the method must not use that
                // tenant until this lookup has confirmed it.
                extensions.remove::<TenantDb>();
                extensions.insert(PendingTenant(finding));
            }
        }
        if let Some(verified) = verified {
            extensions.insert(verified);
        }
        Ok(request)
    }
}

fn set_up_wrongly(what: &'static str, why: &str) -> Refused {
    Refused::Failed(Error::Invalid { what, why: why.to_owned() })
}
