//! axum support: `TenantDb` as an extractor, and `Refused` as a response.

use axum::{
    body::Body,
    extract::FromRequestParts,
    response::{IntoResponse, Response},
};
use http::{StatusCode, request::Parts};

use super::rejection;
use crate::{Refused, TenantDb, trace::error};

impl<S: Sync> FromRequestParts<S> for TenantDb {
    type Rejection = StatusCode;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<TenantDb, StatusCode> {
        let found = parts.extensions.get::<TenantDb>().cloned();
        found.ok_or_else(|| {
            error!("a handler takes a TenantDb, but its route has no TenantLayer");
            StatusCode::INTERNAL_SERVER_ERROR
        })
    }
}

impl IntoResponse for Refused {
    fn into_response(self) -> Response {
        rejection::http(&self).map(Body::new)
    }
}
