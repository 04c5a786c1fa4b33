//! Logical decoding: reads a database's changes from a replication slot, and writes them as events.
//!
//! ```text
//! slot ─► connection ─► pgoutput ─► changes (table, selection, outdated) ─► envelope (value) ─► batches
//! ```
//! `objects` installs the publications and event triggers that decoding needs. `polling` replaces the event triggers on
//! servers that cannot have them. Nothing here depends on where the events are sent.

pub mod changes;
pub mod connection;
pub mod envelope;
pub mod objects;
pub mod outdated;
pub mod pgoutput;
pub mod polling;
pub mod selection;
pub mod slots;
pub mod table;
pub mod value;

use crate::error::Error;

/// The `application_name` of a stream's sessions.
pub const APPLICATION_NAME: &str = "reeve-cdc";
/// A stream uses a temporary slot to resend tables. That slot's name is the name of the stream's slot plus this suffix.
pub const RESEND_SUFFIX: &str = "_resend";

/// Why a stream has stopped reading.
#[derive(Debug)]
pub enum Stop {
    /// The stream cannot continue from its position. The registry then starts a new generation, with a new snapshot.
    Gap(String),
    /// A new stream was refused, for example because its masking rules do not match the selected tables.
    Refused(Error),
    /// `wal_level` is too low, and PostgreSQL must restart to raise it.
    AwaitingRestart,
    Failed(Error),
}

impl<E: Into<Error>> From<E> for Stop {
    fn from(error: E) -> Stop {
        Stop::Failed(error.into())
    }
}
