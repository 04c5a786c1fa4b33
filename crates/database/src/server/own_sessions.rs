//! Counts the sessions that this process opens. PostgreSQL's counter of sessions does not say whose they are.

use std::collections::BTreeMap;

use parking_lot::Mutex;

static OPENED: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());
/// A second count, for the databases whose old logins are watched.
static WATCHED: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// Call it at the login. A session that is noted later may be taken for an old login's.
pub fn note(database: &str) {
    *OPENED.lock().entry(database.to_owned()).or_default() += 1;
    if let Some(count) = WATCHED.lock().get_mut(database) {
        *count += 1;
    }
}

/// The number of sessions in each database since the previous call.
pub(crate) fn take() -> BTreeMap<String, u64> {
    std::mem::take(&mut *OPENED.lock())
}

/// Like [`take`], for the databases that the previous call named. From now on, `next` are counted.
pub(crate) fn take_watched(next: impl IntoIterator<Item = String>) -> BTreeMap<String, u64> {
    let next = next.into_iter().map(|database| (database, 0)).collect();
    std::mem::replace(&mut *WATCHED.lock(), next)
}
