//! The two audit logs: the registry's log of changes, and the log of what happened in PostgreSQL.
//!
//! The registry's log has one record per change. The command that makes the change also writes the record, and the
//! records are chained by hash. Other modules add a record with [`append`] and check a chain with [`Verifier`].
//! Nothing here changes or removes a record.
//!
//! ```text
//! leaf  = SHA-256(0x00 | canonical bytes)
//! chain = SHA-256(0x02 | previous chain | leaf)          one chain for "fleet", and one for each tenant
//! ```
//!
//! `store` describes where PostgreSQL's records are kept, and searches both logs. `checkpoint` schedules the signed
//! checkpoints of both logs. `detail` defines the fixed text format in which records describe clones, exports and
//! change streams.

mod canonical;
mod chain;
pub mod checkpoint;
pub mod detail;
mod record;
pub mod retention;
pub mod store;

pub use canonical::decode;
pub(crate) use canonical::with_lengths;
pub use chain::{ChainBreak, Verifier};
pub use record::{Head, Record, RecordFields, Seed, append};
