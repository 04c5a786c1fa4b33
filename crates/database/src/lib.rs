//! Everything that Reeve does in PostgreSQL through a connection.
//!
//! A [`Server`] describes how to connect to a PostgreSQL server, and what the admin account can do there. Each feature
//! is a function or a small type that borrows a `Server`. Nothing here reads the data directory or looks at the
//! server's processes; `reeve-host` does that.

pub mod acting;
pub mod admission;
pub mod adoption;
pub mod advice;
pub mod agent_schema;
pub mod backup;
pub mod cdc;
pub mod conninfo;
mod conversion;
pub mod error;
pub mod foreign_slots;
pub mod freeze;
pub mod identifiers;
pub mod integrity;
pub mod isolation;
pub mod logins;
pub mod maintenance;
pub mod marks;
pub mod mask;
pub mod mutant;
pub mod online;
pub mod profile;
pub mod progress;
pub mod provision;
mod publications;
pub mod redact;
mod release_0_2;
pub mod repair;
pub mod roles;
pub mod schema;
pub mod scram;
pub mod scratch_tenant;
pub mod sequence_positions;
mod sequences;
pub mod server;
pub mod settings_change;
pub mod shared;
pub mod sql;
pub mod statistics;
pub mod tenant;
pub mod usage;

pub use self::error::{Error, sqlstate_of};
pub use self::server::capabilities::Capability;
pub use self::server::{Server, Statement};
