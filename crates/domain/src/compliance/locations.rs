//! Lists every place where Reeve has put a tenant's data.

use std::collections::{BTreeMap, BTreeSet};

use crate::backup::{Store, former, store_copy, wal_archive, window};
use crate::cdc;
use crate::group::{Group, Member};
use crate::ids::TenantId;
use crate::state::State;
use crate::tenant::Tenant;
use crate::values::Name;

/// One place that holds a tenant's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub kind: &'static str,
    pub name: String,
    /// `None`: the registry no longer knows the group or the store.
    pub region: Option<Name>,
    pub detail: String,
}

pub(super) fn of(state: &State, tenant: &Tenant, clones: &[TenantId]) -> Vec<Location> {
    let mut all = on_group(
        state,
        &tenant.placement.group,
        None,
        &format!("database {}", tenant.id),
    );
    for kept in state
        .backups
        .get(&tenant.id)
        .iter()
        .flat_map(|catalog| &catalog.kept)
    {
        let detail = format!("database {}, kept until {}", kept.name, kept.until.rfc3339());
        all.extend(on_group(state, &kept.group, Some("replaced database"), &detail));
    }
    for clone in clones.iter().filter_map(|id| state.tenants.get(id)) {
        let detail = format!("tenant {}, which has a report of its own", clone.slug);
        let is_masked = state.masks.copies.get(&clone.id).is_some_and(|copy| copy.masked);
        let kind = if is_masked { "masked clone" } else { "clone" };
        all.extend(on_group(state, &clone.placement.group, Some(kind), &detail));
    }
    for (kind, name, detail) in stored(state, tenant) {
        let store = state.backup_stores.get(name);
        all.push(Location {
            kind,
            name: name.to_string(),
            region: store.map(|store| store.region.clone()),
            detail: store.map_or(detail.clone(), |store| format!("{detail} in {}", store.url)),
        });
        all.extend(store_copy::copy_of(state, name).map(|copy| Location {
            kind,
            name: copy.name.to_string(),
            region: Some(copy.region.clone()),
            detail: format!("a copy of store {name} in {}", copy.url),
        }));
    }
    all.extend(cdc::sinks_of(state, &tenant.id).map(|(id, sink)| Location {
        kind: "sink",
        name: sink.host.clone(),
        region: Some(sink.region.clone()),
        detail: format!("stream {id} to {}", sink.url),
    }));
    all
}

/// The members whose disks hold the tenant's database, or one that it replaced.
pub(super) fn members<'a>(state: &'a State, tenant: &'a Tenant) -> impl Iterator<Item = &'a Member> {
    let kept = state
        .backups
        .get(&tenant.id)
        .into_iter()
        .flat_map(|catalog| &catalog.kept);
    let groups: BTreeSet<&Name> = kept
        .map(|kept| &kept.group)
        .chain([&tenant.placement.group])
        .collect();
    groups
        .into_iter()
        .filter_map(|name| state.groups.get(name))
        .flat_map(|group| &group.members)
}

/// The stores that hold its backups or WAL, with their copies.
pub(super) fn stores<'a>(state: &'a State, tenant: &'a Tenant) -> impl Iterator<Item = &'a Store> {
    let names: BTreeSet<&Name> = stored(state, tenant)
        .into_iter()
        .map(|(_, name, _)| name)
        .collect();
    names
        .into_iter()
        .flat_map(|name| [state.backup_stores.get(name), store_copy::copy_of(state, name)])
        .flatten()
}

/// One location for each member. Without a `kind`, it is the member's role.
fn on_group(state: &State, name: &Name, kind: Option<&'static str>, detail: &str) -> Vec<Location> {
    let Some(group) = state.groups.get(name) else {
        return vec![Location {
            kind: kind.unwrap_or("primary"),
            name: name.to_string(),
            region: None,
            detail: detail.to_owned(),
        }];
    };
    let one = |member: &Member| Location {
        kind: kind.unwrap_or(if member.name == group.primary {
            "primary"
        } else {
            "standby"
        }),
        name: member.name.to_string(),
        region: Some(region_of(state, group, member).clone()),
        detail: detail.to_owned(),
    };
    group.members.iter().map(one).collect()
}

fn region_of<'a>(state: &'a State, group: &'a Group, member: &Member) -> &'a Name {
    let replication = state.replication.get(&group.name);
    let own = replication.and_then(|replication| replication.regions.get(&member.name));
    own.unwrap_or(&group.region)
}

/// What stores hold of it: the kind, the store, and a description.
fn stored<'a>(state: &'a State, tenant: &'a Tenant) -> Vec<(&'static str, &'a Name, String)> {
    let mut counts: BTreeMap<&Name, usize> = BTreeMap::new();
    if let Some(catalog) = state.backups.get(&tenant.id) {
        for backup in catalog
            .backups
            .iter()
            .map(|backup| &backup.at)
            .chain(&catalog.incomplete)
        {
            *counts.entry(&backup.store).or_default() += 1;
        }
    }
    let backups = counts.into_iter().map(|(store, count)| {
        let plural = if count == 1 { "" } else { "s" };
        ("backups", store, format!("{count} backup{plural}"))
    });
    // An archive holds a whole server, so it counts although it may have nothing left that restores this tenant.
    let earlier = former::stays(state, &tenant.id).iter().map(|stay| &stay.group);
    let groups = window::stays(state, tenant)
        .map(|(group, ..)| group)
        .chain(earlier);
    let archives: BTreeSet<(&Name, &Name)> = groups
        .flat_map(|group| wal_archive::of(state, group))
        .map(|archive| (&archive.at.store, &archive.at.group))
        .collect();
    let archives = archives
        .into_iter()
        .map(|(store, group)| ("WAL archive", store, format!("the archive of group {group}")));
    backups.chain(archives).collect()
}
