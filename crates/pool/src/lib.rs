//! Lets programs that use no Reeve client reach their tenants.
//!
//! [`connection_file`] writes each tenant's address and login to a file, and keeps the file up to date. [`pgbouncer`]
//! runs a PgBouncer that reads such a file.

pub mod connection_file;
pub mod pgbouncer;
