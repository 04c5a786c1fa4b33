//! The attributes of a tenant that policies can test.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::backup::deleted;
use crate::ids::TenantId;
use crate::machine::state::State;
use crate::tenant::Tenant;

/// The attributes of one tenant. If the slug is empty, the resource is the whole fleet instead of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Resource {
    pub slug: String,
    /// The region that the tenant's database is in.
    pub region: String,
    pub labels: BTreeMap<String, String>,
}

impl Resource {
    pub fn of(state: &State, tenant: &Tenant) -> Resource {
        Resource {
            slug: tenant.slug.to_string(),
            region: Resource::region_of(state, tenant).to_owned(),
            labels: tenant.labels.clone(),
        }
    }

    pub fn region_of<'a>(state: &'a State, tenant: &'a Tenant) -> &'a str {
        let group = state.groups.get(&tenant.placement.group);
        let region = group.map(|group| &group.region).or(tenant.regions.first());
        region.map_or("", |region| region.as_str())
    }

    /// The resource for a tenant that may have been deleted. If the tenant is unknown, its id is used as the slug.
    pub fn of_id(state: &State, id: &TenantId) -> Resource {
        if let Some(tenant) = state.tenants.get(id) {
            return Resource::of(state, tenant);
        }
        if let Some(known) = state.policies.deleted.get(id) {
            return known.clone();
        }
        let Some(gone) = deleted::get(state, id) else {
            return Resource { slug: id.to_string(), ..Resource::default() };
        };
        let group = state.groups.get(&gone.group);
        let region = group.map(|group| &group.region).or(gone.profile.regions.first());
        Resource {
            slug: gone.profile.slug.to_string(),
            region: region.map(ToString::to_string).unwrap_or_default(),
            labels: gone.profile.labels.clone(),
        }
    }

    pub fn is_fleet(&self) -> bool {
        self.slug.is_empty()
    }
}
