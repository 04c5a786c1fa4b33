//! Encrypts and decrypts the body of a key ring. Each ring's body is encrypted with its own random key.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reeve_domain::cluster::keys::Ring;
use reeve_storage::envelope::EnvelopeKey;
use zeroize::Zeroizing;

use crate::{Error, RootKey, secret};

/// The decrypted body of a ring: the ring's keys in order, then the public recovery key if one is set.
#[derive(Clone)]
pub(crate) struct Body {
    pub keys: Vec<RootKey>,
    pub recovery: Option<[u8; 32]>,
}

/// The additional authenticated data. It omits the provider, so that an operator can correct the provider's address in
/// an exported ring.
fn aad(ring: &Ring) -> Vec<u8> {
    let ids: Vec<&str> = ring.keys.iter().map(|key| key.id.as_str()).collect();
    format!("key_ring/{}/{}/{}", ring.first, ring.generation, ids.join(",")).into_bytes()
}

impl Body {
    pub(crate) fn seal(&self, ring: &Ring, ring_key: &[u8; 32]) -> Result<String, Error> {
        let parts: Vec<&[u8]> =
            self.keys.iter().map(RootKey::secret).chain(&self.recovery).map(|key| key.as_slice()).collect();
        let plain = Zeroizing::new(parts.concat());
        Ok(STANDARD.encode(EnvelopeKey::new(ring_key).seal(&aad(ring), &plain)?))
    }

    pub(crate) fn open(ring: &Ring, ring_key: &[u8; 32]) -> Option<Body> {
        let sealed = STANDARD.decode(&ring.body).ok()?;
        let plain = Zeroizing::new(EnvelopeKey::new(ring_key).open(&aad(ring), &sealed).ok()?);
        let mut secrets = plain.chunks(32).filter_map(secret);
        let mut keys = Vec::new();
        for info in &ring.keys {
            keys.push(RootKey::with_id(info.id.clone(), &*secrets.next()?));
        }
        let recovery = secrets.next().map(|public| *public);
        Some(Body { keys, recovery })
    }
}
