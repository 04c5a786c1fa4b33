//! Lists where copies of a tenant's data are, by region.

use std::collections::{BTreeMap, BTreeSet};

use crate::backup::{policy, wal_archive};
use crate::machine::state::State;
use crate::relocation::leftovers;
use crate::tenant::{Tenant, location_history};
use crate::values::Name;

/// Lists each copy of the tenant's data, as a region and a description. If a backup store is mirrored to a second
/// store, both stores are listed. The mirror is listed even before it has the data, because agents may be copying the
/// data there right now.
pub fn of<'a>(state: &'a State, tenant: &'a Tenant) -> BTreeSet<(&'a Name, String)> {
    let mut copies = BTreeSet::new();
    let mut add_group = |name: &Name, what: &str| {
        let Some(group) = state.groups.get(name) else {
            return;
        };
        let regions = state.replication.get(name).map(|replication| &replication.regions);
        for member in group.servers(state) {
            let region = regions.and_then(|regions| regions.get(&member.name));
            copies.insert((region.unwrap_or(&group.region), format!("{what} on {}", member.name)));
        }
    };
    add_group(&tenant.placement.group, "its database");
    let catalog = state.backups.get(&tenant.id);
    for kept in catalog.iter().flat_map(|catalog| &catalog.kept) {
        add_group(&kept.group, &format!("the kept database {}", kept.name));
    }
    for left in leftovers::with_rows(state, &tenant.id) {
        add_group(&left.group, "the copy of an undone move");
    }
    let visits = location_history::of(state, &tenant.id, state.clock);
    let holders = location_history::holders(state, &tenant.id);
    for visit in visits.iter().filter(|_| location_history::is_kept(state)) {
        if !holders.contains(&visit.group) && state.clock < visit.lingers_until() {
            add_group(
                &visit.group,
                &format!("its rows, until {}, in the WAL", visit.lingers_until().rfc3339()),
            );
        }
    }

    let mut add_store = |name: &Name, what: String| {
        let second = state.store_copies.iter().filter(|(_, copy)| copy.of == *name);
        let names = second.map(|(second, _)| second).chain([name]);
        for store in names.filter_map(|name| state.backup_stores.get(name)) {
            copies.insert((&store.region, format!("{what} in store {}", store.name)));
        }
    };
    let mut backups: BTreeMap<&Name, usize> = BTreeMap::new();
    if let Some(catalog) = catalog {
        let complete = catalog.backups.iter().map(|backup| &backup.at);
        for backup in complete.chain(&catalog.incomplete) {
            *backups.entry(&backup.store).or_default() += 1;
        }
    }
    for (store, count) in backups {
        add_store(store, format!("{count} backup{}", if count == 1 { "" } else { "s" }));
    }
    let archives = match location_history::is_kept(state) {
        true => visits.iter().flat_map(|visit| visit.archives(state)).map(|archive| &archive.at).collect(),
        false => archives_in_release_0_3(state, tenant),
    };
    for archive in archives {
        add_store(&archive.store, format!("the WAL archive of group {}", archive.group));
    }
    copies
}

/// The WAL archives that release 0.3 counts. A cluster below version 12 must decide as that release does.
fn archives_in_release_0_3<'a>(state: &'a State, tenant: &Tenant) -> Vec<&'a wal_archive::ArchiveRef> {
    let mut found: Vec<_> = wal_archive::of(state, &tenant.placement.group).iter().collect();
    if let Some(catalog) = state.backups.get(&tenant.id) {
        // After a move, the old database stays on the former group for `kept_ms`. That group's base backups include
        // the database during that time.
        let kept_ms = policy::of(state, &tenant.id).keep_replaced_ms;
        let moved = catalog.departures.iter().map(|left| (&left.group, left.at));
        let deleted = catalog.former.iter().map(|stay| (&stay.group, stay.left));
        for (group, left) in moved.chain(deleted) {
            found.extend(wal_archive::of(state, group).iter().filter(|archive| {
                let oldest = archive.ranges().first();
                oldest.is_some_and(|range| range.from <= left.plus_millis(kept_ms))
            }));
        }
    }
    found.into_iter().map(|archive| &archive.at).collect()
}
