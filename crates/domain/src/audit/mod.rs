//! The audit log: one record per change, written by the same command and chained by hash.
//!
//! ```text
//! leaf  = SHA-256(0x00 | canonical bytes)
//! chain = SHA-256(0x02 | previous chain | leaf)          one chain per shard: "fleet", and each tenant
//! ```
//! There is deliberately no way to change or remove a record.

mod canonical;
mod chain;
pub mod checkpoint;
mod object_hash;
mod record;
pub mod store;
mod summary;

pub use canonical::decode;
pub(crate) use canonical::with_lengths;
pub use chain::{ChainBreak, Verifier};
pub(crate) use object_hash::object;
pub use record::{Head, Record, RecordFields, Seed, append};
pub(crate) use summary::summarize;
