//! Atomic file writes, encryption envelopes, and the object store (a folder or S3).
//!
//! `store` and `http_client` need the feature `object-store`, so that the client does not link an HTTP client.

pub mod envelope;
pub mod files;
#[cfg(feature = "object-store")]
pub mod http_client;
#[cfg(feature = "object-store")]
pub mod store;
