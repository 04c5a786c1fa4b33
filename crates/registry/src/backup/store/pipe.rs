//! A bounded channel between the thread that writes or reads a backup and the async transfer.

use std::io::{self, Read};

use bytes::Bytes;
use tokio::sync::mpsc;

/// The maximum number of chunks in the channel.
pub(super) const QUEUE_MAX: usize = 8;

/// Returns a callback that sends each chunk to the upload task.
pub(super) fn give(to: mpsc::Sender<Bytes>) -> impl FnMut(Vec<u8>) -> io::Result<()> {
    move |piece| {
        let sent = to.blocking_send(piece.into());
        sent.map_err(|_| io::Error::new(io::ErrorKind::BrokenPipe, "the upload has ended"))
    }
}

/// Adapts the downloaded chunks to `Read`.
pub(super) struct ChannelReader {
    from: mpsc::Receiver<io::Result<Bytes>>,
    piece: Bytes,
}

impl ChannelReader {
    pub(super) fn new(from: mpsc::Receiver<io::Result<Bytes>>) -> ChannelReader {
        ChannelReader { from, piece: Bytes::new() }
    }
}

impl Read for ChannelReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.piece.is_empty() {
            match self.from.blocking_recv() {
                Some(piece) => self.piece = piece?,
                None => return Ok(0),
            }
        }
        let taken = into.len().min(self.piece.len());
        into[..taken].copy_from_slice(&self.piece.split_to(taken));
        Ok(taken)
    }
}
