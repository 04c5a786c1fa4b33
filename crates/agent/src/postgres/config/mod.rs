//! PostgreSQL's configuration files and settings.

pub(crate) mod files;
pub mod listen;
pub(crate) mod tuning;
