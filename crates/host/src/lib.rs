//! Runs one PostgreSQL instance on this machine: its process, files, replication, WAL archive and log.
//!
//! A [`Host`] holds the components that manage the instance, and a `reeve_database::Server` for running SQL. The
//! modules `replication`, `pitr`, `admission` and `reconfigure` are built on `Host`, as are the checks in `integrity`
//! and `isolation`.

pub mod admission;
pub mod audit_log;
pub mod audit_watch;
pub mod catalog_edits;
pub mod config_files;
pub mod desired_logins;
pub mod disk;
pub mod encryption;
pub mod failpoint;
pub mod guard;
pub mod handle;
pub mod hba;
pub mod installation;
pub mod integrity;
pub mod isolation;
pub mod liveness;
pub mod lock_watchdog;
pub mod logged_errors;
pub mod members;
pub mod mode;
pub mod outcome;
pub mod pitr;
pub mod postmaster;
pub mod reconfigure;
#[cfg(test)]
mod release_data;
pub mod replication;
pub mod round_robin;
pub mod sessions;
pub mod store;
pub mod stream_cleanup;
pub mod streams;
pub mod supervisor;
pub mod tasks;
pub mod tuning;

pub use self::handle::Host;
pub use self::installation::settings::{HostSettings, TlsFiles};
pub use self::mode::Mode;
