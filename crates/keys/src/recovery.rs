//! The recovery key: an X25519 key pair whose private key is kept offline.
//!
//! Nodes encrypt each new key ring with the public key, so that the private key can recover the ring. The public key
//! is secret too, because an attacker could use it to forge a ring that a recovery would accept. The public key is
//! stored inside the ring's encrypted body, so reading the backups does not reveal it.

use aws_lc_rs::agreement::{PrivateKey, UnparsedPublicKey, X25519, agree};
use reeve_domain::digest;
use reeve_storage::envelope::EnvelopeKey;
use zeroize::Zeroizing;

use crate::root_key::fingerprint;
use crate::{Error, Secret, random, secret};

const AAD: &[u8] = b"key_ring/recovery";

/// A recovery key pair.
#[derive(Clone)]
pub struct RecoveryKey {
    pub(crate) private: Secret,
    public: [u8; 32],
}

impl RecoveryKey {
    pub fn generate() -> Result<RecoveryKey, Error> {
        RecoveryKey::new(random()?).ok_or(Error::DamagedRing)
    }

    pub(crate) fn new(private: Secret) -> Option<RecoveryKey> {
        let key = PrivateKey::from_private_key(&X25519, private.as_slice()).ok()?;
        let public = key.compute_public_key().ok()?.as_ref().try_into().ok()?;
        Some(RecoveryKey { private, public })
    }

    pub fn public(&self) -> [u8; 32] {
        self.public
    }

    pub fn id(&self) -> String {
        id_of(&self.public)
    }

    /// Whether a ring can be encrypted for this public key.
    pub fn is_usable(public: &[u8; 32]) -> bool {
        wrap(public, &[0; 32]).is_ok()
    }

    pub(crate) fn unwrap_key(&self, wrapped: &[u8]) -> Option<Secret> {
        let (ephemeral, sealed) = wrapped.split_at_checked(32)?;
        let sealer = self.shared_with(ephemeral, ephemeral, &self.public)?;
        secret(&Zeroizing::new(sealer.open(AAD, sealed).ok()?))
    }

    fn shared_with(&self, peer: &[u8], ephemeral: &[u8], recipient: &[u8]) -> Option<EnvelopeKey> {
        let own = PrivateKey::from_private_key(&X25519, self.private.as_slice()).ok()?;
        let derive = |shared: &[u8]| {
            let key = Zeroizing::new(digest::of_bytes(&[AAD, shared, ephemeral, recipient]));
            Ok(EnvelopeKey::new(&key))
        };
        agree(&own, UnparsedPublicKey::new(&X25519, peer), (), derive).ok()
    }
}

pub(crate) fn id_of(public: &[u8; 32]) -> String {
    format!("recovery/{}", fingerprint(public))
}

/// Encrypts `key` for the recovery key `public`. Returns an ephemeral public key, followed by the encrypted `key`.
pub(crate) fn wrap(public: &[u8; 32], key: &[u8; 32]) -> Result<Vec<u8>, Error> {
    let ephemeral = RecoveryKey::generate()?;
    let sealer = ephemeral.shared_with(public, &ephemeral.public, public);
    let sealed = sealer.ok_or(Error::DamagedRing)?.seal(AAD, key)?;
    Ok([ephemeral.public.as_slice(), sealed.as_slice()].concat())
}
