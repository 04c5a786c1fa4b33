//! Tests of rotating credentials, passing them to other programs and keeping them secret.

pub(crate) mod config_export;
pub(crate) mod connect;
pub(crate) mod leaks;
pub(crate) mod logins;
pub(crate) mod pool;
pub(crate) mod rotation;
