//! The tenants and their addresses, built from watch events.

use std::collections::BTreeMap;

use reeve_client::v1::watch_response::Event;
use reeve_client::v1::{self, tenant::State};

/// All tenants that the identity may see, by id.
#[derive(Debug, Default)]
pub struct TenantCatalog {
    tenants: BTreeMap<String, v1::Resolution>,
    /// The tenants received so far in a watch's initial listing. This map replaces `tenants` once the listing is
    /// complete.
    listing: Option<BTreeMap<String, v1::Resolution>>,
    /// The revision at which a watch can resume. 0 means that a new listing is needed.
    revision: u64,
}

/// The effect of a watch event.
#[derive(Debug, PartialEq, Eq)]
pub enum EventOutcome {
    /// A listing has completed, or tenants have changed.
    Changed,
    Nothing,
    /// The watch has ended, and the caller must open another.
    Again,
}

impl TenantCatalog {
    /// The revision at which a watch can resume.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Call this when a watch opens. It starts a new listing, unless the watch resumes from a known revision.
    pub fn begins(&mut self) {
        self.listing = (self.revision == 0).then(BTreeMap::new);
    }

    pub fn take(&mut self, event: Option<Event>) -> EventOutcome {
        match event {
            Some(Event::Initial(resolution)) => {
                let resolution = keep_primary(resolution, &self.tenants);
                if let Some(listing) = &mut self.listing {
                    listing.insert(resolution.tenant_id.clone(), resolution);
                }
                EventOutcome::Nothing
            }
            Some(Event::InitialDone(done)) => {
                self.tenants = self.listing.take().unwrap_or_default();
                self.revision = done.revision;
                EventOutcome::Changed
            }
            Some(Event::Delta(delta)) => {
                for resolution in delta.changed {
                    let resolution = keep_primary(resolution, &self.tenants);
                    self.tenants.insert(resolution.tenant_id.clone(), resolution);
                }
                for tenant in delta.removed_tenant_ids {
                    self.tenants.remove(&tenant);
                }
                self.revision = delta.revision;
                EventOutcome::Changed
            }
            Some(Event::Lagged(_)) => EventOutcome::Again,
            Some(Event::Compacted(_)) => {
                self.revision = 0;
                EventOutcome::Again
            }
            // A bookmark only advances the revision at which a watch can resume.
            Some(Event::Bookmark(bookmark)) => {
                let is_listed = self.listing.is_none() && self.revision > 0;
                if let Some(freshness) = bookmark.freshness.filter(|_| is_listed) {
                    self.revision = self.revision.max(freshness.revision);
                }
                EventOutcome::Nothing
            }
            None => EventOutcome::Nothing,
        }
    }

    /// The tenants in `wanted` that are active and have a primary, sorted by slug. An empty `wanted` means all tenants.
    pub fn serving(&self, wanted: &[String]) -> Vec<&v1::Resolution> {
        let serving = self.tenants.values().filter(|one| {
            one.state() == State::Active
                && one.write.is_some()
                && !one.slug.is_empty()
                && is_wanted(one, wanted)
        });
        let mut serving: Vec<_> = serving.collect();
        serving.sort_by(|one, other| one.slug.cmp(&other.slug));
        serving
    }

    /// Finds a tenant in `wanted` whose address is not known yet. This happens if the tenant was already switching to
    /// another group when the watch first listed it.
    pub fn awaited(&self, wanted: &[String]) -> Option<&v1::Resolution> {
        let mut all = self.tenants.values();
        all.find(|one| one.switching && one.write.is_none() && is_wanted(one, wanted))
    }

    /// The names in `wanted` that match no tenant.
    pub fn missing<'a>(&self, wanted: &'a [String]) -> Vec<&'a str> {
        let is_there = |name: &String| {
            let mut all = self.tenants.values();
            all.any(|one| *name == one.slug || *name == one.tenant_id)
        };
        let missing = wanted.iter().filter(|name| !is_there(name));
        missing.map(String::as_str).collect()
    }
}

fn is_wanted(tenant: &v1::Resolution, wanted: &[String]) -> bool {
    let is_named = |name: &String| *name == tenant.slug || *name == tenant.tenant_id;
    wanted.is_empty() || wanted.iter().any(is_named)
}

/// Fills in the tenant's last known primary while the primary is changing. The registry sends no primary during an
/// election, or while the tenant switches to another group. Keeping the old address keeps the tenant in the connection
/// file, so libpq can find the next primary among the hosts that the file lists.
fn keep_primary(mut resolution: v1::Resolution, known: &BTreeMap<String, v1::Resolution>) -> v1::Resolution {
    if resolution.changing_primary {
        let known = known.get(&resolution.tenant_id);
        resolution.write = known.and_then(|known| known.write.clone());
        // Keep the numbers that belong to that address, so that PgBouncer's entry changes only with the next primary.
        if let Some(known) = known {
            (resolution.placement_number, resolution.epoch) = (known.placement_number, known.epoch);
        }
    }
    resolution
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenant(slug: &str, state: State, version: u64) -> v1::Resolution {
        v1::Resolution {
            tenant_id: format!("t_{slug}"),
            slug: slug.to_owned(),
            state: state.into(),
            credential_version: version,
            write: Some(v1::Endpoint::default()),
            ..Default::default()
        }
    }

    fn done(revision: u64) -> Option<Event> {
        Some(Event::InitialDone(v1::watch_response::InitialDone { revision }))
    }

    fn delta(revision: u64, changed: Vec<v1::Resolution>, removed: &[&str]) -> Option<Event> {
        Some(Event::Delta(v1::watch_response::Delta {
            revision,
            changed,
            removed_tenant_ids: removed.iter().map(|id| (*id).to_owned()).collect(),
        }))
    }

    fn seen(catalog: &TenantCatalog) -> Vec<(&str, u64)> {
        let serving = catalog.serving(&[]);
        serving.iter().map(|one| (one.slug.as_str(), one.credential_version)).collect()
    }

    #[test]
    fn the_catalog_is_filled_by_a_complete_listing_and_updated_by_deltas() {
        let mut catalog = TenantCatalog::default();
        catalog.begins();
        for one in
            [tenant("b", State::Active, 1), tenant("a", State::Active, 1), tenant("c", State::Suspended, 1)]
        {
            assert_eq!(catalog.take(Some(Event::Initial(one))), EventOutcome::Nothing);
        }
        assert_eq!((seen(&catalog), catalog.revision()), (vec![], 0));
        assert_eq!(catalog.take(done(7)), EventOutcome::Changed);
        assert_eq!((seen(&catalog), catalog.revision()), (vec![("a", 1), ("b", 1)], 7));
        let changed = vec![tenant("a", State::Active, 2), tenant("c", State::Active, 1)];
        assert_eq!(catalog.take(delta(9, changed, &["t_b"])), EventOutcome::Changed);
        assert_eq!((seen(&catalog), catalog.revision()), (vec![("a", 2), ("c", 1)], 9));
        assert_eq!(catalog.serving(&["t_c".to_owned()]).len(), 1);
        assert_eq!(catalog.missing(&["c".to_owned(), "b".to_owned()]), ["b"]);
    }

    #[test]
    fn a_tenant_stays_listed_during_an_election_but_not_while_fenced() {
        let mut catalog = TenantCatalog::default();
        catalog.take(delta(1, vec![tenant("a", State::Active, 1)], &[]));
        for (changing_primary, listed) in [(true, 1), (false, 0)] {
            let closed =
                v1::Resolution { write: None, changing_primary, epoch: 2, ..tenant("a", State::Active, 1) };
            catalog.take(delta(2, vec![closed], &[]));
            assert!(catalog.serving(&[]).iter().all(|one| one.epoch == 0));
            assert_eq!(seen(&catalog).len(), listed);
        }
    }

    #[test]
    fn a_tenant_that_is_switching_groups_is_listed_only_if_its_old_address_is_known() {
        let held = |slug| v1::Resolution {
            write: None,
            changing_primary: true,
            switching: true,
            ..tenant(slug, State::Active, 1)
        };
        let mut catalog = TenantCatalog::default();
        catalog.take(delta(1, vec![tenant("a", State::Active, 1), held("b")], &[]));
        catalog.take(delta(2, vec![held("a")], &[]));
        assert_eq!(seen(&catalog), [("a", 1)]);
        assert_eq!(catalog.awaited(&[]), Some(&held("b")));
        assert_eq!(catalog.awaited(&["a".to_owned()]), None);
    }

    #[test]
    fn known_tenants_are_kept_while_a_new_watch_resumes_or_lists_again() {
        let mut catalog = TenantCatalog::default();
        catalog.begins();
        catalog.take(Some(Event::Initial(tenant("a", State::Active, 1))));
        catalog.take(done(7));
        let bookmark = v1::watch_response::Bookmark {
            freshness: Some(v1::Freshness { revision: 8, ..Default::default() }),
        };
        assert_eq!(catalog.take(Some(Event::Bookmark(bookmark))), EventOutcome::Nothing);
        assert_eq!(catalog.take(Some(Event::Lagged(Default::default()))), EventOutcome::Again);
        catalog.begins();
        assert_eq!((seen(&catalog), catalog.revision()), (vec![("a", 1)], 8));
        assert_eq!(catalog.take(Some(Event::Compacted(Default::default()))), EventOutcome::Again);
        catalog.begins();
        assert_eq!((seen(&catalog), catalog.revision()), (vec![("a", 1)], 0));
        // An interrupted listing is discarded.
        catalog.take(Some(Event::Initial(tenant("b", State::Active, 1))));
        catalog.begins();
        catalog.take(Some(Event::Initial(tenant("c", State::Active, 1))));
        catalog.take(done(9));
        assert_eq!(seen(&catalog), [("c", 1)]);
    }
}
