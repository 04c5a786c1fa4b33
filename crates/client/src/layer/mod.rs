//! Middleware that finds the tenant of each request before the handler runs.
//!
//! ```text
//! request ─► Select::read ─► resolve ─► agree ─┬─► inner service, with TenantDb in the request's extensions
//!                                              └─► 400 · 401 · 403 · 404 · 421 · 503, as problem+json or as a gRPC status
//! ```
//! The middleware is a `tower::Layer` for axum, hyper and tonic servers. A tonic server that cannot use a layer gets
//! the same checks from [`TenantInterceptor`](crate::grpc::TenantInterceptor).

mod admission;
#[cfg(feature = "axum")]
mod extract;
mod grpc;
pub(crate) mod interceptor;
mod peer;
mod rejection;

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{Either, Full};
use tower::{Layer, Service};

use self::admission::Admission;
use crate::{Fleet, select::Select, trace::Span};

/// The body of a response, which comes either from the inner service or from a rejection.
pub type Body<B> = Either<B, Full<Bytes>>;

/// Adds a [`TenantDb`] to each request, or rejects the request.
///
/// If the request has a valid token, the layer also adds a [`Verified`](crate::select::Verified). An axum handler can
/// extract it as `Extension<Verified>`. Handlers run in a span named `request`. The span records the tenant's id, and
/// either the gRPC method path or the HTTP method.
#[derive(Clone)]
pub struct TenantLayer {
    admission: Arc<Admission>,
}

/// A service behind a [`TenantLayer`].
#[derive(Clone)]
pub struct TenantService<S> {
    inner: S,
    admission: Arc<Admission>,
}

impl TenantLayer {
    /// Selects tenants of `fleet` according to `select`.
    pub fn new(fleet: Fleet, select: Select) -> TenantLayer {
        TenantLayer { admission: Arc::new(Admission::new(fleet, select)) }
    }
}

impl<S> Layer<S> for TenantLayer {
    type Service = TenantService<S>;

    fn layer(&self, inner: S) -> TenantService<S> {
        TenantService { inner, admission: self.admission.clone() }
    }
}

impl<S, ReqB, ResB> Service<Request<ReqB>> for TenantService<S>
where
    S: Service<Request<ReqB>, Response = Response<ResB>> + Clone + Send + 'static,
    S::Future: Send,
    ReqB: Send + 'static,
{
    type Response = Response<Body<ResB>>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<ReqB>) -> Self::Future {
        let admission = self.admission.clone();
        // `poll_ready` was called on `self.inner`, and a clone may not be ready. Use the original for this request,
        // and leave the clone in `self`.
        let next = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, next);
        let wishes = admission.read(request.uri(), request.headers(), request.extensions());
        let outer = interceptor::found(request.extensions());
        Box::pin(async move {
            let admitted = match outer.await {
                Ok(outer) => admission.admit(wishes, outer.as_ref()).await,
                Err(refused) => Err(refused),
            };
            match admitted {
                Ok((tenant, wishes)) => {
                    let span = Span::request(&tenant.tenant().tenant, || operation(&request));
                    request.extensions_mut().insert(tenant);
                    if let Some(verified) = wishes.into_iter().find_map(|wish| wish.token) {
                        request.extensions_mut().insert(verified);
                    }
                    let answering = span.within(|| inner.call(request));
                    Ok(span.around(answering).await?.map(Either::Left))
                }
                Err(refused) => {
                    Ok(rejection::to(request.method(), request.headers(), &refused).map(Either::Right))
                }
            }
        })
    }
}

/// The gRPC method path, or the HTTP method. An HTTP path is not logged, because it may contain personal data.
fn operation<B>(request: &Request<B>) -> &str {
    match grpc::is_grpc(request.method(), request.headers()) {
        true => request.uri().path(),
        false => request.method().as_str(),
    }
}
