//! The errors of an import with `--follow`, which replicates changes from a live source database.

use std::io;
use std::time::Duration;

use super::UrlError;

/// An error from the caller's code. The import returns it unchanged.
pub type CallerError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error("the server has no such database")]
    NoDatabase,
    #[error("another command is reopening this database")]
    GoingBack,
    #[error("cannot connect to {host} port {port}")]
    Connect { host: String, port: u16, why: String, has_password: bool },
    #[error(
        "the URL points to a connection pooler, such as PgBouncer, which cannot carry replication or end sessions"
    )]
    Pooler,
    /// The source database is closed. `reopening` holds the statements that would reopen it.
    #[error("the database is closed, perhaps by the switch of an earlier import")]
    Closed { reopening: String },
    #[error("the source runs PostgreSQL {major}, but {oldest} or later is needed")]
    SourceTooOld { major: i32, oldest: i32 },
    /// Another import is running. Its sessions have this application name.
    #[error("another import of this database is still running")]
    StillRunning { application_name: &'static str },
    /// A statement failed. Holds PostgreSQL's message.
    #[error("a statement failed on the source")]
    Statement(String),
    #[error("{}: {}", .0.code(), .0)]
    Database(reeve_database::Error),
    /// Every attempt to start `pg_dump` was blocked, because another session was waiting to lock a table.
    #[error("the dump cannot begin")]
    Locked { attempts: u32 },
    /// The source retains too much WAL. Holds the number of retained bytes.
    #[error("the source retained more WAL for the import than the limit allows")]
    RetainedWal(u64),
    #[error("cannot listen on a loopback port")]
    Listen(#[source] io::Error),
    #[error("the connection to the agent was lost")]
    AgentLost,
    #[error("{operation} is being undone")]
    Undoing { operation: String, reason: String },
    #[error("the tenant did not become active within --max-pause")]
    PauseTooLong,
    #[error("the operation has not advanced for {0:?}")]
    Stalled(Duration),
    #[error("{0}")]
    Caller(CallerError),
}
