//! The errors that can occur while restoring a server.

use std::io;

use reeve_storage::backup::pgbackrest;

const ERROR_CHARS_MAX: usize = 400;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the folder's path is too long for a socket, or has a comma or a double quote")]
    UnfitPath { bytes_max: usize },
    #[error("{folder} cannot be created")]
    NotCreated { folder: String, source: io::Error },
    #[error("{0} is not an unprivileged user on this machine")]
    UnfitUser(String),
    #[error("pgbackrest cannot be run: {0}")]
    NoPgbackrest(io::Error),
    #[error("the archive needs PostgreSQL {0}, which was not found")]
    NoPostgres(String),
    #[error("the archive cannot be decrypted, or its backup.info is damaged")]
    Unreadable,
    #[error("pgBackRest finds no base backup: {0}")]
    NoBaseBackup(String),
    #[error("a base backup is damaged: {0}")]
    Damaged(String),
    #[error("the archive has no commit after that time, or an earlier WAL segment is missing")]
    TimeNotReached,
    /// A file, a program or a statement failed.
    #[error("{0}")]
    Failed(String),
}

pub(crate) fn failed(why: impl ToString) -> Error {
    Error::Failed(why.to_string())
}

pub(crate) fn summary(error: &str) -> String {
    pgbackrest::summary(error, ERROR_CHARS_MAX)
}
