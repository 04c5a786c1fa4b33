//! Parses libpq's connection strings and password file.

pub mod conninfo;
pub mod pgpass;
