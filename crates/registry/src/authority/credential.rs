//! Generates tenants' passwords, and encrypts them before they are proposed to Raft. Each ciphertext is bound to its
//! tenant, login and version.

use reeve_domain::TenantId;
use reeve_domain::secret::Sealed;
use reeve_domain::tenant::credential::{Credential, NextCredential, Slot};

use super::Authority;
use crate::keys;

/// The associated data of a login's encrypted password. It keeps a ciphertext from being used for another login.
pub fn aad(tenant: &TenantId, slot: Slot, version: u64) -> String {
    format!("credential/{tenant}/{}/{version}", slot.letter())
}

impl Authority {
    /// Generates a password for a login, and encrypts it.
    pub fn new_credential(&self, tenant: &TenantId, slot: Slot, version: u64) -> Result<Sealed, keys::Error> {
        self.seal(&aad(tenant, slot, version), self.new_password()?.as_bytes())
    }

    /// Generates a tenant's next credential, for the login that is not in use.
    pub fn next_credential(
        &self,
        tenant: &TenantId,
        now: &Credential,
    ) -> Result<NextCredential, keys::Error> {
        let (slot, version) = (now.active.other(), now.version + 1);
        Ok(NextCredential { version, slot, sealed: self.new_credential(tenant, slot, version)? })
    }
}
