//! Damages a store on purpose, as a power cut, a flipped bit or another program would.

use reeve_domain::OperationId;

use super::Store;
use crate::archive::coverage::Coverage;
use crate::archive::{Change, block};

impl Store {
    /// Leaves a block behind that `known` does not know of, as a power cut does.
    pub fn leave_behind(&self, change: &Change) {
        let [block] = &block::pack([change]).unwrap()[..] else { panic!() };
        let key = block.first.to_be_bytes();
        let sealed = self.seal("blocks", &key, &block.bytes).unwrap();
        self.blocks.insert(key, sealed).unwrap();
    }

    /// Says of itself that it is laid out in another way.
    pub fn claim_layout(&self, layout: u32) {
        let known = Coverage { layout, ..Coverage::default() };
        self.know(known).unwrap();
        self.db.flush().unwrap();
    }

    /// Has sled write what it was given, as it does when a buffer is full.
    pub fn empty_buffers(&self) {
        self.db.flush().unwrap();
    }

    /// Loses an index entry as sled does: without a word.
    pub fn lose(&self, record: (&str, u64), operation: &OperationId) {
        self.audit.lose(record.0, record.1);
        self.operations.remove(operation.as_str()).unwrap().unwrap();
    }
}
