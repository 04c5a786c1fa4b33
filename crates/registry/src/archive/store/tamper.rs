//! Test helpers that damage the archive's `Store`. They simulate a power cut, a flipped bit, or a write by another
//! program.

use reeve_domain::OperationId;

use super::Store;
use crate::archive::coverage::Coverage;
use crate::archive::{Change, block};

impl Store {
    /// Writes a block without marking its revision as present. A power cut can leave the store in this state.
    pub fn leave_behind(&self, change: &Change) {
        let [block] = &block::pack([change]).unwrap()[..] else { panic!() };
        let key = block.first.to_be_bytes();
        let sealed = self.seal("blocks", &key, &block.bytes).unwrap();
        self.blocks.insert(key, sealed).unwrap();
    }

    /// Stores a different layout number.
    pub fn claim_layout(&self, layout: u32) {
        let known = Coverage { layout, ..Coverage::default() };
        self.know(known).unwrap();
        self.db.flush().unwrap();
    }

    /// Makes sled write out its buffers. In production, sled does this by itself when a buffer is full.
    pub fn empty_buffers(&self) {
        self.db.flush().unwrap();
    }

    /// Simulates silent data loss in sled by deleting index entries.
    pub fn lose(&self, record: (&str, u64), operation: &OperationId) {
        self.audit.lose(record.0, record.1);
        self.operations.remove(operation.as_str()).unwrap().unwrap();
    }
}
