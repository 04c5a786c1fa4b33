//! Encodes and decodes a tenant's key object, which is `tenants/TENANT/key` in a backup store.
//!
//! ```text
//! before the first change of keys:  nonce, ciphertext and tag, under the first root key
//! afterwards:                       "ring DIGEST\n", then JSON with the ring, a key id and the envelope
//! ```
//! The envelope is the encrypted list of the tenant's keys, oldest first. An object in the second format includes the
//! key ring that it was encrypted with. A reader therefore needs only the ring's provider (such as Vault) or the
//! recovery key, even in the middle of a key rotation.

use reeve_domain::backup::key_aad;
use reeve_domain::cluster::keys::{Kind, Ring};
use reeve_domain::secret::{Parts, Sealed};
use reeve_domain::{TenantId, digest};
use reeve_storage::envelope;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::root_key::{NONCE_LEN, VERSION};
use crate::{Error, KeyProvider, KeyRing, Secret, random, secret};

/// The length of an object without a ring.
const BARE_LEN: usize = NONCE_LEN + 32 + 16;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Object {
    ring: Ring,
    kid: String,
    envelope: String,
}

/// A tenant's backup keys.
pub struct TenantKeys {
    /// Encrypts new backups.
    pub current: Secret,
    /// The tenant's other keys. Existing backups may be encrypted with any of them.
    pub others: Vec<Secret>,
}

/// The first line of every object that holds this ring.
pub fn prefix(ring: &Ring) -> Vec<u8> {
    format!("ring {}\n", hex::encode(&digest::of(ring)[..8])).into_bytes()
}

/// Returns the ring that is stored in a key object.
pub fn ring_of(object: &[u8]) -> Option<Ring> {
    parse(object).map(|object| object.ring)
}

/// Creates a key object that holds a new random key for the tenant.
pub fn create(keys: &KeyRing, tenant: &TenantId) -> Result<Vec<u8>, Error> {
    seal(keys, tenant, with_derived(keys, vec![random()?])?)
}

/// Decrypts a key object. This may call the provider, if the root key that encrypted the object is not loaded.
pub fn open(keys: &KeyRing, tenant: &TenantId, object: &[u8]) -> Result<TenantKeys, Error> {
    let stored = stored_keys(keys, tenant, object)?;
    let current = stored.last().cloned().ok_or_else(|| damaged(tenant))?;
    // Also add the keys that are derived from the ring's backup keys. The object normally holds them already, but a
    // delayed write may have replaced the object with an older version.
    let mut others = with_derived(keys, stored)?;
    others.retain(|key| *key != current);
    others.reverse();
    Ok(TenantKeys { current, others })
}

/// Re-encrypts a key object under the active ring. Keeps all of the tenant's keys, and adds a tenant key for each new
/// backup key in the ring.
pub fn rewrap(keys: &KeyRing, tenant: &TenantId, object: &[u8]) -> Result<Vec<u8>, Error> {
    seal(keys, tenant, with_derived(keys, stored_keys(keys, tenant, object)?)?)
}

fn parse(object: &[u8]) -> Option<Object> {
    let line_end = object.iter().position(|byte| *byte == b'\n')?;
    serde_json::from_slice(&object[line_end..]).ok()
}

fn stored_keys(keys: &KeyRing, tenant: &TenantId, object: &[u8]) -> Result<Vec<Secret>, Error> {
    let (ring, kid, bytes) = match object.len() {
        BARE_LEN => (None, String::new(), object.to_vec()),
        _ => {
            let object = parse(object).ok_or_else(|| damaged(tenant))?;
            let bytes = hex::decode(&object.envelope).map_err(|_| damaged(tenant))?;
            (Some(object.ring), object.kid, bytes)
        }
    };
    let aad = key_aad(tenant);
    let (nonce, ciphertext) = bytes.split_at_checked(NONCE_LEN).ok_or_else(|| damaged(tenant))?;
    let sealed = Sealed::new(Parts { kid: &kid, version: VERSION, nonce, aad: &aad, ciphertext });
    let plain = keys.open_export(&sealed.ok_or_else(|| damaged(tenant))?, ring.as_ref(), &aad)?;
    Ok(plain.chunks(32).filter_map(secret).collect())
}

/// Adds one tenant key for each backup key in the ring. The added keys are derived rather than random, so that two
/// agents that write the same object concurrently produce the same keys.
fn with_derived(keys: &KeyRing, mut stored: Vec<Secret>) -> Result<Vec<Secret>, Error> {
    let (Some(ring), Some(first)) = (keys.ring(), stored.first()) else {
        return Ok(stored);
    };
    let purpose = Zeroizing::new(format!("tenant_key/{}", *Zeroizing::new(hex::encode(first.as_slice()))));
    for info in ring.keys.iter().filter(|key| key.kind == Kind::Backup) {
        let derived = secret(&keys.key(&info.id)?.derive(&purpose)).ok_or(Error::DamagedRing)?;
        if !stored.contains(&derived) {
            stored.push(derived);
        }
    }
    Ok(stored)
}

fn seal(keys: &KeyRing, tenant: &TenantId, stored: Vec<Secret>) -> Result<Vec<u8>, Error> {
    let plain: Vec<&[u8]> = stored.iter().map(|key| key.as_slice()).collect();
    let (sealed, ring) = keys.seal_for_export(&key_aad(tenant), &Zeroizing::new(plain.concat()))?;
    let envelope = [sealed.parts().nonce, sealed.parts().ciphertext].concat();
    let Some(ring) = ring else {
        return Ok(envelope);
    };
    let object = Object {
        ring: Ring::clone(&ring),
        kid: sealed.parts().kid.to_owned(),
        envelope: hex::encode(envelope),
    };
    let json = serde_json::to_vec(&object).map_err(|_| Error::DamagedRing)?;
    Ok([prefix(&ring), json].concat())
}

fn damaged(tenant: &TenantId) -> Error {
    envelope::Error::Broken(key_aad(tenant)).into()
}
