//! Caches the passwords for login probes. A password stays cached until its tenant leaves this server or the tenant's
//! credential version changes.
//!
//! Even a password that PostgreSQL rejects stays cached. Each fetch writes an audit record, so fetching the password
//! for every probe would flood the audit log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_domain::TenantId;
use reeve_proto::backoff::Backoff;
use tokio::time::Instant;

use crate::checks::isolation::TenantSource;
use crate::credentials::{CredentialSelector, CredentialSource, Login};

/// The initial backoff before a rejected password is fetched again.
const PAUSE: Duration = Duration::from_secs(60);

/// The passwords of the tenants on this server.
pub(super) struct PasswordCache {
    source: Arc<dyn CredentialSource>,
    tenants: Arc<dyn TenantSource>,
    held: Mutex<BTreeMap<TenantId, CachedPassword>>,
}

struct CachedPassword {
    login: Arc<Login>,
    /// The credential version that the agent's records showed just before this password was fetched.
    version: Option<u64>,
    /// When the password may be fetched again if PostgreSQL rejects it.
    refetch: Backoff,
}

impl PasswordCache {
    pub(super) fn new(source: Arc<dyn CredentialSource>, tenants: Arc<dyn TenantSource>) -> PasswordCache {
        PasswordCache { source, tenants, held: Mutex::default() }
    }

    /// Drops a tenant's password if the tenant is not in `known`, or if its credential version has changed.
    pub(super) fn keep_only(&self, known: &BTreeSet<TenantId>) {
        let is_in_force =
            |id: &TenantId, cached: &CachedPassword| self.tenants.credential_version(id) == cached.version;
        self.held.lock().retain(|id, cached| known.contains(id) && is_in_force(id, cached));
    }

    /// The active login, from the cache or the registry. `None` if the fetch fails.
    pub(super) async fn login(&self, tenant: &TenantId, now: Instant) -> Option<Arc<Login>> {
        if let Some(cached) = self.held.lock().get(tenant) {
            return Some(cached.login.clone());
        }
        self.fetch(tenant, now).await
    }

    /// Whether the backoff allows fetching a rejected password again.
    pub(super) fn may_refetch(&self, tenant: &TenantId, now: Instant) -> bool {
        let held = self.held.lock();
        held.get(tenant).is_none_or(|cached| cached.refetch.is_due(now))
    }

    /// Resets the backoff after a successful login. If the password is rejected later, it is then fetched again at
    /// once.
    pub(super) fn note_accepted(&self, tenant: &TenantId) {
        if let Some(cached) = self.held.lock().get_mut(tenant) {
            cached.refetch = Backoff::of(PAUSE);
        }
    }

    /// Fetches the password from the registry, even if one is cached.
    pub(super) async fn fetch(&self, tenant: &TenantId, now: Instant) -> Option<Arc<Login>> {
        // Read the version first. If it changes during the fetch, the next round fetches again.
        let version = self.tenants.credential_version(tenant);
        let login = Arc::new(self.source.fetch(tenant, CredentialSelector::InForce).await.ok()?);
        let mut held = self.held.lock();
        let mut refetch = held.remove(tenant).map_or_else(|| Backoff::of(PAUSE), |cached| cached.refetch);
        refetch.note(now);
        let cached = CachedPassword { login: login.clone(), version, refetch };
        held.insert(tenant.clone(), cached);
        Some(login)
    }
}

#[cfg(test)]
mod tests {
    use reeve_database::tenant::Slot;
    use zeroize::Zeroizing;

    use super::*;

    /// A registry that counts fetches.
    #[derive(Default)]
    struct FakeRegistry {
        fetches: Mutex<u32>,
        version: Mutex<u64>,
    }

    #[tonic::async_trait]
    impl CredentialSource for FakeRegistry {
        async fn is_gone(&self, _: &TenantId) -> Result<bool, String> {
            Ok(false)
        }

        async fn fetch(&self, _: &TenantId, _: CredentialSelector) -> Result<Login, String> {
            *self.fetches.lock() += 1;
            Ok(Login { slot: Slot::A, password: Zeroizing::new(String::new()) })
        }
    }

    impl TenantSource for FakeRegistry {
        fn known(&self) -> BTreeSet<TenantId> {
            BTreeSet::new()
        }

        fn credential_version(&self, _: &TenantId) -> Option<u64> {
            Some(*self.version.lock())
        }

        fn touched_since(&self, _: Instant) -> BTreeSet<TenantId> {
            BTreeSet::new()
        }
    }

    #[tokio::test]
    async fn a_rejected_password_is_fetched_again_with_backoff() {
        let (registry, id) = (Arc::new(FakeRegistry::default()), TenantId::from_random(1));
        let passwords = PasswordCache::new(registry.clone(), registry.clone());
        let all = BTreeSet::from([id.clone()]);
        let began = Instant::now();
        // Simulates a rejected probe every ten seconds, and returns the total number of fetches.
        let refused = async |from: u64, to: u64| {
            for at in (from..to).step_by(10).map(|s| began + Duration::from_secs(s)) {
                passwords.keep_only(&all);
                passwords.login(&id, at).await.unwrap();
                if passwords.may_refetch(&id, at) {
                    passwords.fetch(&id, at).await.unwrap();
                }
            }
            *registry.fetches.lock()
        };
        assert_eq!(refused(0, 60).await, 1, "no second fetch within a minute");
        assert_eq!(refused(60, 86_400).await, 6 + 23, "the pause doubles from a minute up to an hour");
        // After a successful login, the next rejection causes a fetch at once.
        passwords.note_accepted(&id);
        assert_eq!(refused(86_400, 86_460).await, 30);
        // A new credential version also causes a fetch at once.
        *registry.version.lock() += 1;
        assert_eq!(refused(86_460, 86_520).await, 31);
        assert_eq!(refused(86_520, 86_530).await, 32, "a new version resets the backoff");
    }
}
