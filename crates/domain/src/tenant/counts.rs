//! Counts tenants by status and home region. The counts are updated incrementally, because scanning 100,000 tenants
//! would take a tenth of a second.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::tenant::{Status, Tenant};
use crate::values::Name;

/// The tenant counts at one revision of the registry's state.
#[derive(Debug, Default)]
pub struct TenantCounts {
    counted: OrdMap<TenantId, Arc<Tenant>>,
    counts: BTreeMap<(Status, Option<Name>), usize>,
    oldest: Option<OldestCredential>,
    unready: BTreeSet<TenantId>,
}

/// When the oldest credential was published, and how many tenants have a credential from that time.
#[derive(Clone, Copy, Debug)]
struct OldestCredential {
    published: Stamp,
    tenants: usize,
}

impl TenantCounts {
    /// Counts all tenants of a state from scratch.
    pub fn of(state: &State) -> TenantCounts {
        let mut tenant_counts = TenantCounts::default();
        tenant_counts.take(state);
        tenant_counts
    }

    /// Updates the counts to match a newer state. Normally this reads only the tenants that changed. If the oldest
    /// credential is gone, it scans all tenants to find the next oldest.
    pub fn take(&mut self, state: &State) {
        let before = std::mem::replace(&mut self.counted, state.tenants.clone());
        for change in before.diff(&state.tenants) {
            match change {
                DiffItem::Add(id, tenant) => self.add(id, tenant),
                DiffItem::Remove(id, tenant) => self.remove(id, tenant),
                DiffItem::Update { old, new } => {
                    self.remove(old.0, old.1);
                    self.add(new.0, new.1);
                }
            }
        }
        if self.oldest.is_some_and(|oldest| oldest.tenants == 0) {
            self.oldest = None;
            state.tenants.values().for_each(|tenant| self.compare(tenant));
        }
    }

    /// The number of tenants for each status and home region. Zero counts are omitted.
    pub fn counts(&self) -> impl Iterator<Item = (Status, Option<&Name>, usize)> {
        let all = self.counts.iter();
        all.map(|((status, home), count)| (*status, home.as_ref(), *count))
    }

    /// When the oldest credential of an active tenant was published.
    pub fn oldest_credential(&self) -> Option<Stamp> {
        self.oldest.map(|oldest| oldest.published)
    }

    /// Whether the credential of any active tenant has reached this age.
    pub fn has_credential_aged(&self, now: Stamp, age_ms: u64) -> bool {
        self.oldest_credential().is_some_and(|published| now.millis_since(published) >= age_ms)
    }

    /// The active tenants that are not ready, in the order of their ids.
    pub fn unready(&self) -> impl Iterator<Item = &Tenant> {
        self.unready.iter().filter_map(|id| self.counted.get(id)).map(AsRef::as_ref)
    }

    fn add(&mut self, id: &TenantId, tenant: &Tenant) {
        if tenant.status == Status::Active && tenant.unready.is_some() {
            self.unready.insert(id.clone());
        }
        *self.counts.entry(kind(tenant)).or_default() += 1;
        self.compare(tenant);
    }

    fn remove(&mut self, id: &TenantId, tenant: &Tenant) {
        self.unready.remove(id);
        let kind = kind(tenant);
        match self.counts.get_mut(&kind) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.counts.remove(&kind)),
        }
        if let Some(oldest) = &mut self.oldest
            && published(tenant) == Some(oldest.published)
        {
            oldest.tenants -= 1;
        }
    }

    fn compare(&mut self, tenant: &Tenant) {
        let Some(published) = published(tenant) else {
            return;
        };
        match &mut self.oldest {
            Some(oldest) if oldest.published < published => {}
            Some(oldest) if oldest.published == published => oldest.tenants += 1,
            _ => self.oldest = Some(OldestCredential { published, tenants: 1 }),
        }
    }
}

fn kind(tenant: &Tenant) -> (Status, Option<Name>) {
    (tenant.status, tenant.regions.first().cloned())
}

fn published(tenant: &Tenant) -> Option<Stamp> {
    (tenant.status == Status::Active).then(|| tenant.credential_published())
}
