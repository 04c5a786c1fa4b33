//! Keeps PostgreSQL's audit records in their region.
//!
//! The records of a member (one PostgreSQL server) go to a store in the member's region: the one that an admin has
//! chosen, the fleet's store if it is there, or else the region's backup store. While the region has no store that
//! works, the member keeps the records. [`check_may_store`] has the exceptions.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::UsedStore;
use crate::backup::{Store, counted, store};
use crate::cluster::version::RELEASE_0_5;
use crate::consequence::{Consequence, Kind};
use crate::group::Group;
use crate::ids::Stamp;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::values::Name;

/// The history of each region's audit store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Regions {
    /// Each region's assignments, oldest first. Before its first assignment, a region used the fleet's store or none.
    pub assignments: OrdMap<Name, Vec<Assignment>>,
    /// The regional stores that the leader has begun to write to.
    pub used: Vec<UsedStore>,
    /// When the cluster was upgraded to release 0.5. Until then, a region without an assignment used the fleet's store
    /// even if that was in another region. `None` if no record had been stored by then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confined_since: Option<Stamp>,
}

/// The store that a region's records go to, starting at `since`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Assignment {
    /// `None` means that the region uses the fleet's store.
    pub store: Option<UsedStore>,
    pub since: Stamp,
}

impl Regions {
    pub fn is_empty(&self) -> bool {
        self.assignments.is_empty() && self.used.is_empty() && self.confined_since.is_none()
    }

    /// Whether the leader has begun to write to the store at this URL.
    pub fn has_used(&self, url: &str) -> bool {
        self.used.iter().any(|used| used.url == url)
    }

    fn own(&self, region: &Name) -> Option<&UsedStore> {
        self.assignments.get(region)?.last()?.store.as_ref()
    }

    /// Whether an admin has sent the region's records to the fleet's store, wherever that is.
    fn is_cleared(&self, region: &Name) -> bool {
        self.assignments.contains_key(region) && self.own(region).is_none()
    }

    /// Sends the region's records to `new` if they went to `old`. With `has_all`, `new` also has the earlier records.
    pub(super) fn replace(&mut self, old: &Store, new: &UsedStore, has_all: bool, at: Stamp) {
        if let Some(assignments) = self.assignments.get_mut(&old.region).filter(|_| has_all) {
            let assigned = assignments.iter_mut().filter_map(|assignment| assignment.store.as_mut());
            assigned.filter(|one| one.url == old.url).for_each(|one| one.clone_from(new));
        } else if self.own(&old.region).is_some_and(|own| own.url == old.url) {
            self.set(&old.region, Some(new.clone()), at);
        }
    }

    fn set(&mut self, region: &Name, store: Option<UsedStore>, since: Stamp) {
        if self.own(region) != store.as_ref() {
            let assignments = self.assignments.entry(region.clone()).or_default();
            assignments.push(Assignment { store, since });
        }
    }
}

/// Makes a backup store the audit store of the region that it is in.
pub(super) fn assign(state: &mut State, at: Stamp, name: &Name) -> Result<(), Refusal> {
    let refused = |why: String| Refusal::field("regional_store", why);
    let store = state.backup_stores.get(name).cloned();
    let store = store
        .ok_or_else(|| refused(format!("there is no store {name}; `reeve backup store ls` lists them")))?;
    if state.store_copies.contains_key(name) {
        return Err(refused(format!("store {name} is a copy of another; name one that is not")));
    }
    state.audit_regions.set(&store.region, Some(UsedStore::of(&store)), at);
    Ok(())
}

/// Lets a region's records go to the fleet's store, even if that is in another region.
pub(super) fn clear(state: &mut State, at: Stamp, region: &Name) -> Result<(), Refusal> {
    if !state.regions.contains_key(region) {
        return Err(Refusal::field("clear_region", format!("there is no region {region}")));
    }
    let known = &mut state.audit_regions;
    if state.cluster.version >= RELEASE_0_5 && !known.assignments.contains_key(region) {
        known.assignments.insert(region.clone(), vec![Assignment { store: None, since: at }]);
    }
    known.set(region, None, at);
    Ok(())
}

/// The consequence of clearing a region, if the fleet's store is not in the region. `setting` is the value of `audit.store`.
pub fn consequence_of_clearing(state: &State, region: &Name, setting: &str) -> Option<Consequence> {
    let fleet = super::choose(state, setting).ok();
    if state.audit_regions.is_cleared(region) || fleet.is_some_and(|fleet| fleet.region == *region) {
        return None;
    }
    let Some(fleet) = fleet else {
        let description =
            format!("the audit records of region {region} go to the fleet's first store, in any region");
        return Some(Kind::AuditLeavesRegion.because(description));
    };
    let here = state.tenants.values().filter(|tenant| tenant.regions.contains(region));
    let against = counted(here.filter(|tenant| !tenant.regions.contains(&fleet.region)).count(), "tenant");
    Some(Kind::AuditLeavesRegion.because(format!(
        "the audit records of region {region} go to store {} in region {}, which is not allowed for {against}",
        fleet.name, fleet.region
    )))
}

/// Called when the cluster version is raised to that of release 0.5.
pub(crate) fn confine(state: &mut State) {
    if !state.audit_store.used.is_empty() {
        state.audit_regions.confined_since = Some(state.clock);
    }
}

/// Whether the leader must propose `UseRegional` before it writes a region's records to `store`.
pub fn is_new_use(state: &State, store: &Store) -> bool {
    !state.audit_regions.has_used(&store.url) || lacks_own(state, &store.region)
}

/// Records that the leader begins to write to a regional store. A store that [`choose`] has picked by default becomes
/// its region's store. Returns whether anything has changed.
pub(super) fn record_use(state: &mut State, at: Stamp, store: UsedStore) -> bool {
    let region = store.find(state).map(|found| found.region.clone());
    let region = region.filter(|region| lacks_own(state, region));
    let is_new = !state.audit_regions.has_used(&store.url);
    if let Some(region) = &region {
        state.audit_regions.set(region, Some(store.clone()), at);
    }
    if is_new {
        state.audit_regions.used.push(store);
    }
    is_new || region.is_some()
}

/// Whether the leader may pick the region's store, because none was chosen or the chosen one was removed.
fn lacks_own(state: &State, region: &Name) -> bool {
    state.cluster.version >= RELEASE_0_5
        && !state.audit_regions.is_cleared(region)
        && own_store(state, region).is_none()
}

fn own_store<'a>(state: &'a State, region: &Name) -> Option<&'a Store> {
    state.audit_regions.own(region)?.find(state).filter(|store| store.region == *region)
}

/// The regions that currently have their own audit store, each paired with its store.
pub fn present(state: &State) -> impl Iterator<Item = (&Name, &UsedStore)> {
    let regions = state.audit_regions.assignments.keys();
    regions.filter_map(|region| Some((region, state.audit_regions.own(region)?)))
}

/// The store that a region's records go to. `None` means the fleet's store, if [`check_may_store`] allows that. An
/// error means that the members must keep their records. `setting` is the value of `audit.store`.
pub fn choose<'a>(state: &'a State, region: &Name, setting: &str) -> Result<Option<&'a Store>, String> {
    let default = store::current(state, region).filter(|_| lacks_own(state, region));
    let Some(own) = state.audit_regions.own(region) else {
        let has_fleet_store = super::choose(state, setting).is_ok_and(|fleet| fleet.region == *region);
        return Ok(default.filter(|_| !has_fleet_store));
    };
    match own_store(state, region).or(default) {
        Some(store) => Ok(Some(store)),
        None => Err(format!(
            "store {} of region {region} was removed; add {} again, or choose another with \
             `reeve audit set --regional-store`",
            own.name, own.url
        )),
    }
}

/// Fails if storing a member's records in the region `to` would take them out of its tenants' regions, unless an admin
/// has allowed that. Every tenant of a group allows the group's region, so a standby elsewhere may use a store there.
pub fn check_may_store(state: &State, member: &Name, to: &Name) -> Result<(), String> {
    let group = state.group_of_agent(member).ok_or("the member is in no group")?;
    let region = region_of(state, group, member);
    let is_allowed = state.cluster.version < RELEASE_0_5 || state.audit_regions.is_cleared(region);
    if is_allowed || to == region || *to == group.region {
        return Ok(());
    }
    Err(format!(
        "region {region} has no backup store; add one, or send its records to region {to} with \
         `reeve audit set --clear-region {region} --allow-other-region`"
    ))
}

/// A member's region, or `None` if the member is in no group. A standby's region may differ from its group's region.
pub fn region_of_member<'a>(state: &'a State, member: &Name) -> Option<&'a Name> {
    Some(region_of(state, state.group_of_agent(member)?, member))
}

pub(crate) fn region_of<'a>(state: &'a State, group: &'a Group, member: &Name) -> &'a Name {
    let replication = state.replication.get(&group.name);
    let own = replication.and_then(|replication| replication.regions.get(member));
    own.unwrap_or(&group.region)
}

/// Every store that has been written to: first the fleet's stores, newest first, and then the regional stores.
pub fn all(state: &State) -> Vec<&UsedStore> {
    distinct(state.audit_store.used.iter().rev().chain(&state.audit_regions.used))
}

/// The stores that may hold the records of a region's members. If `region` is `None`, returns all stores. Pass `None`
/// when the region is unknown, as it is for a removed member.
pub fn holding<'a>(state: &'a State, region: Option<&Name>) -> Vec<&'a UsedStore> {
    region.map_or_else(|| all(state), |region| written(state, region, Stamp(0), |_| true))
}

/// The stores that the records of a group's member have gone to since `since`. The region's own stores come first.
pub(crate) fn written_since<'a>(
    state: &'a State,
    group: &Group,
    member: &Name,
    since: Stamp,
) -> Vec<&'a UsedStore> {
    let region = region_of(state, group, member);
    let was_unconfined = state.cluster.version < RELEASE_0_5
        || state.audit_regions.confined_since.is_some_and(|confined| since < confined);
    // The region of a removed store is not known.
    let is_near = |used: &UsedStore| {
        used.find(state).is_none_or(|store| [region, &group.region].contains(&&store.region))
    };
    written(state, region, since, |used| was_unconfined || is_near(used))
}

/// `was_default` tells whether the region may have used one of the fleet's stores before its first assignment.
fn written<'a>(
    state: &'a State,
    region: &Name,
    since: Stamp,
    was_default: impl Fn(&UsedStore) -> bool,
) -> Vec<&'a UsedStore> {
    let known = &state.audit_regions;
    let assignments = known.assignments.get(region).map_or(&[][..], Vec::as_slice);
    let earlier = assignments.partition_point(|assignment| assignment.since <= since);
    let in_force = &assignments[earlier.saturating_sub(1)..];
    let was_cleared = in_force.iter().any(|assignment| assignment.store.is_none());
    let own = in_force.iter().rev().filter_map(|assignment| assignment.store.as_ref());
    let fleets = state.audit_store.used.iter().rev();
    let fleets = fleets.filter(|used| was_cleared || (earlier == 0 && was_default(used)));
    distinct(own.filter(|store| known.has_used(&store.url)).chain(fleets))
}

fn distinct<'a>(stores: impl Iterator<Item = &'a UsedStore>) -> Vec<&'a UsedStore> {
    let mut urls = std::collections::BTreeSet::new();
    stores.filter(|store| urls.insert(store.url.clone())).collect()
}
