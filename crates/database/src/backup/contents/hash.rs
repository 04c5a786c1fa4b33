//! Hashes large objects, and rows in `COPY`'s text format. The result does not depend on the order of the rows or
//! objects.
//!
//! The hash detects only accidental damage. Tampering is detected by the backup store's encryption.

use std::hash::Hasher;

use reeve_storage::backup::Digest;
use siphasher::sip128::{Hasher128, SipHasher13};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sum {
    pub(crate) count: u64,
    hashes: u128,
}

impl Sum {
    /// Adds one row, with its line feed.
    pub(crate) fn add_row(&mut self, row: &[u8]) {
        self.add(SipHasher13::new().hash(row).as_u128());
    }

    /// Adds complete rows. With `fields`, only those fields of each row are hashed, in that order.
    pub(in crate::backup) fn add_rows(&mut self, rows: &[u8], fields: Option<&[usize]>) {
        let mut start = 0;
        for end in memchr::memchr_iter(b'\n', rows) {
            match fields {
                None => self.add_row(&rows[start..=end]),
                Some(fields) => {
                    let all: Vec<&[u8]> = rows[start..end].split(|byte| *byte == b'\t').collect();
                    let chosen: Vec<&[u8]> = fields.iter().filter_map(|at| all.get(*at).copied()).collect();
                    let mut row = chosen.join(&b'\t');
                    row.push(b'\n');
                    self.add_row(&row);
                }
            }
            start = end + 1;
        }
    }

    pub(in crate::backup) fn add_large_object(&mut self, object: &LargeObject) {
        self.add(object.0.finish128().as_u128());
    }

    pub(in crate::backup) fn digest(self) -> Digest {
        Digest { count: self.count, hash: format!("{:032x}", self.hashes) }
    }

    fn add(&mut self, hash: u128) {
        self.count += 1;
        self.hashes = self.hashes.wrapping_add(hash);
    }
}

impl std::ops::AddAssign for Sum {
    fn add_assign(&mut self, other: Sum) {
        self.count += other.count;
        self.hashes = self.hashes.wrapping_add(other.hashes);
    }
}

impl std::iter::Sum for Sum {
    fn sum<I: Iterator<Item = Sum>>(sums: I) -> Sum {
        let mut total = Sum::default();
        sums.for_each(|sum| total += sum);
        total
    }
}

pub(in crate::backup) struct LargeObject(SipHasher13);

impl LargeObject {
    pub(in crate::backup) fn new(oid: u32) -> LargeObject {
        LargeObject(SipHasher13::new_with_keys(oid.into(), 0))
    }

    pub(in crate::backup) fn write(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(rows: &str, fields: Option<&[usize]>) -> Sum {
        let mut sum = Sum::default();
        sum.add_rows(rows.as_bytes(), fields);
        sum
    }

    #[test]
    fn the_hash_depends_on_values_but_not_on_row_or_column_order() {
        let expected = sum("1\ta\n2\tb\n", None);
        assert_eq!(sum("2\tb\n1\ta\n", None), expected);
        assert_eq!(sum("b\tx\t2\na\ty\t1\n", Some(&[2, 0])), expected);
        assert_ne!(sum("1\tb\n2\ta\n", None), expected);
        assert_ne!(sum("1\ta\n1\ta\n", None), sum("2\tb\n2\tb\n", None));
    }

    /// Stored backups hold these hashes. If the hash function changed, those backups would fail verification.
    #[test]
    fn the_hash_of_a_row_never_changes() {
        assert_eq!(sum("1\tLan\n", None).digest().hash, "87fc0e3ff0bc2127c29789338d7c2301");
    }
}
