//! Log macros and spans, which compile to nothing without the feature `tracing`.
//!
//! ```text
//! request{tenant operation}       covers a handler that is wrapped in a `TenantLayer`
//! resolve{tenant source}          covers a tenant lookup, at debug level; `source` is where the result came from
//! pool{tenant access}             covers a request for a pool, at debug level
//! ```
//! Logs name tenants by id. Slugs and domains would reveal the customer's name, so they are never logged.

#[cfg(not(feature = "tracing"))]
mod off;
#[cfg(feature = "tracing")]
mod on;

#[cfg(not(feature = "tracing"))]
pub(crate) use self::off::{Span, debug, error, info, warn};
#[cfg(feature = "tracing")]
pub(crate) use self::on::{Span, debug, error, info, warn};
