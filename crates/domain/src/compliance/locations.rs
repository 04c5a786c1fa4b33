//! Lists every place where Reeve has put a tenant's data.

use std::collections::{BTreeMap, BTreeSet};

use crate::audit::store::UsedStore;
use crate::audit::store::copy as audit_copy;
use crate::audit::store::regional::{self, region_of};
use crate::backup::{Store, store};
use crate::group::external::features::{self, Feature};
use crate::group::{Group, Member};
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::stream::cdc;
use crate::tenant::Tenant;
use crate::tenant::lineage::Family;
use crate::tenant::location_history;
use crate::values::Name;

const ARCHIVE: &str = "WAL archive";

/// One place that holds a tenant's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    pub kind: &'static str,
    pub name: String,
    /// `None` if the group or the store is no longer in the registry.
    pub region: Option<Name>,
    pub detail: String,
}

pub(super) fn of(state: &State, tenant: &Tenant, family: &Family, now: Stamp) -> Vec<Location> {
    let database = format!("database {}", state.database_of(tenant));
    let mut all = on_group(state, &tenant.placement.group, None, &database);
    all.extend(besides_database(state, &tenant.id, now));
    for one in &family.relatives {
        let mut own = Vec::new();
        if let Some(clone) = state.tenants.get(&one.id) {
            let kind = if one.masked { "masked clone" } else { "clone" };
            let detail = format!("tenant {}, which has a report of its own", one.name);
            own = on_group(state, &clone.placement.group, Some(kind), &detail);
        }
        let owner = match one.is_earlier_id {
            true => format!("of its earlier id {}", one.id),
            false => format!("of {}", one.title()),
        };
        for mut place in besides_database(state, &one.id, now) {
            // All tenants of a group share its WAL archive. Do not prefix an archive's detail with `owner`, so that
            // the check below recognizes duplicates.
            if place.kind != ARCHIVE {
                place.detail = format!("{owner}: {}", place.detail);
            }
            if !all.contains(&place) {
                own.push(place);
            }
        }
        for place in own.iter_mut().filter(|_| one.hidden) {
            (place.name, place.detail) = (one.name.clone(), "of a copy that you may not see".to_owned());
        }
        all.append(&mut own);
    }
    let visible = family.relatives.iter().filter(|one| !one.hidden).map(|one| &one.id);
    let present: BTreeSet<(&Name, &str)> = visible
        .chain([&tenant.id])
        .flat_map(|id| cdc::sinks_of(state, id))
        .map(|(_, sink)| (&sink.region, sink.url.as_str()))
        .collect();
    for (name, sink) in &family.sinks {
        if !present.contains(&(&sink.region, sink.url.as_str())) {
            all.push(Location {
                kind: "former sink",
                name: sink.url.clone(),
                region: Some(sink.region.clone()),
                detail: format!("the sink received rows of {name}, and may have kept them"),
            });
        }
    }
    all.extend(audit_records(state, tenant, family, now));
    all
}

/// The locations of a tenant's data other than its live database: replaced databases, former groups, backups, WAL
/// archives and the sinks of change streams. This also works for a deleted tenant.
fn besides_database(state: &State, tenant: &TenantId, now: Stamp) -> Vec<Location> {
    let mut all = Vec::new();
    for kept in state.backups.get(tenant).iter().flat_map(|catalog| &catalog.kept) {
        let detail = format!("database {}, kept until {}", kept.name, kept.until.rfc3339());
        all.extend(on_group(state, &kept.group, Some("replaced database"), &detail));
    }
    let leftovers = state.backups.get(tenant).into_iter().flat_map(|catalog| &catalog.leftovers);
    for left in leftovers.filter(|left| left.has_rows) {
        let detail = format!("left by {}, until the group is up and not fenced", left.operation);
        all.extend(on_group(state, &left.group, Some("copy of an undone move"), &detail));
    }
    let holders = location_history::holders(state, tenant);
    for visit in location_history::of(state, tenant, now) {
        if !holders.contains(&visit.group) && now < visit.lingers_until() {
            let detail = format!("held the rows at {}, so its WAL has them", visit.last.rfc3339());
            all.extend(on_group(state, &visit.group, Some("former server"), &detail));
        }
    }
    for (kind, name, detail) in stored(state, tenant, now) {
        let store = state.backup_stores.get(name);
        all.push(Location {
            kind,
            name: name.to_string(),
            region: store.map(|store| store.region.clone()),
            detail: store.map_or(detail.clone(), |store| format!("{detail} in {}", store.url)),
        });
        all.extend(store::copy::copy_of(state, name).map(|copy| Location {
            kind,
            name: copy.name.to_string(),
            region: Some(copy.region.clone()),
            detail: format!("a copy of store {name} in {}", copy.url),
        }));
    }
    all.extend(cdc::sinks_of(state, tenant).map(|(id, sink)| Location {
        kind: "sink",
        name: sink.host.clone(),
        region: Some(sink.region.clone()),
        detail: format!("stream {id} to {}", sink.url),
    }));
    all
}

/// The stores that have received PostgreSQL's audit records from any group that has held the tenant's rows, and the
/// copies of those stores.
fn audit_records(state: &State, tenant: &Tenant, family: &Family, now: Stamp) -> Vec<Location> {
    let was_undeleted = family.relatives.iter().any(|one| one.is_earlier_id);
    let created = if was_undeleted { family.created.unwrap_or(Stamp(0)) } else { tenant.created };
    let expired = Stamp(now.0.saturating_sub(state.checkpoints.retention_ms()));
    let since = if tenant.legal_hold { created } else { created.max(expired) };
    let mut stores = BTreeMap::new();
    let visits = location_history::of(state, &tenant.id, now);
    let groups = visits.iter().map(|visit| &visit.group);
    let audited = groups.filter(|name| !features::lacks(state, name, Feature::AuditLog));
    for group in audited.filter_map(|name| state.groups.get(name)) {
        for member in &group.members {
            let written = regional::written_since(state, group, &member.name, since);
            let copies = written.iter().filter_map(|used| audit_copy::of(state, used.find(state)?));
            let all = written.iter().copied().cloned().chain(copies.map(UsedStore::of));
            stores.extend(all.map(|used| (used.url.clone(), used)));
        }
    }
    let location = |used: UsedStore| Location {
        kind: "audit store",
        name: used.name.to_string(),
        region: used.find(state).map(|store| store.region.clone()),
        detail: format!("PostgreSQL's audit records in {}", used.url),
    };
    stores.into_values().map(location).collect()
}

/// The groups whose disks hold the tenant's current database, or a replaced database that is still kept.
pub(super) fn holders<'a>(state: &'a State, tenant: &'a Tenant) -> impl Iterator<Item = &'a Group> {
    location_history::holders(state, &tenant.id).into_iter().filter_map(|name| state.groups.get(name))
}

/// The stores that hold the tenant's backups or WAL, and the copies of those stores.
pub(super) fn stores<'a>(state: &'a State, tenant: &'a Tenant) -> impl Iterator<Item = &'a Store> {
    let names: BTreeSet<&Name> =
        stored(state, &tenant.id, state.clock).into_iter().map(|(_, name, _)| name).collect();
    names
        .into_iter()
        .flat_map(|name| [state.backup_stores.get(name), store::copy::copy_of(state, name)])
        .flatten()
}

/// One location for each member of a group. If `kind` is `None`, the member's role is used as the kind.
fn on_group(state: &State, name: &Name, kind: Option<&'static str>, detail: &str) -> Vec<Location> {
    let Some(group) = state.groups.get(name) else {
        return vec![Location {
            kind: kind.unwrap_or("primary"),
            name: name.to_string(),
            region: None,
            detail: detail.to_owned(),
        }];
    };
    if state.is_external(name) {
        let endpoint = group.primary_member().and_then(|member| member.facts.endpoints.first());
        return vec![Location {
            kind: kind.unwrap_or("external server"),
            name: endpoint.map_or_else(|| name.to_string(), |endpoint| endpoint.host.clone()),
            region: Some(group.region.clone()),
            detail: detail.to_owned(),
        }];
    }
    let one = |member: &Member| Location {
        kind: kind.unwrap_or(if member.name == group.primary { "primary" } else { "standby" }),
        name: member.name.to_string(),
        region: Some(region_of(state, group, &member.name).clone()),
        detail: detail.to_owned(),
    };
    group.members.iter().map(one).collect()
}

/// The tenant's data in backup stores, as (kind, store, description).
fn stored<'a>(state: &'a State, tenant: &TenantId, now: Stamp) -> Vec<(&'static str, &'a Name, String)> {
    let mut counts: BTreeMap<&Name, usize> = BTreeMap::new();
    if let Some(catalog) = state.backups.get(tenant) {
        for backup in catalog.backups.iter().map(|backup| &backup.at).chain(&catalog.incomplete) {
            *counts.entry(&backup.store).or_default() += 1;
        }
    }
    let backups = counts.into_iter().map(|(store, count)| {
        let plural = if count == 1 { "" } else { "s" };
        ("backups", store, format!("{count} backup{plural}"))
    });
    // An archive holds the whole server's data, so it is listed even if it can no longer restore this tenant.
    let archives: BTreeSet<(&Name, &Name)> = location_history::of(state, tenant, now)
        .iter()
        .flat_map(|visit| visit.archives(state))
        .map(|archive| (&archive.at.store, &archive.at.group))
        .collect();
    let archives =
        archives.into_iter().map(|(store, group)| (ARCHIVE, store, format!("the archive of group {group}")));
    backups.chain(archives).collect()
}
