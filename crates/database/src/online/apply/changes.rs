//! Merges the changes of one table into their net effect on each row.
//!
//! A row is tracked by the exact text of its key. This works even if an update changes the key to an equal value with
//! a different text, such as from `1.0` to `1.00`. PostgreSQL sends the old key whenever the key's bytes change.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes};

use super::catalog::Table;
use super::diverged;
use crate::cdc::pgoutput::{Malformed, Tuple};
use crate::error::Error;

/// The memory that a change uses in addition to its values.
const OVERHEAD_BYTES: usize = 256;

/// Values encoded like the elements of a PostgreSQL binary array. Each is a length, or -1 for NULL, followed by the
/// text.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Values(pub Bytes);

/// The net change to one row.
#[derive(Default)]
pub(super) struct Change {
    /// The row's current key in the target database. `None`: the row is new.
    pub old: Option<Values>,
    /// The row's new values. `None`: the row is deleted.
    pub new: Option<Values>,
    /// The positions in `new` where the target database keeps its current value. These are unchanged TOAST values,
    /// which the source does not send.
    pub kept: Vec<usize>,
    pub has_same_key: bool,
    /// The index in [`Changes::all`] of another row with the same key. Only `REPLICA IDENTITY FULL` allows such
    /// duplicates.
    pub duplicate: Option<usize>,
}

pub(super) struct Changes {
    pub table: Arc<Table>,
    pub all: Vec<Change>,
    /// Maps a row's new key to the row's index in `all`. Deleted rows have no entry.
    present: HashMap<Values, usize>,
}

impl Changes {
    pub(super) fn new(table: Arc<Table>) -> Changes {
        Changes { table, all: Vec::new(), present: HashMap::new() }
    }

    /// Adds an insert, an update or a delete. Returns an estimate of the additional memory used.
    pub(super) fn add(&mut self, old: Option<&Tuple<'_>>, new: Option<&Tuple<'_>>) -> Result<usize, Error> {
        let table = &*self.table;
        if old.iter().chain(&new).any(|tuple| tuple.values.len() != table.width) {
            return Err(Malformed.into());
        }
        let mut bytes = OVERHEAD_BYTES;
        let mut earlier = None;
        let mut old_key = None;
        if let Some(old) = old {
            let lacks_value = old.unchanged.iter().any(|field| table.key_fields.contains(field));
            if lacks_value || !table.is_full && table.key_fields.is_empty() {
                let why = "the source sent a change without the row's key";
                return Err(diverged(&table.definition.label, why));
            }
            let key = Values::of(table.key_fields.iter().map(|field| old.values[*field]));
            bytes += key.0.len();
            earlier = self.present.remove(&key);
            if let Some(duplicate) = earlier.and_then(|at| self.all[at].duplicate) {
                self.present.insert(key.clone(), duplicate);
            }
            old_key = Some(key);
        }
        let at = earlier.unwrap_or(self.all.len());
        if earlier.is_none() {
            self.all.push(Change { old: old_key, ..Change::default() });
        }
        let change = &mut self.all[at];
        let Some(new) = new else {
            change.new = None;
            return Ok(bytes);
        };

        // The new tuple omits unchanged TOAST values. If such a value is part of the key, take it from the old tuple.
        let sent = |field: usize| match new.unchanged.contains(&field) {
            false => Some(new.values[field]),
            true => old.filter(|_| table.key_fields.contains(&field)).map(|old| old.values[field]),
        };
        let former = change.new.take().filter(|_| !new.unchanged.is_empty());
        let former: Vec<Option<&[u8]>> = former.iter().flat_map(Values::each).collect();
        let (mut row, mut kept) = (Vec::with_capacity(table.row_fields.len()), Vec::new());
        for (place, field) in table.row_fields.iter().enumerate() {
            let merged = || former.get(place).copied().filter(|_| !change.kept.contains(&place));
            let value = sent(*field).map(|value| value.map(str::as_bytes)).or_else(merged);
            kept.extend(value.is_none().then_some(place));
            row.push(value.flatten());
        }
        if change.old.is_none() && !kept.is_empty() {
            return Err(Malformed.into());
        }
        let row = Values::of(row.into_iter());
        let key = match table.is_full {
            true => row.clone(),
            false => Values::of(table.key_fields.iter().map(|field| sent(*field).flatten())),
        };
        bytes += row.0.len() + if table.is_full { 0 } else { key.0.len() };
        change.has_same_key = change.old.as_ref() == Some(&key);
        (change.new, change.kept) = (Some(row), kept);
        change.duplicate = self.present.insert(key, at);
        Ok(bytes)
    }
}

impl Values {
    fn of<T: AsRef<[u8]>>(values: impl Iterator<Item = Option<T>> + Clone) -> Values {
        let length = |value: Option<T>| 4 + value.map_or(0, |value| value.as_ref().len());
        let mut bytes = Vec::with_capacity(values.clone().map(length).sum());
        for value in values {
            let value = value.as_ref().map(T::as_ref);
            bytes.put_i32(value.map_or(-1, |value| value.len() as i32));
            bytes.put_slice(value.unwrap_or_default());
        }
        Values(bytes.into())
    }

    pub(super) fn each(&self) -> impl Iterator<Item = Option<&[u8]>> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk::<4>()?;
            let length = usize::try_from(i32::from_be_bytes(*length)).ok();
            let (value, after) = after.split_at_checked(length.unwrap_or(0))?;
            rest = after;
            Some(length.map(|_| value))
        })
    }
}
