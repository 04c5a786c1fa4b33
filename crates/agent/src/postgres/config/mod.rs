//! PostgreSQL's configuration files and settings.

pub(super) mod files;
pub mod listen;
pub(crate) mod tuning;
