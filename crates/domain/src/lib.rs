//! The registry's state machine and planners, as pure functions over plain values.
//!
//! ```text
//! Entry ──► apply ──► State ──► events (watch), record (audit log), retired (archive)
//! State + heartbeats + stamp ──► plan::* ──► decisions (what to propose, or why to wait)
//! ```
//! This crate has no clock, randomness, sockets, files or async. Time and new ids arrive inside the entry.

pub mod access;
pub mod access_policy;
pub mod agent_record;
pub mod alert;
pub mod allowed_hosts;
pub mod apply;
pub mod audit;
pub mod audit_store;
pub mod backup;
pub mod ca;
pub mod cdc;
pub mod checkpoint;
pub mod command;
pub mod compliance;
pub mod credential;
pub mod encryption;
pub mod entry;
pub mod erasure;
pub mod event;
pub mod group;
pub mod health;
pub mod identity;
pub mod integrity;
pub mod isolation;
pub mod keys;
pub mod lineage;
pub mod login;
pub mod maintenance;
pub mod mask;
pub mod migration;
pub mod operation;
pub mod plan;
pub mod policy;
pub mod redact;
pub mod refusal;
pub mod relocation;
pub mod replication;
pub mod request;
pub mod resolve;
pub mod restore;
pub mod schema;
pub mod state;
pub mod stored_text;
pub mod tenant;
pub mod usage;
pub mod version;
pub mod webhook;

pub use apply::{Applied, apply};
pub use command::{Answer, Command};
pub use entry::{Actor, Entry};
pub use event::Event;
pub use ids::{BackupId, Epoch, NodeId, OperationId, PlacementNumber, RequestId, Revision, Stamp, TenantId};
pub use operation::Operation;
pub use reeve_types::{digest, ids, secret, values};
pub use refusal::Refusal;
pub use resolve::Resolution;
pub use state::State;
pub use tenant::Tenant;
pub use version::Versions;
