//! Records which principals have read each tenant's current password.
//!
//! A holder is forgotten when its process releases the password. A reader is kept until the password is replaced,
//! because it may have made a copy.

use std::collections::BTreeSet;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::access::role::{Role, Scope};
use crate::cluster::version::RELEASE_0_5;
use crate::consequence::{Consequence, Kind};
use crate::ids::{Stamp, TenantId};
use crate::machine::state::State;
use crate::tenant::Tenant;
use crate::tenant::credential::CredentialRead;

/// A process whose name begins with this reads the password in order to save it, for example in a URL. Whatever uses
/// the saved password does not follow a rotation.
pub const SAVED_PREFIX: &str = "saved-";

/// What is known about the readers of the current passwords.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Readers {
    /// When the recording began, if the cluster already had tenants at that time.
    pub since: Option<Stamp>,
    pub principals: OrdMap<TenantId, BTreeSet<String>>,
    /// When each password was last read in order to be saved.
    pub saved: OrdMap<TenantId, Stamp>,
    /// The tenants whose password a revoked principal may know. These passwords are rotated at once.
    pub exposed: OrdSet<TenantId>,
}

impl Readers {
    pub fn is_empty(&self) -> bool {
        *self == Readers::default()
    }

    /// Call this when a tenant's password is replaced, or the tenant is removed.
    pub(crate) fn forget(&mut self, tenant: &TenantId) {
        let Readers { since: _, principals, saved, exposed } = self;
        principals.remove(tenant);
        saved.remove(tenant);
        exposed.remove(tenant);
    }
}

/// Call this when the cluster version reaches the first one that records readers.
pub(crate) fn begin(state: &mut State) {
    state.readers.since = (!state.tenants.is_empty()).then_some(state.clock);
}

pub(super) fn record(state: &mut State, at: Stamp, principal: &str, read: &CredentialRead) {
    if state.cluster.version < RELEASE_0_5 {
        return;
    }
    state.readers.principals.entry(read.tenant.clone()).or_default().insert(principal.to_owned());
    if read.instance.starts_with(SAVED_PREFIX) {
        state.readers.saved.insert(read.tenant.clone(), at);
    }
}

/// Whether a program may use a saved copy of the password. If the readers are unknown, that is assumed unless some
/// client is known to hold the password.
pub(crate) fn may_be_saved(state: &State, tenant: &Tenant) -> bool {
    state.readers.saved.contains_key(&tenant.id)
        || (has_unknown_readers(state, tenant) && !state.holders.contains_key(&tenant.id))
}

/// The consequence of rotating a password by hand. A leaked password has none, because the purpose of that rotation is
/// to lock out whoever has a copy.
pub fn rotation_consequence(state: &State, tenant: &Tenant, is_leaked: bool) -> Option<Consequence> {
    (!is_leaked && state.readers.saved.contains_key(&tenant.id)).then(|| {
        Kind::StopsServices.because(format!(
            "the password of {} was handed out in a URL, and a program that uses that URL stops until it gets a new one",
            tenant.slug
        ))
    })
}

pub(super) fn has_revoked_reader(state: &State, tenant: &TenantId) -> bool {
    let mut readers = state.readers.principals.get(tenant).into_iter().flatten();
    readers.any(|id| state.principals.get(id).is_some_and(|known| known.revoked))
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
