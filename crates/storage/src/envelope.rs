//! Encrypts with AES-256-GCM. An envelope is a random nonce, the ciphertext and the tag, in that order.

use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::{hmac, rand};

/// Why bytes could not be encrypted or decrypted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The bytes were changed, or encrypted with another key or other associated data.
    #[error("encrypted data for {0} cannot be decrypted: it was changed, or encrypted with another key")]
    Broken(String),
    #[error("the system's random number generator failed")]
    NoRandomness,
    #[error("the data for {0} could not be encrypted")]
    NotEncrypted(String),
}

/// Encrypts and decrypts with one key.
///
/// The associated data (`aad`) names the location at which an envelope is stored. An envelope that is copied to
/// another location is read with a different `aad`, so it does not decrypt.
#[derive(Clone)]
pub struct EnvelopeKey {
    key: Arc<LessSafeKey>,
}

impl std::fmt::Debug for EnvelopeKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("EnvelopeKey(***)")
    }
}

impl EnvelopeKey {
    /// Takes a 256-bit key.
    pub fn new(key: &[u8; 32]) -> EnvelopeKey {
        match UnboundKey::new(&AES_256_GCM, key) {
            Ok(key) => EnvelopeKey { key: Arc::new(LessSafeKey::new(key)) },
            Err(_) => unreachable!("AES-256 takes any 32 bytes"),
        }
    }

    /// Encrypts `plain` into an envelope.
    pub fn seal(&self, aad: &[u8], plain: &[u8]) -> Result<Vec<u8>, Error> {
        let mut nonce = [0; NONCE_LEN];
        rand::fill(&mut nonce).map_err(|_| Error::NoRandomness)?;
        let mut out = Vec::with_capacity(NONCE_LEN + plain.len() + AES_256_GCM.tag_len());
        out.extend(nonce);
        out.extend(plain);
        let tag = self
            .key
            .seal_in_place_separate_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(aad),
                &mut out[NONCE_LEN..],
            )
            .map_err(|_| Error::NotEncrypted(String::from_utf8_lossy(aad).into_owned()))?;
        out.extend(tag.as_ref());
        Ok(out)
    }

    /// Decrypts an envelope. Fails if the key or `aad` differs, or if a byte was changed.
    pub fn open(&self, aad: &[u8], sealed: &[u8]) -> Result<Vec<u8>, Error> {
        let broken = || Error::Broken(String::from_utf8_lossy(aad).into_owned());
        let (nonce, body) = sealed.split_at_checked(NONCE_LEN).ok_or_else(broken)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_| broken())?;
        let mut body = body.to_vec();
        let plain = self.key.open_in_place(nonce, Aad::from(aad), &mut body).map_err(|_| broken())?;
        let len = plain.len();
        body.truncate(len);
        Ok(body)
    }
}

/// Derives secrets from a key. The same key and purpose always give the same secret.
#[derive(Clone, Debug)]
pub struct DerivationKey(hmac::Key);

impl DerivationKey {
    /// Takes a 256-bit key.
    pub fn new(key: &[u8; 32]) -> DerivationKey {
        DerivationKey(hmac::Key::new(hmac::HMAC_SHA256, key))
    }

    /// The HMAC-SHA256 of `purpose`.
    pub fn derive(&self, purpose: &str) -> Vec<u8> {
        hmac::sign(&self.0, purpose.as_bytes()).as_ref().to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decryption_needs_the_same_key_aad_and_ciphertext() {
        let sealer = EnvelopeKey::new(&[1; 32]);
        let sealed = sealer.seal(b"log/7", b"cho-ray").unwrap();
        assert_eq!(sealer.open(b"log/7", &sealed).unwrap(), b"cho-ray");
        assert!(sealer.open(b"log/8", &sealed).is_err());
        assert!(EnvelopeKey::new(&[2; 32]).open(b"log/7", &sealed).is_err());
        for at in 0..sealed.len() {
            let mut odd = sealed.clone();
            odd[at] ^= 1;
            assert!(sealer.open(b"log/7", &odd).is_err(), "byte {at}");
        }
        assert!(sealer.open(b"log/7", b"short").is_err());
        assert!(!sealed.windows(7).any(|w| w == b"cho-ray"));
    }
}
