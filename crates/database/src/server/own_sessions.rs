//! Counts the sessions that this process opens. PostgreSQL's counter of sessions does not say whose they are.

use std::collections::BTreeMap;

use parking_lot::Mutex;

static OPENED: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

pub(crate) fn note(database: &str) {
    *OPENED.lock().entry(database.to_owned()).or_default() += 1;
}

/// The number of sessions in each database since the previous call.
pub(crate) fn take() -> BTreeMap<String, u64> {
    std::mem::take(&mut *OPENED.lock())
}
