//! The two indexes over the saved results of requests. One is ordered by principal and request id, and the other by
//! time.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::sync::Arc;

use super::RequestRecord;

/// A saved result, ordered by principal and request id.
#[derive(Clone, Debug)]
pub(super) struct ByOwner(pub(super) Arc<RequestRecord>);

/// A saved result, ordered by timestamp, then by principal and request id.
#[derive(Clone, Debug)]
pub(super) struct ByTime(pub(super) Arc<RequestRecord>);

/// Orders by principal and request id.
/// Adjacent results usually point to the same long principal string. Comparing the pointers first avoids comparing
/// that string.
pub(super) fn by_owner(one: (&str, &str), other: (&str, &str)) -> Ordering {
    match std::ptr::eq(one.0, other.0) {
        true => one.1.cmp(other.1),
        false => one.cmp(&other),
    }
}

/// A key for looking up a saved result without constructing one.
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

/// Implements equality and partial ordering from `Ord`, so that only the index key is compared.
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
