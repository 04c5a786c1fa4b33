//! A 256-bit root key, and the trait for encrypting and decrypting secrets.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use reeve_domain::cluster::keys::Ring;
use reeve_domain::secret::{Parts, Sealed};
use reeve_storage::envelope::{self, DerivationKey, EnvelopeKey};
use zeroize::Zeroizing;

use crate::{Error, KeyFile, Secret};

/// Encrypts secrets with the current root key. Decrypts each secret with the root key whose id is stored with it.
pub trait KeyProvider: Send + Sync {
    /// Identifies the current root key without revealing it.
    fn kid(&self) -> String;

    /// Encrypts a secret, with `aad` as the additional authenticated data.
    fn seal(&self, aad: &str, plain: &[u8]) -> Result<Sealed, Error>;

    /// Decrypts a secret, if it was encrypted with the same `aad`.
    fn open(&self, sealed: &Sealed, aad: &str) -> Result<Zeroizing<Vec<u8>>, Error>;

    /// Returns the HMAC-SHA256 of `purpose`, keyed with the current root key. The result changes when the root key is
    /// rotated, so stored data must not depend on the result.
    fn derive(&self, purpose: &str) -> Zeroizing<Vec<u8>>;

    /// Encrypts a secret that will be stored outside the cluster. The caller must store the returned key ring with the
    /// secret.
    fn seal_for_export(&self, aad: &str, plain: &[u8]) -> Result<(Sealed, Option<Arc<Ring>>), Error> {
        Ok((self.seal(aad, plain)?, None))
    }

    /// Decrypts an exported secret. If the secret's root key is not loaded, this method first decrypts the key ring
    /// that was stored with the secret. That step may call the ring's provider, such as Vault or AWS KMS.
    fn open_export(
        &self,
        sealed: &Sealed,
        _ring: Option<&Ring>,
        aad: &str,
    ) -> Result<Zeroizing<Vec<u8>>, Error> {
        self.open(sealed, aad)
    }
}

/// A key in this process's memory.
#[derive(Clone)]
pub struct RootKey {
    secret: Secret,
    sealer: EnvelopeKey,
    kid: String,
}

pub(crate) const NONCE_LEN: usize = 12;
pub(crate) const VERSION: u32 = 1;

impl RootKey {
    /// Reads 64 hex digits from a file that only its owner may read.
    pub fn read(path: &Path) -> Result<RootKey, Error> {
        let file = KeyFile::read(path)?;
        file.plain_key().cloned().ok_or_else(|| Error::NoKey(path.to_owned()))
    }

    /// Creates a root key from the key in a key file.
    pub fn new(key: &[u8; 32]) -> RootKey {
        RootKey::with_id(format!("file/{}", fingerprint(key)), key)
    }

    pub(crate) fn with_id(kid: String, key: &[u8; 32]) -> RootKey {
        RootKey { secret: Zeroizing::new(*key), sealer: EnvelopeKey::new(key), kid }
    }

    pub fn id(&self) -> &str {
        &self.kid
    }

    pub(crate) fn secret(&self) -> &[u8; 32] {
        &self.secret
    }
}

/// Identifies a key without revealing it.
pub(crate) fn fingerprint(key: &[u8; 32]) -> String {
    hex::encode(&reeve_domain::digest::of_bytes(&[b"reeve root key id", key])[..4])
}

impl fmt::Debug for RootKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RootKey({})", self.kid)
    }
}

impl KeyProvider for RootKey {
    fn kid(&self) -> String {
        self.kid.clone()
    }

    fn derive(&self, purpose: &str) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(DerivationKey::new(&self.secret).derive(purpose))
    }

    fn seal(&self, aad: &str, plain: &[u8]) -> Result<Sealed, Error> {
        let mut bytes = self.sealer.seal(aad.as_bytes(), plain)?;
        let ciphertext = bytes.split_off(NONCE_LEN);
        let parts = Parts { kid: &self.kid, version: VERSION, nonce: &bytes, aad, ciphertext: &ciphertext };
        Sealed::new(parts).ok_or_else(|| envelope::Error::Broken(aad.to_owned()).into())
    }

    fn open(&self, sealed: &Sealed, aad: &str) -> Result<Zeroizing<Vec<u8>>, Error> {
        let parts = sealed.parts();
        if parts.aad != aad || parts.version != VERSION {
            return Err(envelope::Error::Broken(aad.to_owned()).into());
        }
        let bytes = [parts.nonce, parts.ciphertext].concat();
        Ok(Zeroizing::new(self.sealer.open(aad.as_bytes(), &bytes)?))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn decrypting_a_secret_needs_the_same_aad_and_key() {
        let root = RootKey::new(&[3; 32]);
        let sealed = root.seal("credential/t_1/a/1", b"secret").unwrap();
        assert_eq!(root.open(&sealed, "credential/t_1/a/1").unwrap().as_slice(), b"secret");
        assert!(root.open(&sealed, "credential/t_2/a/1").is_err());
        let moved = Parts { aad: "credential/t_2/a/1", ..sealed.parts() };
        let moved = Sealed::new(moved).unwrap();
        assert!(root.open(&moved, "credential/t_2/a/1").is_err());
        assert!(RootKey::new(&[4; 32]).open(&sealed, "credential/t_1/a/1").is_err());
    }

    #[test]
    fn a_key_file_must_be_private_and_valid() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("root.key");
        assert!(matches!(RootKey::read(&path), Err(Error::Read { .. })));
        std::fs::write(&path, hex::encode([5; 32])).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
        assert!(matches!(RootKey::read(&path), Err(Error::TooOpen(_))));
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        assert!(RootKey::read(&path).is_ok());
        std::fs::write(&path, "no key").unwrap();
        assert!(matches!(RootKey::read(&path), Err(Error::NoKey(_))));
    }
}
