//! Tests of the middleware that finds a request's tenant.

pub(crate) mod interceptor;
pub(crate) mod layer;
