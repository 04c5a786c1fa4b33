//! The registry's state machine and planners, as pure functions over plain values.
//!
//! ```text
//! Entry ──► apply ──► State ──► events (watch), record (audit log), retired (archive)
//! State + heartbeats + stamp ──► planners ──► decisions (what to propose, or why to wait)
//! ```
//! This crate has no clock, randomness, sockets, files or async. Time and new ids arrive inside the entry.
//!
//! Each module below covers one subject. `tests/architecture` lists the allowed dependencies between them.

pub mod access;
pub mod audit;
pub mod backup;
pub mod cluster;
pub mod compliance;
pub mod group;
pub mod machine;
pub mod monitoring;
pub mod relocation;
pub mod schema;
pub mod stream;
pub mod takeover;
pub mod tenant;

pub use cluster::version::Versions;
pub use ids::{BackupId, Epoch, NodeId, OperationId, PlacementNumber, RequestId, Revision, Stamp, TenantId};
pub use machine::apply::{Applied, apply};
pub use machine::command::{Answer, Command};
pub use machine::entry::{Actor, Entry};
pub use machine::event::Event;
pub use machine::operation::Operation;
pub use machine::refusal::Refusal;
pub use machine::state::State;
pub use reeve_types::{backoff, consequence, digest, ids, secret, text, values};
pub use tenant::Tenant;
pub use tenant::resolve::Resolution;
