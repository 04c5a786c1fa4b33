//! Log macros and spans, which compile to nothing without the feature `tracing`.
//!
//! ```text
//! request{tenant operation}       a handler at work for its tenant, behind a `TenantLayer`
//! resolve{tenant source}          debug: who was found, and who said so
//! pool{tenant access}             debug
//! ```
//! Tenants are named by their ids. Slugs and domains, which patients know them by, are in nothing that is logged.

#[cfg(not(feature = "tracing"))]
mod off;
#[cfg(feature = "tracing")]
mod on;

#[cfg(not(feature = "tracing"))]
pub(crate) use self::off::{Span, debug, error, info, warn};
#[cfg(feature = "tracing")]
pub(crate) use self::on::{Span, debug, error, info, warn};
