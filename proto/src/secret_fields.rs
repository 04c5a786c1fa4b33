//! The one list of the API's secret fields. `Debug` output and approvals hide them. The build script includes this file.
//!
//! They are not marked with Protobuf's `debug_redact` option. Clients compile the `.proto` files too, and some versions
//! of protoc, such as Debian 12's, reject that option.

/// A field's name, or `Message.field` if that name is harmless in other messages.
const SECRETS: [&str; 21] = [
    "CreateWebhookRequest.url",
    "SetKeyProviderRequest.proof",
    "SetRecoveryKeyRequest.proof",
    "UpdateWebhookRequest.url",
    "access_key",
    "bearer_token",
    "client_key_pem",
    "mask_key",
    "nats_credentials",
    "oidc_token",
    "other_secret_keys",
    "password",
    "previous_signing_secret",
    "routing_key",
    "secret_key",
    "secret_url",
    "secret_user",
    "signing_secret",
    "sink_url",
    "token",
    "token_secret",
];

/// Whether a field holds a secret. `message` is the message's name without its package.
pub fn is_secret_field(message: &str, field: &str) -> bool {
    SECRETS.iter().any(|secret| *secret == field || secret.split_once('.') == Some((message, field)))
}
