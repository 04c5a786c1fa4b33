//! Generates a private key and its certificate signing request.

use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use zeroize::Zeroizing;

/// A private key, which never leaves this machine, and the signing request that is sent to the issuer.
///
/// Keep both in case the join must be retried. The registry accepts a repeated join only if the request has the same
/// bytes. Signing the request again gives different bytes, even with the same key.
pub struct KeyRequest {
    pub key_pem: Zeroizing<String>,
    pub csr_pem: String,
}

impl KeyRequest {
    /// Generates an ECDSA P-256 key and a request without a subject. The issuer decides the name.
    pub fn generate() -> Result<KeyRequest, rcgen::Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let csr_pem = params.serialize_request(&key)?.pem()?;
        Ok(KeyRequest { key_pem: Zeroizing::new(key.serialize_pem()), csr_pem })
    }
}

impl std::fmt::Debug for KeyRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyRequest").field("key_pem", &"***").field("csr_pem", &self.csr_pem).finish()
    }
}
