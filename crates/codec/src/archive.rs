//! Encodes and decodes the records of the archive, which is the registry's history of changes.
//!
//! The same encoding is used on disk, in a registry backup and between nodes.

use std::io;
use std::sync::Arc;

use reeve_domain::audit::Record;
use reeve_domain::{Applied, Event, Operation, Revision};
use rmp_serde::config::BytesMode;
use serde::{Deserialize, Serialize};

use crate::{DecodeError, Reader};

/// The data that the archive stores for one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    pub revision: Revision,
    pub events: Arc<[Event]>,
    pub record: Option<Arc<Record>>,
    pub retired: Vec<Operation>,
}

impl Change {
    /// The change that an applied entry made, or `None` if it changed nothing.
    pub fn of(applied: &Applied) -> Option<Change> {
        let record = Some(applied.record.clone()?);
        Some(Change {
            revision: applied.revision,
            events: applied.events.clone(),
            record,
            retired: applied.retired.clone(),
        })
    }
}

pub fn encode(change: &Change) -> io::Result<Vec<u8>> {
    crate::to_vec(change, BytesMode::Normal)
}

pub fn decode(bytes: &[u8]) -> Result<Change, DecodeError> {
    crate::read(bytes)
}

/// Decodes a sequence of changes. Fails if bytes are left over after the last change.
pub fn decode_all(bytes: &[u8]) -> Result<Vec<Change>, DecodeError> {
    // The reader does not expose its position, so append a nil to mark the end of the input. If the last change is
    // truncated, the marker is read as part of that change, and decoding fails.
    const NIL: u8 = 0xc0;
    let bytes = [bytes, &[NIL]].concat();
    let (mut reader, mut changes) = (Reader::from_read_ref(&bytes), Vec::new());
    while let Some(change) = Option::deserialize(&mut reader)? {
        changes.push(change);
    }
    crate::check_end(reader)?;
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sequence_of_changes_is_decoded_completely_or_refused() {
        let changes = [1, 2].map(|revision| Change {
            revision: Revision(revision),
            events: Arc::new([]),
            record: None,
            retired: Vec::new(),
        });
        let [first, second] = changes.each_ref().map(|change| encode(change).unwrap());
        let both = [&*first, &second].concat();
        assert_eq!(decode_all(&both).unwrap(), changes);
        for end in (1..both.len()).filter(|end| *end != first.len()) {
            assert!(decode_all(&both[..end]).is_err(), "cut at {end}");
        }
        for odd in [[0xc0], [0x93], [0]] {
            assert!(decode_all(&[&first[..], &odd].concat()).is_err(), "{odd:?}");
        }
    }
}
