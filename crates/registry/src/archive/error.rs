//! The archive's errors. "The store" here means `Store`, the sled database and block file that hold the archive.

use std::io;

use reeve_storage::files;

use reeve_consensus::damage::chain;
use reeve_consensus::release::NEXT;

/// An error from the archive.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// A range is missing on this node and is being fetched. Another node may have it.
    #[error(
        "{what} {from} to {to} are missing on this node and being fetched; try another node, or retry later"
    )]
    Incomplete { what: String, from: u64, to: u64 },
    /// A value cannot be decrypted, or does not match its key. It is being fetched again.
    #[error("archived {what} is damaged on this node and being fetched; try another node, or retry later")]
    Damaged {
        what: String,
        /// The offset in the block file, or `None` if the damage is in sled's files.
        offset: Option<u64>,
    },
    /// An I/O error on the archive's folder, or on a file that sled does not manage.
    #[error("archive: {what} failed")]
    Disk { what: &'static str, source: io::Error },
    /// A write or flush failed, so the contents of the disk are unknown.
    #[error("archive accepts no more writes because its disk has failed")]
    Failed(#[source] io::Error),
    /// The store failed.
    #[error("archive's store failed")]
    Store(#[from] sled::Error),
    /// The store panicked; it is being replaced.
    #[error("archive's store panicked and is being replaced: {0}")]
    Panicked(String),
    /// The store has lost data. It ends at revision `found`, although the later revision `durable` had been flushed.
    #[error("archive ends at revision {found}, but revision {durable} had been flushed to disk")]
    Short { found: u64, durable: u64 },
    /// The archive has an obsolete layout.
    #[error("archive has an older layout ({0})")]
    Earlier(u32),
    /// A newer release wrote the archive. The archive is left untouched, so that the newer release can still open it.
    #[error("archive was written by a newer release")]
    Later(#[source] io::Error),
    /// A value could not be encrypted or encoded.
    #[error("archive cannot encrypt a value: {0}")]
    Seal(String),
    /// A lookup found nothing, but the result is not reliable. The first integrity check since startup has not
    /// finished, so this node may have lost the item without noticing.
    #[error(
        "this node has not finished checking its archive since it started; try another node, or retry later"
    )]
    Unchecked,
    /// A lookup found nothing, but writes are failing. The item may still be in memory, waiting to be written.
    #[error("this node cannot write its archive; try another node, or retry later")]
    Behind,
    /// The node has just started, and the store is not open yet.
    #[error("this node is still opening its archive; try another node, or retry later")]
    Opening,
    /// The node is stopping.
    #[error("archive has stopped")]
    Stopped,
}

impl ArchiveError {
    pub(super) fn disk(what: &'static str) -> impl FnOnce(io::Error) -> ArchiveError {
        move |source| ArchiveError::Disk { what, source }
    }

    /// Whether a retry may succeed, later or on another node.
    pub fn passes(&self) -> bool {
        matches!(
            self,
            ArchiveError::Incomplete { .. }
                | ArchiveError::Damaged { .. }
                | ArchiveError::Unchecked
                | ArchiveError::Behind
                | ArchiveError::Opening
        )
    }

    /// Whether the store can no longer be trusted, and must be replaced with a new one.
    pub(super) fn is_distrust(&self) -> bool {
        match self {
            ArchiveError::Store(error) => !matches!(error, sled::Error::Io(_)),
            ArchiveError::Panicked(_)
            | ArchiveError::Damaged { .. }
            | ArchiveError::Short { .. }
            | ArchiveError::Earlier(_) => true,
            ArchiveError::Incomplete { .. }
            | ArchiveError::Later(_)
            | ArchiveError::Disk { .. }
            | ArchiveError::Failed(_)
            | ArchiveError::Seal(_)
            | ArchiveError::Behind
            | ArchiveError::Unchecked
            | ArchiveError::Opening
            | ArchiveError::Stopped => false,
        }
    }

    /// Whether the store is beyond repair, because sled panicked or returned an error other than an I/O error.
    pub(super) fn is_broken_store(&self) -> bool {
        match self {
            ArchiveError::Store(error) => !matches!(error, sled::Error::Io(_)),
            ArchiveError::Panicked(_) => true,
            _ => false,
        }
    }

    /// Whether this is a permanent disk failure. After a failed write, sled accepts no writes until it is reopened.
    /// After a failed flush, the contents of the disk are unknown.
    pub fn is_for_good(&self) -> bool {
        matches!(self, ArchiveError::Failed(_) | ArchiveError::Store(sled::Error::Io(_)))
            || files::has_failed(self)
    }

    /// The error for a layout from a newer release. It has the kind `Unsupported`, which makes the node stop
    /// permanently.
    pub(super) fn later(layout: u32) -> ArchiveError {
        let why = format!("this program does not know its layout {layout}; {NEXT}");
        ArchiveError::Later(io::Error::new(io::ErrorKind::Unsupported, why))
    }

    pub(crate) fn damaged(what: impl Into<String>) -> ArchiveError {
        ArchiveError::Damaged { what: what.into(), offset: None }
    }
}

/// Keeps the original `ErrorKind`, so that callers can recognise a full disk, which may be temporary.
impl From<ArchiveError> for io::Error {
    fn from(error: ArchiveError) -> io::Error {
        let kind = match &error {
            ArchiveError::Disk { source, .. }
            | ArchiveError::Failed(source)
            | ArchiveError::Later(source)
            | ArchiveError::Store(sled::Error::Io(source)) => source.kind(),
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, chain(&error))
    }
}
