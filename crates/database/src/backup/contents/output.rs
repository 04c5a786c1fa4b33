//! Hashes the rows that a `COPY` sends, and writes them to an archive's current block if there is one.

use futures::TryStreamExt;
use sqlx::PgConnection;
use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio::sync::Mutex;

use super::hash::Sum;
use crate::backup::archive::{self, END_OF_ROWS};
use crate::error::Error;
use crate::progress::Progress;

pub const PIECE_BYTES: usize = 256 << 10;

/// Where the rows go. Several sessions may use it at once.
pub(crate) struct Output<'a> {
    archive: Option<Mutex<&'a mut DuplexStream>>,
    progress: &'a Progress,
}

impl<'a> Output<'a> {
    /// Discards the rows after hashing them.
    pub(crate) fn none(progress: &'a Progress) -> Output<'a> {
        Output { archive: None, progress }
    }

    /// Starts the block with this id. End it with [`Output::finish`].
    pub(super) async fn block(
        archive: &'a mut DuplexStream,
        id: u32,
        progress: &'a Progress,
    ) -> Result<Output<'a>, Error> {
        archive.write_all(&archive::block_start(id)).await?;
        Ok(Output { archive: Some(Mutex::new(archive)), progress })
    }

    pub(crate) async fn copy(&self, session: &mut PgConnection, statement: &str) -> Result<Sum, Error> {
        let (mut sum, mut piece) = (Sum::default(), Vec::new());
        let mut rows = session.copy_out_raw(statement).await?;
        // PostgreSQL sends one message for each row.
        while let Some(row) = rows.try_next().await? {
            if sum.count.is_multiple_of(256) {
                self.progress.keep_alive();
            }
            sum.add_row(&row);
            if self.archive.is_some() {
                piece.extend_from_slice(&row);
                if piece.len() >= PIECE_BYTES {
                    self.write(&piece).await?;
                    piece.clear();
                }
            }
        }
        // An empty piece would end the block.
        if !piece.is_empty() {
            self.write(&piece).await?;
        }
        Ok(sum)
    }

    pub(super) async fn finish(self) -> Result<(), Error> {
        self.write(END_OF_ROWS).await?;
        self.write(&[]).await
    }

    async fn write(&self, piece: &[u8]) -> Result<(), Error> {
        if let Some(archive) = &self.archive {
            archive.lock().await.write_all(&archive::piece(piece)).await?;
        }
        Ok(())
    }
}
