//! Tests how credentials are rotated, passed to other programs and kept secret.

pub(crate) mod config_export;
pub(crate) mod connect;
pub(crate) mod leaks;
pub(crate) mod logins;
mod long;
pub(crate) mod pool;
pub(crate) mod revocation;
pub(crate) mod rotation;
