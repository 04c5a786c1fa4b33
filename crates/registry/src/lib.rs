//! One registry node: a Raft group that keeps the roll of the fleet, and the doors to it.
//!
//! ```text
//! edge ──► policy ──► consensus ──► domain::apply ──► State ──► hub (watch)
//!            ▲            ▲                             └─────► archive (audit, operations, history)
//! pilot ─────┴────────────┘        authority signs, vault seals, node starts and stops all of it
//! ```

pub mod archive;
pub mod asks;
pub mod authority;
pub mod backup;
pub mod config;
pub mod descriptors;
pub mod edge;
pub mod fill;
pub mod found;
#[cfg(test)]
#[path = "../../domain/tests/integration/gold/mod.rs"]
mod gold;
pub mod http;
pub mod hub;
pub mod join;
pub mod node;
pub mod notify;
pub mod pilot;
pub mod policy;
pub mod recovery;
pub mod rejoin;

pub mod rooms;
pub mod scrub;
pub mod sink;
mod stop;
pub mod telemetry;
pub mod vault;

pub use rooms::Rooms;

/// Where `gold` finds its files, relative to this crate.
#[cfg(test)]
const GOLDEN_DIR: &str = "tests/golden";
