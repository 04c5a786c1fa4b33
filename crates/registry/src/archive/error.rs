//! The archive's errors.

use std::io;

use reeve_storage::files;

use reeve_consensus::damage::chain;
use reeve_consensus::release::NEXT;

/// What went wrong.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// Something is missing here and being fetched; another node may have it.
    #[error(
        "{what} {from} to {to} are missing on this node and being fetched; try another node, or retry later"
    )]
    Incomplete { what: String, from: u64, to: u64 },
    /// A value does not open, or is not what its key says; it is being fetched again.
    #[error("archived {what} is damaged on this node and being fetched; try another node, or retry later")]
    Damaged {
        what: String,
        /// In the block file; none when it is in the store's own.
        offset: Option<u64>,
    },
    /// The folder or a file of ours failed.
    #[error("archive: {what} failed")]
    Disk { what: &'static str, source: io::Error },
    /// The disk failed under a write or a flush, and what it has is not known.
    #[error("archive accepts no more writes because its disk has failed")]
    Failed(#[source] io::Error),
    /// The store failed.
    #[error("archive's store failed")]
    Store(#[from] sled::Error),
    /// The store panicked; it is being replaced.
    #[error("archive's store panicked and is being replaced: {0}")]
    Panicked(String),
    /// Less is there than was once durable.
    #[error("archive ends at revision {found}, but revision {durable} had been flushed to disk")]
    Short { found: u64, durable: u64 },
    /// An older program wrote it.
    #[error("archive has an older layout ({0})")]
    Earlier(u32),
    /// A newer program wrote it, and will find it as it left it.
    #[error("archive was written by a newer release")]
    Later(#[source] io::Error),
    /// A value could not be sealed or encoded.
    #[error("archive cannot encrypt a value: {0}")]
    Seal(String),
    /// It was not read whole yet since the node started: what is not found may have been lost.
    #[error(
        "this node has not finished checking its archive since it started; try another node, or retry later"
    )]
    Unchecked,
    /// The disk does not take what was handed in: what is not found may be among that.
    #[error("this node cannot write its archive; try another node, or retry later")]
    Behind,
    /// The node has started a moment ago.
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

    /// Whether another node may answer, or this one later.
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

    /// Whether the store as a whole cannot be trusted any more; a new one is begun.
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

    /// Whether the store failed in the middle of its work in a way that it will not come back from.
    pub(super) fn is_broken_store(&self) -> bool {
        match self {
            ArchiveError::Store(error) => !matches!(error, sled::Error::Io(_)),
            ArchiveError::Panicked(_) => true,
            _ => false,
        }
    }

    /// Whether the disk failed under it. sled takes nothing more after that until it is opened again, and of what a flush
    /// that failed left behind nobody knows.
    pub fn is_for_good(&self) -> bool {
        matches!(self, ArchiveError::Failed(_) | ArchiveError::Store(sled::Error::Io(_)))
            || files::has_failed(self)
    }

    /// Of the kind that ends a node for good.
    pub(super) fn later(layout: u32) -> ArchiveError {
        let why = format!("this program does not know its layout {layout}; {NEXT}");
        ArchiveError::Later(io::Error::new(io::ErrorKind::Unsupported, why))
    }

    pub(crate) fn damaged(what: impl Into<String>) -> ArchiveError {
        ArchiveError::Damaged { what: what.into(), offset: None }
    }
}

/// With the kind that the disk gave it: a full one may have room again.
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
