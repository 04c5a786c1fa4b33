//! The middleware's gRPC support: detects gRPC requests, builds their statuses, reads the peer address.

use std::net::IpAddr;

use bytes::Bytes;
use http::{
    Extensions, HeaderMap, HeaderValue, Method, Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE},
};
use http_body_util::Full;
use tonic::{
    Code, Status,
    metadata::{MetadataMap, MetadataValue},
    server::NamedService,
};

use crate::{Refused, TenantService};

/// Lets you pass a `TenantService` to a tonic server's `add_service`. You can therefore apply the layer to individual
/// services, and omit it for services that need no tenant, such as health checks.
impl<S: NamedService> NamedService for TenantService<S> {
    const NAME: &'static str = S::NAME;
}

/// The status has a fixed message. To tell rejections apart, read the `reeve-reason` key of the status's metadata.
impl From<Refused> for Status {
    fn from(refused: Refused) -> Status {
        status(&refused)
    }
}

/// Whether this is a gRPC request. The check must be strict, because gRPC errors are sent with HTTP status 200, and a
/// non-gRPC client would read that status as success.
pub(super) fn is_grpc(method: &Method, headers: &HeaderMap) -> bool {
    const GRPC: &[u8] = b"application/grpc";
    let kind = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    let rest = kind.and_then(|kind| kind.strip_prefix(GRPC));
    *method == Method::POST && matches!(rest, Some([] | [b'+' | b';', ..]))
}

pub(super) fn answer(refused: &Refused) -> Response<Full<Bytes>> {
    let mut response = status(refused).into_http();
    // A gRPC error has HTTP status 200, so an HTTP cache might take it for a success and store it.
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// The caller's address, if tonic's server accepted the connection itself.
pub(super) fn peer(extensions: &Extensions) -> Option<IpAddr> {
    // Let tonic read the address, because tonic stores it in a different extension depending on whether TLS is used.
    let probe = tonic::Request::from_parts(MetadataMap::new(), extensions.clone(), ());
    Some(probe.remote_addr()?.ip())
}

fn status(refused: &Refused) -> Status {
    let details = refused.details();
    let mut status = Status::new(code(details.status), details.detail);
    let metadata = status.metadata_mut();
    metadata.insert("reeve-reason", MetadataValue::from_static(details.reason));
    if let Some(pause) = details.retry_after {
        // gRPC's built-in retries wait for this long.
        metadata.insert("grpc-retry-pushback-ms", (pause.as_millis() as u64).into());
    }
    status
}

fn code(status: StatusCode) -> Code {
    match status {
        StatusCode::BAD_REQUEST | StatusCode::MISDIRECTED_REQUEST => Code::InvalidArgument,
        StatusCode::UNAUTHORIZED => Code::Unauthenticated,
        StatusCode::FORBIDDEN => Code::PermissionDenied,
        StatusCode::NOT_FOUND => Code::NotFound,
        StatusCode::SERVICE_UNAVAILABLE => Code::Unavailable,
        _ => Code::Internal,
    }
}
