//! Builds the text (the subject) that binds a caller's proof to one particular change of keys.

use reeve_domain::digest;

use reeve_proto::v1;

/// For a new provider: its settings in the order of their field numbers, one per line. An empty `ca_file` is omitted.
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

/// For a new recovery key: its public half in hex.
pub fn recovery_subject(public_key: &[u8]) -> String {
    digest::hex(public_key)
}
