//! Records which principals have read each tenant's current password.
//!
//! A holder is forgotten when its process releases the password. A reader is kept until the password is replaced,
//! because it may have made a copy.

use std::collections::BTreeSet;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::access::role::{Role, Scope};
use crate::cluster::version::RELEASE_0_5;
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::tenant::Tenant;

/// What is known about the readers of the current passwords.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Readers {
    /// When the recording began, if the cluster already had tenants at that time.
    pub since: Option<Stamp>,
    pub principals: OrdMap<TenantId, BTreeSet<String>>,
    /// The tenants whose password a revoked principal may know. These passwords are rotated at once.
    pub exposed: OrdSet<TenantId>,
}

impl Readers {
    pub fn is_empty(&self) -> bool {
        *self == Readers::default()
    }

    /// Call this when a tenant's password is replaced, or the tenant is removed.
    pub(crate) fn forget(&mut self, tenant: &TenantId) {
        self.principals.remove(tenant);
        self.exposed.remove(tenant);
    }
}

/// Call this when the cluster version reaches the first one that records readers.
pub(crate) fn begin(state: &mut State) {
    state.readers.since = (!state.tenants.is_empty()).then_some(state.clock);
}

pub(super) fn record(state: &mut State, tenant: &TenantId, principal: &str) {
    if state.cluster.version >= RELEASE_0_5 {
        state.readers.principals.entry(tenant.clone()).or_default().insert(principal.to_owned());
    }
}

/// Whether the password is older than the record of its readers, or than a restore of the registry.
fn has_unknown_readers(state: &State, tenant: &Tenant) -> bool {
    let published = tenant.credential_published();
    state.cluster.version < RELEASE_0_5
        || state.readers.since.is_some_and(|since| published <= since)
        || super::may_be_unknown(state, published)
}

/// The tenants whose current password one of these principals may know. If a password's readers are unknown, every
/// service that may read it counts as a reader.
pub(crate) fn known_to<'a>(state: &'a State, ids: &BTreeSet<String>) -> Vec<&'a Tenant> {
    let services = ids.iter().filter_map(|id| state.principals.get(id));
    let scopes: Vec<&Scope> =
        services.filter(|known| known.role == Role::Service).map(|known| &known.scope).collect();
    if scopes.is_empty() {
        return Vec::new();
    }
    let is_known = |tenant: &&Tenant| {
        state.readers.principals.get(&tenant.id).is_some_and(|readers| !readers.is_disjoint(ids))
            || (has_unknown_readers(state, tenant) && scopes.iter().any(|scope| scope.holds(&tenant.id)))
    };
    state.tenants.values().map(AsRef::as_ref).filter(is_known).collect()
}
