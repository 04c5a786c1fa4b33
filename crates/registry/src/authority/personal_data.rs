//! Encrypts the personal fields of an audit record before the record is proposed to Raft. Each shard of the audit log
//! (one per tenant, and one for the fleet) has its own key.
//!
//! Destroying a shard's key makes its personal fields unreadable, but leaves the audit hash chain intact.

use std::net::SocketAddr;

use reeve_domain::secret::Sealed;
use reeve_domain::{State, TenantId};
use zeroize::Zeroizing;

use super::{Authority, FLEET_AUDIT_KEY};
use crate::keys::{KeyProvider, RootKey};

impl Authority {
    /// Encrypts a caller's address with the tenant's audit key, or with the fleet's audit key if there is no such
    /// tenant. Returns `None` if the key is gone or cannot be decrypted. The record then has no personal fields.
    pub fn personal(&self, state: &State, tenant: Option<&TenantId>, source: SocketAddr) -> Option<Sealed> {
        let known = tenant.and_then(|id| state.tenants.get(id));
        let (key, aad) = match known {
            Some(tenant) => (&tenant.audit_key, tenant.audit_key.parts().aad.to_owned()),
            None => (state.cluster.audit_key.as_ref()?, FLEET_AUDIT_KEY.to_owned()),
        };
        let key = self.open(key, &aad).ok()?;
        let key = Zeroizing::new(<[u8; 32]>::try_from(key.as_slice()).ok()?);
        let shard = known.map_or("fleet", |tenant| tenant.id.as_str());
        RootKey::new(&key).seal(&format!("personal/{shard}"), source.ip().to_string().as_bytes()).ok()
    }
}
