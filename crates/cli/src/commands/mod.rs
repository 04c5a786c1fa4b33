//! The commands of `reeve`. Each top-level command has a module with its arguments, its API calls and its output.
//!
//! A subcommand is in the module of its parent command. For example, `reeve group drain` is in `group`. Only `app` and
//! other commands import these modules.

pub(crate) mod alert;
pub(crate) mod allowed_host;
pub(crate) mod apply;
pub(crate) mod approval;
pub mod audit;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod ca;
pub(crate) mod cdc;
pub(crate) mod cluster;
pub(crate) mod completion;
pub(crate) mod compliance;
pub(crate) mod connection_file;
pub(crate) mod console;
pub(crate) mod context;
pub(crate) mod db_login;
pub(crate) mod debug;
pub mod demo;
pub mod dev;
pub(crate) mod doctor;
pub(crate) mod encryption;
pub(crate) mod enrollment_token;
pub(crate) mod explain;
pub(crate) mod group;
pub(crate) mod host;
pub(crate) mod integrity;
pub(crate) mod isolation;
pub(crate) mod key;
pub(crate) mod login;
pub(crate) mod maintain;
pub(crate) mod mask;
pub(crate) mod op;
pub(crate) mod policy;
pub(crate) mod pool;
pub(crate) mod principal;
pub(crate) mod psql;
pub(crate) mod query;
pub(crate) mod rebalance;
pub(crate) mod recover;
pub(crate) mod region;
pub(crate) mod repair;
pub(crate) mod resolve;
pub(crate) mod restore;
pub(crate) mod rollout;
pub(crate) mod schema;
pub(crate) mod secret;
pub(crate) mod session;
pub(crate) mod setup;
pub(crate) mod status;
pub(crate) mod tenant;
pub(crate) mod token;
mod token_file;
pub(crate) mod top;
pub(crate) mod url;
pub(crate) mod version;
#[cfg(test)]
mod view_tests;
pub(crate) mod webhook;
