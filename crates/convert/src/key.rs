//! Builds the "subject" for a change of the key provider or the recovery key. The subject is a string that identifies
//! the change.
//!
//! A caller who requests the change must prove that they can decrypt the key ring. The proof is derived from the
//! subject, so it cannot be reused for a different change.

use reeve_domain::digest;

use reeve_proto::v1;

/// The subject for setting a new provider.
///
/// It lists the provider's settings, one per line, in the order of their field numbers. An empty `ca_file` is omitted.
pub fn provider_subject(provider: &v1::KeyProviderSettings) -> String {
    let v1::KeyProviderSettings {
        kind,
        key,
        secret_file,
        address,
        ca_pem,
        namespace,
        mount,
        auth,
        auth_mount,
        role,
        region,
        access_key_file,
        ca_file,
    } = provider.clone();
    let mut lines = vec![
        kind,
        key,
        secret_file,
        address,
        ca_pem,
        namespace,
        mount,
        auth,
        auth_mount,
        role,
        region,
        access_key_file,
    ];
    lines.extend(Some(ca_file).filter(|path| !path.is_empty()));
    lines.join("\n")
}

/// The subject for setting a new recovery key. It is the public key in hex.
pub fn recovery_subject(public_key: &[u8]) -> String {
    digest::hex(public_key)
}
