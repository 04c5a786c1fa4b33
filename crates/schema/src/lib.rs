//! Reads migration folders in the layouts of common migration tools. Splits each file into statements the way psql
//! does.
//!
//! [`Folder::read`] finds and checks the files of a folder. [`Migration::parse`] makes the same per-file checks on
//! files that were stored elsewhere. The CLI and the servers also use [`lexer`], [`redact`] and [`pg_dump`] directly.
//! This crate never connects to a database.

pub mod applied;
mod atlas;
pub mod callbacks;
pub mod chunks;
pub mod comparison;
mod data_loss;
mod error;
mod file;
mod flyway;
mod folder;
pub mod history;
mod layout;
mod migration;
mod notes;
mod number_conflicts;
pub mod pg_dump;
mod placeholders;
pub mod roles;
mod sections;
mod setup;
mod sql;
pub mod squash;
pub mod tool_lock;
mod tools_tables;
pub mod unfinished;
mod version_number;

pub use error::Error;
pub use file::File;
pub use folder::{Folder, Options};
pub use layout::Layout;
pub use migration::{Kind, Migration};
pub use setup::{Grants, Setup, WithoutPolicies};
pub use sql::{
    Action, Container, Extension, Harm, Interruption, Mapped, Removal, RoleNote, RoutineGrants, STATISTICS,
    Script, Statement, Unit, Warning, lexer, lint, map_roles, redact, split, syntax_errors,
    without_internal_options,
};
pub use tools_tables::is_tools_table;

/// Limits on the contents of one folder, including its down scripts and seeds.
pub mod limits {
    pub const FILES_MAX: usize = 5_000;
    pub const FILE_BYTES_MAX: u64 = 64 << 20;
    pub const FOLDER_BYTES_MAX: u64 = 128 << 20;
}
