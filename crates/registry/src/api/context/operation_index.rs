//! An index that sorts operations newest first, so that a page of a listing can start at any key. The index is updated
//! from State on each use.
//!
//! ```text
//! last indexed State ─► diff with the current State ─► update the sorted keys ─► read one page
//! ```

use std::cmp::Reverse;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use imbl::{OrdMap, OrdSet};
use parking_lot::Mutex;
use reeve_domain::{Operation, OperationId, Stamp};

type Operations = OrdMap<OperationId, Arc<Operation>>;

/// An operation's position in a listing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OperationSortKey(Reverse<Stamp>, OperationId);

impl OperationSortKey {
    pub(crate) fn of(operation: &Operation) -> OperationSortKey {
        OperationSortKey(Reverse(operation.created), operation.id.clone())
    }

    /// Parses the format that `Display` writes.
    pub(crate) fn parse(text: &str) -> Result<OperationSortKey, &'static str> {
        let key = text.split_once('/').and_then(|(created, id)| {
            let created = u64::MAX - created.parse::<u64>().ok()?;
            Some(OperationSortKey(Reverse(Stamp(created)), OperationId::parse(id).ok()?))
        });
        key.ok_or("does not belong to a listing of operations")
    }
}

impl fmt::Display for OperationSortKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OperationSortKey(Reverse(created), id) = self;
        write!(f, "{:020}/{id}", u64::MAX - created.0)
    }
}

/// The sort order of the operations that were last indexed. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct OperationIndex(Arc<Mutex<IndexState>>);

#[derive(Default)]
struct IndexState {
    of: Operations,
    order: OrdSet<OperationSortKey>,
}

impl OperationIndex {
    /// Returns the sorted keys of `operations`. The cost is proportional to the number of changes since the last call.
    pub(crate) fn of(&self, operations: &Operations) -> OrdSet<OperationSortKey> {
        let mut known = self.0.lock();
        let IndexState { of, order } = &mut *known;
        for change in of.diff(operations) {
            match change {
                DiffItem::Add(_, operation) => drop(order.insert(OperationSortKey::of(operation))),
                DiffItem::Remove(_, operation) => drop(order.remove(&OperationSortKey::of(operation))),
                DiffItem::Update { old: (_, was), new: (_, is) } => {
                    if was.created != is.created {
                        order.remove(&OperationSortKey::of(was));
                        order.insert(OperationSortKey::of(is));
                    }
                }
            }
        }
        *of = operations.clone();
        order.clone()
    }
}

/// The operations that follow `after`, in order.
pub(crate) fn behind<'a>(
    operations: &'a Operations,
    order: &'a OrdSet<OperationSortKey>,
    after: Option<&OperationSortKey>,
) -> impl Iterator<Item = &'a Arc<Operation>> {
    let from = after.map_or(Bound::Unbounded, Bound::Excluded);
    let keys = order.range::<_, OperationSortKey>((from, Bound::Unbounded));
    keys.filter_map(|OperationSortKey(_, id)| operations.get(id))
}
