//! Finds the places that would still hold a tenant's rows after its erasure.
//!
//! Masked copies, WAL that expires by itself, and what Reeve cannot see, such as exports, are only in the receipt.

use std::collections::BTreeSet;

use super::erase::{self, Erasure, Start};
use super::receipt;
use crate::consequence::{Consequence, Kind, some_names};
use crate::ids::Stamp;
use crate::machine::state::State;
use crate::tenant::lineage::{Family, Relative};
use crate::tenant::location_history;
use crate::values::Name;

/// The consequences of an erasure. The copies that a client may erase first have a kind of their own.
pub fn consequences(state: &State, command: &Start, family: &Family, now: Stamp) -> Vec<Consequence> {
    let erasure = erase::find_locations(state, now, "", &command.tenant, &command.operation);
    let unmasked = receipt::remaining(state, &erasure, family).into_iter().filter(|one| !one.masked);
    let (others, copies): (Vec<&Relative>, Vec<&Relative>) =
        unmasked.partition(|one| one.gone_live || one.hidden || one.is_earlier_id);

    let mut places: Vec<String> = others.into_iter().map(title).collect();
    let left = receipt::left_databases(state, &erasure);
    places.extend(left.map(|left| format!("database {} on group {}", left.database, left.group)));
    let sources = receipt::import_sources(state, &erasure, family).into_iter().flatten();
    places.extend(sources.map(|address| format!("source database {address}")));
    places.extend(fenced_groups(state, &erasure, now).iter().map(|name| format!("fenced group {name}")));

    let mut found = Vec::new();
    if !copies.is_empty() {
        let names = some_names(copies.iter().map(|one| &one.name));
        found.push(Kind::CopiesRemain.because(format!("these copies keep the tenant's rows: {names}")));
    }
    if !places.is_empty() {
        let names = some_names(places);
        found.push(Kind::RowsRemain.because(format!("the tenant's rows stay in {names}")));
    }
    if let Some(why) = &family.incomplete {
        found.push(Kind::RowsRemain.because(format!("the search for copies is incomplete: {why}")));
    }
    found
}

fn title(one: &Relative) -> String {
    match one.is_earlier_id && !one.hidden {
        true => format!("earlier id {}", one.id),
        false => one.title(),
    }
}

/// The groups that the erasure skips, although they have a database or a WAL archive with the rows. No agent expires
/// the archive of a fenced group.
fn fenced_groups(state: &State, erasure: &Erasure, now: Stamp) -> BTreeSet<Name> {
    let visits = erasure.ids.iter().flat_map(|id| location_history::of(state, id, now));
    let skipped = visits.filter(|visit| state.groups.get(&visit.group).is_none_or(|group| group.fenced));
    let holding = skipped.filter(|visit| visit.is_abandoned || !visit.archives(state).is_empty());
    holding.map(|visit| visit.group).collect()
}
