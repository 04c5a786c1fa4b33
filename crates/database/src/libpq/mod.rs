//! Reads what users already have for libpq: connection strings and the password file.

pub mod conninfo;
pub mod pgpass;
