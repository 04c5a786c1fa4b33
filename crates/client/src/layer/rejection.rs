//! Builds the HTTP or gRPC response for a rejected request.

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Method, Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE},
};
use http_body_util::Full;
use serde_json::json;

use super::grpc;
use crate::Refused;

const PROBLEM: HeaderValue = HeaderValue::from_static("application/problem+json");

/// Builds the response in the request's protocol.
pub(super) fn to(method: &Method, headers: &HeaderMap, refused: &Refused) -> Response<Full<Bytes>> {
    if grpc::is_grpc(method, headers) {
        return grpc::answer(refused);
    }
    http(refused)
}

/// Builds a problem details response (RFC 9457) with an additional `reason` field.
pub(super) fn http(refused: &Refused) -> Response<Full<Bytes>> {
    let details = refused.details();
    let problem = json!({
        "type": "about:blank",
        "title": details.status.canonical_reason(),
        "status": details.status.as_u16(),
        "detail": details.detail,
        "reason": details.reason,
    });
    let mut response = Response::new(Full::from(problem.to_string()));
    *response.status_mut() = details.status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, PROBLEM);
    // A cached 404 would hide a tenant that is created a moment later.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(pause) = details.retry_after {
        // The header takes seconds. Send at least 1, so that clients do not retry immediately.
        headers.insert(RETRY_AFTER, pause.as_secs().max(1).into());
    }
    if details.status == StatusCode::UNAUTHORIZED {
        headers.insert(WWW_AUTHENTICATE, challenge(refused));
    }
    response
}

fn challenge(refused: &Refused) -> HeaderValue {
    HeaderValue::from_static(match refused {
        Refused::TokenInvalid(_) => r#"Bearer error="invalid_token""#,
        _ => "Bearer",
    })
}
