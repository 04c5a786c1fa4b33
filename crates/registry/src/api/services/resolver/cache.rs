//! Caches recently encoded resolutions, because all processes of a service ask for the same tenants.
//!
//! An entry is built from the State's claims, its groups and one tenant. The entry is reused only while all three are
//! unchanged, so a cached result always equals a fresh one. Changes are detected by comparing pointers. Authorization
//! is not cached: it is checked on each call.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use imbl::OrdMap;
use parking_lot::RwLock;
use reeve_domain::group::Group;
use reeve_domain::values::{Claim, Name};
use reeve_domain::{State, Tenant, TenantId};

/// The cache is cleared when it has this many entries. A typical entry takes about 500 bytes. A resolution larger than
/// `BYTES_MAX` is not cached, so the cache takes at most 16 MB.
const KEPT_MAX: usize = 8_192;
const BYTES_MAX: usize = 1 << 10;

/// A claim, and the caller's network.
pub(super) type CacheKey = (Claim, String);

#[derive(Default)]
pub(super) struct ResolutionCache(RwLock<CacheContents>);

#[derive(Default)]
struct CacheContents {
    claims: OrdMap<Claim, TenantId>,
    groups: OrdMap<Name, Group>,
    answers: HashMap<CacheKey, CachedResolution>,
}

struct CachedResolution {
    id: TenantId,
    /// The tenant is compared by pointer, so its address must not be reused. A weak reference reserves the address,
    /// but does not keep the tenant's secret keys in memory.
    tenant: Weak<Tenant>,
    bytes: Bytes,
}

impl CacheContents {
    fn is_of(&self, state: &State) -> bool {
        self.claims.ptr_eq(&state.claims) && self.groups.ptr_eq(&state.groups)
    }
}

impl ResolutionCache {
    /// The tenant and its resolution in this State, if cached.
    pub(super) fn get<'a>(&self, state: &'a State, question: &CacheKey) -> Option<(&'a Tenant, Bytes)> {
        let kept = self.0.read();
        let answer = kept.answers.get(question).filter(|_| kept.is_of(state))?;
        let tenant = state.tenants.get(&answer.id)?;
        let is_same = std::ptr::eq(Arc::as_ptr(tenant), answer.tenant.as_ptr());
        is_same.then(|| (&**tenant, answer.bytes.clone()))
    }

    /// Caches a resolution that was built from this State.
    pub(super) fn keep(&self, state: &State, question: CacheKey, id: TenantId, bytes: Bytes) {
        let tenant = state.tenants.get(&id).filter(|_| bytes.len() <= BYTES_MAX);
        let Some(tenant) = tenant.map(Arc::downgrade) else {
            return;
        };
        let empty_contents = || CacheContents {
            claims: state.claims.clone(),
            groups: state.groups.clone(),
            answers: HashMap::new(),
        };
        let mut kept = self.0.write();
        let is_over = !kept.is_of(state) || kept.answers.len() >= KEPT_MAX;
        let forgotten = is_over.then(|| std::mem::replace(&mut *kept, empty_contents()));
        kept.answers.insert(question, CachedResolution { id, tenant, bytes });
        // Unlock first: freeing the old entries takes a while, and other calls wait for the lock.
        drop(kept);
        drop(forgotten);
    }
}

#[cfg(test)]
mod tests {
    use reeve_domain::values::Slug;

    use super::*;

    const BYTES: Bytes = Bytes::from_static(b"there");

    /// Returns a State, a cache with one entry built from that State, and the entry's key and tenant.
    fn kept() -> (State, ResolutionCache, CacheKey, TenantId) {
        let golden = include_str!("../../../../../domain/tests/golden/state.v4/busy.hex");
        let bytes = hex::decode(golden.split_whitespace().collect::<String>()).unwrap();
        let state: State = reeve_codec::state::decode(&bytes).unwrap();
        let question = (Claim::Slug(Slug::parse("cho-ray").unwrap()), String::new());
        let (id, encoded) = (state.claims[&question.0].clone(), ResolutionCache::default());
        encoded.keep(&state, question.clone(), id.clone(), BYTES);
        (state, encoded, question, id)
    }

    #[test]
    fn an_entry_is_reused_until_one_of_its_inputs_changes() {
        let (state, encoded, question, id) = kept();
        let after = |change: &dyn Fn(&mut State)| {
            let mut later = state.clone();
            change(&mut later);
            encoded.get(&later, &question).map(|(_, bytes)| bytes)
        };
        assert_eq!(after(&|state| state.revision.0 += 1), Some(BYTES));
        let group = state.tenants[&id].placement.group.clone();
        assert_eq!(after(&|state| state.groups[&group].fenced = true), None);
        assert_eq!(after(&|state| state.claims = state.claims.without(&question.0)), None);
        assert_eq!(after(&|state| drop(state.tenants.remove(&id))), None);
        let hold = |state: &mut State| Arc::make_mut(&mut state.tenants[&id]).legal_hold = true;
        assert_eq!(after(&hold), None);
        assert!(encoded.get(&state, &(question.0.clone(), "dmz".into())).is_none());

        // Changing the tenant invalidates the entry even if this State holds the only strong reference to the tenant.
        let mut unshared = state;
        hold(&mut unshared);
        assert!(encoded.get(&unshared, &question).is_none());
    }

    #[test]
    fn caching_from_a_newer_state_does_not_revive_stale_entries() {
        let (mut state, encoded, question, id) = kept();
        state.groups.clear();
        let other = (question.0.clone(), "dmz".to_owned());
        encoded.keep(&state, other.clone(), id, BYTES);
        assert!(encoded.get(&state, &other).is_some());
        assert!(encoded.get(&state, &question).is_none());
    }

    #[test]
    fn the_number_and_the_size_of_entries_are_limited() {
        let (state, encoded, (claim, _), id) = kept();
        let large = (claim.clone(), "large".to_owned());
        encoded.keep(&state, large.clone(), id.clone(), vec![0; BYTES_MAX + 1].into());
        assert!(encoded.get(&state, &large).is_none());
        for network in 0..2 * KEPT_MAX {
            encoded.keep(&state, (claim.clone(), network.to_string()), id.clone(), BYTES);
            assert!(encoded.0.read().answers.len() <= KEPT_MAX);
        }
    }
}
