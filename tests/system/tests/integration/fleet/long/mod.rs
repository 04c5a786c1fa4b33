//! The parent module's tests that run only in the long tier.

mod advice;
mod checkpoints;
mod fleet_file;
mod hostile_settings;
mod integrity;
mod isolation;
mod load_history;
mod maintain;
mod maintenance;
mod offline;
mod replication;
mod schema;
mod urls;
mod waits;
