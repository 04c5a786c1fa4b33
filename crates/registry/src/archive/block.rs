//! Packs the changes of consecutive revisions into blocks, so that the archive holds fewer, larger values.

use reeve_codec::archive as codec;

use super::{ArchiveError, Change};

/// The size at which a new block is started. It is small, because reading one record decrypts the record's whole block.
const BYTES_MAX: usize = 6 << 10;

/// The encoded changes of consecutive revisions, concatenated. A block is the unit of encryption.
#[derive(Debug, Default)]
pub(super) struct Block {
    pub first: u64,
    pub last: u64,
    pub bytes: Vec<u8>,
}

/// Packs changes in ascending order of their revisions.
pub(super) fn pack<'a>(changes: impl IntoIterator<Item = &'a Change>) -> Result<Vec<Block>, ArchiveError> {
    let mut blocks: Vec<Block> = Vec::new();
    for change in changes {
        let revision = change.revision.0;
        let encoded = codec::encode(change).map_err(|e| ArchiveError::Seal(e.to_string()))?;
        match blocks.last_mut() {
            Some(block) if block.last + 1 == revision && block.bytes.len() + encoded.len() <= BYTES_MAX => {
                block.last = revision;
                block.bytes.extend(&encoded);
            }
            _ => {
                let mut bytes = Vec::with_capacity(BYTES_MAX);
                bytes.extend(&encoded);
                blocks.push(Block { first: revision, last: revision, bytes });
            }
        }
    }
    Ok(blocks)
}

/// Decodes a block. Returns `None` unless it holds consecutive revisions that start at `first`.
pub(super) fn unpack(first: u64, bytes: &[u8]) -> Option<Vec<Change>> {
    let changes = codec::decode_all(bytes).ok()?;
    let in_order = (first..).zip(&changes).all(|(revision, change)| change.revision.0 == revision);
    (in_order && !changes.is_empty()).then_some(changes)
}

#[cfg(test)]
mod tests {
    use reeve_domain::{Event, Revision};

    use super::*;

    fn change(revision: u64, events: usize) -> Change {
        Change {
            revision: Revision(revision),
            events: vec![Event::Node; events].into(),
            record: None,
            retired: Vec::new(),
        }
    }

    #[test]
    fn a_block_holds_consecutive_revisions_up_to_a_size_limit() {
        let changes: Vec<Change> = [1, 2, 3, 7, 8].map(|revision| change(revision, 1)).into();
        let blocks = pack(&changes).unwrap();
        let runs: Vec<_> = blocks.iter().map(|block| (block.first, block.last)).collect();
        assert_eq!(runs, [(1, 3), (7, 8)]);
        assert_eq!(unpack(1, &blocks[0].bytes).unwrap(), changes[..3]);
        assert_eq!(unpack(2, &blocks[0].bytes), None, "the block starts at revision 1");
        assert_eq!(unpack(1, &blocks[0].bytes[1..]), None);
        assert_eq!(unpack(1, &[]), None);

        let large: Vec<Change> = (1..=3).map(|revision| change(revision, 1_000)).collect();
        let sizes: Vec<usize> = pack(&large).unwrap().iter().map(|block| block.bytes.len()).collect();
        assert_eq!(sizes.len(), 3, "{sizes:?}");
    }
}
