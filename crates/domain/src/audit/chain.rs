//! Verifies an audit chain offline: encoding, order, hashes and timestamps.

use crate::audit::canonical::{DecodeError, decode};
use crate::audit::record::{self, Head, Record, RecordFields};
use crate::ids::{Revision, Stamp};

/// Where and how a chain is broken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainBreak {
    /// A record is missing, duplicated or out of order.
    #[error("shard {shard}: found record {got} where {expected} was expected")]
    Gap {
        shard: String,
        /// The expected sequence number.
        expected: u64,
        /// The sequence number that was found.
        got: u64,
    },
    /// A record's bytes do not match its stored hash.
    #[error("shard {shard}: record {sequence} was changed (its {what} does not match)")]
    Changed {
        shard: String,
        /// The record's sequence number.
        sequence: u64,
        /// The check that failed.
        what: &'static str,
    },
    /// The bytes cannot be decoded as a record.
    #[error("shard {shard}: record {sequence}: {error}")]
    Unreadable {
        shard: String,
        /// The record's sequence number.
        sequence: u64,
        error: DecodeError,
    },
    /// The chain does not end at the expected head.
    #[error("shard {shard}: ends at record {got}, but its head is at {expected}")]
    Tail {
        shard: String,
        /// The sequence number of the expected head.
        expected: u64,
        /// The sequence number of the last verified record.
        got: u64,
    },
}

/// Reads one shard's records in order and reports where the hash chain breaks. The audit log has one shard for each
/// tenant and one for the fleet, and each shard has its own chain.
#[derive(Clone, Debug)]
pub struct Verifier {
    shard: String,
    head: Head,
    stamp: Stamp,
    revision: Revision,
}

impl Verifier {
    /// Begins at the first record of a shard.
    pub fn new(shard: &str) -> Verifier {
        Verifier { shard: shard.to_owned(), head: Head::default(), stamp: Stamp(0), revision: Revision(0) }
    }

    /// Begins after `head`, which is trusted without a check.
    pub fn after(shard: &str, head: Head) -> Verifier {
        Verifier { head, ..Verifier::new(shard) }
    }

    /// Checks the next record and returns its fields.
    pub fn check(&mut self, record: &Record) -> Result<RecordFields, ChainBreak> {
        let shard = self.shard.clone();
        let expected = self.head.sequence.saturating_add(1);
        if record.sequence != expected || record.shard != shard {
            return Err(ChainBreak::Gap { shard, expected, got: record.sequence });
        }
        let sequence = record.sequence;
        let changed = |what| ChainBreak::Changed { shard: shard.clone(), sequence, what };
        if record::leaf(&record.canonical) != record.leaf {
            return Err(changed("leaf hash"));
        }
        if record.previous != self.head.chain {
            return Err(changed("previous hash"));
        }
        if record::chain(&record.previous, &record.leaf) != record.chain {
            return Err(changed("chain hash"));
        }
        let shown = decode(&record.canonical).map_err(|error| ChainBreak::Unreadable {
            shard: shard.clone(),
            sequence,
            error,
        })?;
        let own = shown.shard == shard && shown.sequence == sequence && shown.previous == record.previous;
        if !own {
            return Err(changed("position"));
        }
        if shown.stamp < self.stamp || shown.revision < self.revision {
            return Err(changed("time"));
        }
        (self.stamp, self.revision) = (shown.stamp, shown.revision);
        self.head = Head { sequence, chain: record.chain };
        Ok(shown)
    }

    /// The last record that passed verification.
    pub fn head(&self) -> Head {
        self.head
    }

    /// Checks that the chain ends at `head`, which the caller obtained from another source.
    pub fn finish(self, head: &Head) -> Result<(), ChainBreak> {
        if self.head != *head {
            return Err(ChainBreak::Tail {
                shard: self.shard,
                expected: head.sequence,
                got: self.head.sequence,
            });
        }
        Ok(())
    }
}
