//! Turns a gRPC status into an HTTP status and a JSON body.

use std::collections::BTreeMap;

use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use reeve_proto::error::{self, Reason};
use serde_json::{Value as Json, json};
use tonic::{Code, Status};

use super::route::Route;

/// A request that failed.
#[derive(Debug)]
pub(crate) struct ApiError {
    http: StatusCode,
    reason: Reason,
    message: String,
    metadata: BTreeMap<String, String>,
    retry_after_seconds: Option<u64>,
    review: Option<Box<Json>>,
}

impl From<Status> for ApiError {
    fn from(status: Status) -> ApiError {
        let detail = error::info(&status);
        ApiError {
            http: http_status(status.code(), detail.reason),
            reason: detail.reason,
            message: status.message().to_owned(),
            metadata: detail.metadata.into_iter().collect(),
            retry_after_seconds: detail.retry_after.map(|pause| pause.as_secs_f64().ceil() as u64),
            review: super::review::to_json(&reeve_proto::review::of(status.metadata())).map(Box::new),
        }
    }
}

impl ApiError {
    /// An error with an explicit HTTP status. Use it for HTTP-level errors that have no gRPC code.
    pub(crate) fn with_http(http: StatusCode, status: Status) -> ApiError {
        ApiError { http, ..status.into() }
    }

    /// Converts the error from a route's gRPC call. If the error names a field, the proto name is replaced with the
    /// REST name.
    pub(super) fn of_call(route: &Route, status: Status) -> ApiError {
        let mut error = ApiError::from(status);
        if let Some(field) = error.metadata.get_mut("field") {
            let name = route.rest_name(field);
            if let Some(why) = error.message.strip_prefix(&format!("{field}:")) {
                error.message = format!("{name}:{why}");
            }
            *field = name;
        }
        error.message = error.message.replace("request_id", "Idempotency-Key");
        error
    }

    pub(super) fn to_json(&self) -> Json {
        let mut body = json!({"error": {
            "status": self.http.as_u16(),
            "reason": error::reason_name(self.reason),
            "message": self.message,
            "metadata": self.metadata,
        }});
        if let Some(review) = &self.review {
            body["review"] = Json::clone(review);
        }
        body
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let body = format!("{}\n", self.to_json());
        let mut response = (self.http, [(CONTENT_TYPE, "application/json")], body).into_response();
        let headers = response.headers_mut();
        if let Some(seconds) = self.retry_after_seconds {
            headers.insert(RETRY_AFTER, seconds.into());
        }
        if self.http == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

/// The error for an unknown field or parameter in a request. Unknown names must be rejected. Otherwise a request with
/// a misspelt `dry_run` would make a real change.
pub(super) fn unknown_field(name: &str, what: &str, known: &[&str]) -> Status {
    let hint = match known.is_empty() {
        true => "leave it out".to_owned(),
        false => format!("use {}", known.join(", ")),
    };
    let message = format!("{name}: is not {what} of this request; {hint}");
    error::status(Reason::UnknownField, message, &[("field", name)])
}

pub(super) fn http_status(code: Code, reason: Reason) -> StatusCode {
    match (code, reason) {
        (_, Reason::EtagMismatch) => StatusCode::PRECONDITION_FAILED,
        (_, Reason::RequestIdReused) => StatusCode::UNPROCESSABLE_ENTITY,
        (_, Reason::DiskFull) => StatusCode::INSUFFICIENT_STORAGE,
        (_, Reason::NoCapacity) | (Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted, _) => {
            StatusCode::CONFLICT
        }
        (Code::InvalidArgument | Code::OutOfRange, _) => StatusCode::BAD_REQUEST,
        (Code::Unauthenticated, _) => StatusCode::UNAUTHORIZED,
        (Code::PermissionDenied, _) => StatusCode::FORBIDDEN,
        (Code::NotFound, _) => StatusCode::NOT_FOUND,
        (Code::ResourceExhausted, _) => StatusCode::TOO_MANY_REQUESTS,
        (Code::Unimplemented, _) => StatusCode::NOT_IMPLEMENTED,
        (Code::Unavailable | Code::Cancelled, _) => StatusCode::SERVICE_UNAVAILABLE,
        (Code::DeadlineExceeded, _) => StatusCode::GATEWAY_TIMEOUT,
        (Code::Ok | Code::Unknown | Code::Internal | Code::DataLoss, _) => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
