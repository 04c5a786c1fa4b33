//! Tells which slug an unknown database had, and which unknown databases may belong to a deleted tenant.
//!
//! An agent records each tenant's slug on the tenant's server. The slug reaches the registry in the listing of a WAL
//! archive, or in the finding about an orphaned database.

use std::collections::BTreeSet;

use super::unknown_databases::{orphans, places};
use crate::ids::TenantId;
use crate::machine::frozen_text::FORMER_SLUG;
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::values::Slug;

/// The maximum number of databases that one warning names.
const NAMED_MAX: usize = 5;

/// The slug that an unknown database had. `None` if its server has no record of the slug.
pub fn of(state: &State, id: &TenantId) -> Option<Slug> {
    let mut listings = state.evacuations.values().filter_map(|evacuation| evacuation.listing.as_ref());
    listings.find_map(|listing| listing.slugs.get(id).cloned()).or_else(|| {
        let mut findings = orphans(state).filter(|(of, _)| *of == id);
        findings.find_map(|(_, finding)| Slug::parse(finding.detail.strip_prefix(FORMER_SLUG)?).ok())
    })
}

/// Refuses to reclaim a database under a different slug than it had. A mistaken id would otherwise give one customer
/// the data of another.
pub fn check_same(state: &State, id: &TenantId, slug: &Slug) -> Result<(), Refusal> {
    match of(state, id).filter(|former| former != slug) {
        None => Ok(()),
        Some(former) => Err(Refusal::field(
            "slug",
            format!(
                "database {id} was {former}, so it may hold another customer's data; reclaim it as {former}, or add \
                 --rename to call it {slug}"
            ),
        )),
    }
}

/// Advice to reclaim the unknown databases that had this slug. `None` if no unknown database had it.
pub fn reclaim_advice(state: &State, slug: &Slug) -> Option<String> {
    let commands = named(state, Some(slug), |id| format!("`reeve tenant reclaim {id} {slug}`"));
    (!commands.is_empty()).then(|| {
        format!(
            "an unknown database was also {slug}, so the tenant was probably undeleted or created again after the \
             registry's backup. To get that newer data, run {}",
            commands.join(" or ")
        )
    })
}

/// A warning about the unknown databases that could be any tenant's, because their slugs are not recorded.
pub fn unrecorded_warning(state: &State, slug: &Slug) -> Option<String> {
    let ids = named(state, None, |id| id.to_string());
    (!ids.is_empty()).then(|| {
        format!(
            "not checked: whether an unknown database holds newer data of {slug} (slug not recorded: {})",
            ids.join(", ")
        )
    })
}

/// The warnings for an undelete of a tenant with this slug.
pub fn undelete_warnings(state: &State, slug: &Slug) -> Vec<String> {
    let newer = reclaim_advice(state, slug).map(|advice| {
        format!("an undelete restores older data: {advice}. An undeleted {slug} must be deleted again first")
    });
    newer.into_iter().chain(unrecorded_warning(state, slug)).collect()
}

/// Describes the first few reclaimable databases whose recorded slug is `slug`.
fn named(state: &State, slug: Option<&Slug>, describe: impl Fn(&TenantId) -> String) -> Vec<String> {
    let ids = reclaimable(state).into_iter().filter(|id| of(state, id).as_ref() == slug);
    ids.take(NAMED_MAX).map(describe).collect()
}

/// The unknown databases that can become tenants again.
pub fn reclaimable(state: &State) -> BTreeSet<&TenantId> {
    let listings = state.evacuations.values().filter_map(|evacuation| evacuation.listing.as_ref());
    let mut ids: BTreeSet<&TenantId> = listings.flat_map(|listing| listing.unknown.keys()).collect();
    ids.extend(orphans(state).map(|(id, _)| id));
    ids.retain(|id| {
        state.was_restored()
            && state.tenant(id).is_err()
            && !state.tombstones.contains_key(*id)
            && !places(state, id).is_empty()
    });
    ids
}
