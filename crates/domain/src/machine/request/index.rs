//! The two indexes of saved results: by principal and request id, and by time.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::Arc;

use super::RequestRecord;

/// By principal and request id.
#[derive(Clone, Debug)]
pub(super) struct ByOwner(pub(super) Arc<RequestRecord>);

/// By stamp; of one stamp by principal and request id.
#[derive(Clone, Debug)]
pub(super) struct ByTime(pub(super) Arc<RequestRecord>);

/// The order of principal and request id. Neighbours are mostly of one principal, whose name is long and held once.
pub(super) fn by_owner(one: (&str, &str), other: (&str, &str)) -> Ordering {
    match std::ptr::eq(one.0, other.0) {
        true => one.1.cmp(other.1),
        false => one.cmp(&other),
    }
}

/// What an answer is looked for by, without making one.
pub(super) trait LookupKey {
    fn owner(&self) -> (&str, &str);
}

impl LookupKey for (&str, &str) {
    fn owner(&self) -> (&str, &str) {
        *self
    }
}

impl LookupKey for ByOwner {
    fn owner(&self) -> (&str, &str) {
        self.0.owner()
    }
}

impl RequestRecord {
    fn owner(&self) -> (&str, &str) {
        (&self.principal, self.id.as_str())
    }
}

impl<'a> Borrow<dyn LookupKey + 'a> for ByOwner {
    fn borrow(&self) -> &(dyn LookupKey + 'a) {
        self
    }
}

impl Ord for dyn LookupKey + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        by_owner(self.owner(), other.owner())
    }
}

impl PartialOrd for dyn LookupKey + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for dyn LookupKey + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.owner() == other.owner()
    }
}

impl Eq for dyn LookupKey + '_ {}

impl Ord for ByOwner {
    fn cmp(&self, other: &Self) -> Ordering {
        by_owner(self.owner(), other.owner())
    }
}

impl Ord for ByTime {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_time = self.0.at.cmp(&other.0.at);
        by_time.then_with(|| by_owner(self.0.owner(), other.0.owner()))
    }
}

/// A place in the order, and nothing else.
macro_rules! place {
    ($name:ident) => {
        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &$name) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl PartialEq for $name {
            fn eq(&self, other: &$name) -> bool {
                self.cmp(other).is_eq()
            }
        }

        impl Eq for $name {}
    };
}

place!(ByOwner);
place!(ByTime);
