//! Verifies messages that an agent signed with its own key.

use std::time::Duration;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::certificate::Certificate;
use crate::credentials::chain_verifier;
use crate::spiffe::Kind;

/// Verifies the signature with the first certificate of `chain`, and returns the name of the agent in that
/// certificate. This function does not check the certificate's issuer.
pub fn signer(message: &[u8], signature: &[u8], chain: &[Vec<u8>]) -> Option<String> {
    let leaf = chain.first()?;
    let (_, parsed) = X509Certificate::from_der(leaf).ok()?;
    let key = &parsed.public_key().subject_public_key.data;
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key);
    key.verify(message, signature).ok()?;
    match Certificate::read(leaf).ok()?.spiffe().ok()?.kind() {
        Kind::Agent(name) => Some(name.clone()),
        _ => None,
    }
}

/// Whether the chain was issued under one of the roots in `roots_pem`, and was valid at the time `at_ms`.
pub fn is_issued_under(chain: &[Vec<u8>], roots_pem: &str, at_ms: u64) -> bool {
    let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(der.as_slice())).collect();
    let (Some((leaf, above)), Ok(roots)) = (chain.split_first(), chain_verifier(roots_pem)) else {
        return false;
    };
    let at = UnixTime::since_unix_epoch(Duration::from_millis(at_ms));
    roots.verify_client_cert(leaf, above, at).is_ok()
}
