//! Describes what Reeve would give up by removing a store.

use std::collections::BTreeSet;

use super::{Remove, copy};
use crate::audit::store::{choose as audit_store, regional};
use crate::backup::{Backup, counted, wal_archive};
use crate::consequence::{Consequence, Kind, some_names};
use crate::machine::state::State;
use crate::values::Name;

/// The consequence of removing a store that is in use. It covers every case in which the state machine needs `force`.
pub fn consequence(state: &State, command: &Remove) -> Option<Consequence> {
    let store = state.backup_stores.get(&command.name)?;
    let name = &store.name;
    let is_only_here = |backup: &&Backup| backup.at.store == *name && !backup.copied;
    let counts = state.backups.values().map(|catalog| catalog.backups.iter().filter(is_only_here).count());
    let counts: Vec<usize> = counts.filter(|count| *count > 0).collect();
    let backups =
        format!("{} of {}", counted(counts.iter().sum(), "backup"), counted(counts.len(), "tenant"));
    if let Some(copy) = copy::copy_of(state, name) {
        let lacks = if counts.is_empty() { String::new() } else { format!("lacks {backups}, and ") };
        return Some(Kind::StoreInUse.because(format!(
            "store {name} is replaced by its copy {}, which {lacks}may lack the newest WAL and audit records",
            copy.name
        )));
    }
    let groups: BTreeSet<&Name> = wal_archive::groups_in(state, name).collect();
    let mut audit_stores =
        regional::all(state).into_iter().chain(regional::present(state).map(|(_, own)| own));
    let has_audit_records = audit_stores.any(|used| used.url == store.url)
        || audit_store(state, "").is_ok_and(|fleet| fleet.name == *name);
    let held = [
        (!counts.is_empty()).then_some(backups),
        (!groups.is_empty()).then(|| format!("the WAL archives of {}", some_names(&groups))),
        command.holds_registry_backups.then(|| "the registry's backups".to_owned()),
        has_audit_records.then(|| "audit records".to_owned()),
    ];
    let held: Vec<String> = held.into_iter().flatten().collect();
    (!held.is_empty()).then(|| {
        Kind::StoreInUse
            .because(format!("Reeve can no longer use what store {name} holds: {}", held.join(", ")))
    })
}
