//! `Debug` implementations that omit secrets, so that messages are safe to log.

include!(concat!(env!("OUT_DIR"), "/redacted.rs"));

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

    use crate::{DESCRIPTORS, v1};

    fn sounds_secret(field: &FieldDescriptorProto) -> bool {
        let name = field.name();
        let is_token = matches!(name, "token" | "bearer_token");
        (is_token || name.contains("password") || name.contains("secret"))
            && !name.ends_with("_file")
            && name != "rotate_secret"
    }

    /// The names of the messages, including nested ones, that have a field which looks like a secret.
    fn with_secrets(messages: &[DescriptorProto]) -> Vec<&str> {
        let found = |message: &DescriptorProto| message.field.iter().any(sounds_secret);
        let here = messages.iter().filter(|message| found(message)).map(|message| message.name());
        let inside = messages.iter().flat_map(|message| with_secrets(&message.nested_type));
        here.chain(inside).collect()
    }

    #[test]
    fn debug_output_hides_secrets() {
        let secret = || "s3cr3t".to_owned();
        let printed = [
            format!(
                "{:?}",
                v1::GetCredentialResponse {
                    role: "t_01_a".to_owned(),
                    password: secret(),
                    ..Default::default()
                }
            ),
            format!("{:?}", v1::CreateJoinTokenResponse { token: secret(), ..Default::default() }),
            format!("{:?}", v1::CreateApiTokenResponse { token: secret(), ..Default::default() }),
            format!("{:?}", v1::CreateSignInLinkResponse { token: secret(), ..Default::default() }),
            format!("{:?}", v1::CreateReadOnlyLoginResponse { password: secret(), ..Default::default() }),
            format!("{:?}", v1::CreateReadWriteLoginResponse { password: secret(), ..Default::default() }),
            format!("{:?}", v1::CloneMaskedRequest { secret_key: secret(), ..Default::default() }),
            format!("{:?}", v1::ExportMaskedRequest { secret_key: secret(), ..Default::default() }),
            format!("{:?}", v1::GetMaskKeyResponse { secret_key: secret().into() }),
            format!("{:?}", v1::CreateStreamResponse { signing_secret: secret(), ..Default::default() }),
            format!(
                "{:?}",
                v1::StreamOrder { sink_url: secret(), signing_secret: secret(), ..Default::default() }
            ),
            format!("{:?}", v1::CreateStreamRequest { signing_secret: secret(), ..Default::default() }),
            format!("{:?}", v1::UpdateStreamRequest { signing_secret: secret(), ..Default::default() }),
            format!(
                "{:?}",
                v1::CreateWebhookRequest { url: secret(), signing_secret: secret(), ..Default::default() }
            ),
            format!(
                "{:?}",
                v1::UpdateWebhookRequest { url: secret(), signing_secret: secret(), ..Default::default() }
            ),
            format!("{:?}", v1::RedeemSignInLinkRequest { token: secret() }),
            format!("{:?}", v1::RedeemSignInLinkResponse { token: secret() }),
            format!("{:?}", v1::UpdateStreamResponse { signing_secret: secret(), ..Default::default() }),
            format!("{:?}", v1::UpdateWebhookResponse { secret_key: secret(), ..Default::default() }),
            format!(
                "{:?}",
                v1::SinkCredentials {
                    client_key_pem: secret(),
                    bearer_token: secret(),
                    nats_credentials: secret(),
                    ..Default::default()
                }
            ),
            format!(
                "{:?}",
                v1::CreateReceiverRequest {
                    secret_url: secret(),
                    secret_user: secret(),
                    password: secret(),
                    bearer_token: secret(),
                    routing_key: secret(),
                    ..Default::default()
                }
            ),
            format!("{:?}", v1::CreateWebhookResponse { secret_key: secret(), ..Default::default() }),
            format!("{:?}", v1::StartDeviceSignInResponse { token: secret(), ..Default::default() }),
            format!("{:?}", v1::FinishDeviceSignInRequest { token: secret(), ..Default::default() }),
            format!("{:?}", v1::StartBrowserSignInResponse { token: secret(), ..Default::default() }),
            format!("{:?}", v1::FinishBrowserSignInRequest { token: secret(), ..Default::default() }),
            format!("{:?}", v1::CreateEnrollmentTokenResponse { token: secret(), ..Default::default() }),
            format!("{:?}", v1::FinishBrowserSignInResponse { token: secret() }),
            format!("{:?}", v1::BackChannelLogoutRequest { token: secret() }),
            format!(
                "{:?}",
                v1::EnrollRequest { oidc_token: secret(), token_secret: secret(), ..Default::default() }
            ),
            format!("{:?}", v1::JoinRequest { token_secret: secret(), ..Default::default() }),
            format!("{:?}", v1::JoinNodeRequest { token_secret: secret(), ..Default::default() }),
            format!("{:?}", v1::RenewCaRequest { secret_key: secret(), ..Default::default() }),
            format!("{:?}", v1::S3Keys { access_key: secret(), secret_key: secret() }),
            format!("{:?}", v1::GetBackupKeyResponse { secret_key: secret().into(), ..Default::default() }),
            format!("{:?}", v1::WalRepository { password: secret(), ..Default::default() }),
        ];
        for text in &printed {
            assert!(text.contains("***") && !text.contains("s3cr3t"), "{text}");
        }
        assert!(printed[0].contains("t_01_a"), "other fields are printed: {}", printed[0]);

        let set = FileDescriptorSet::decode(DESCRIPTORS).unwrap();
        let found = set.file.iter().flat_map(|file| with_secrets(&file.message_type));
        let known = printed.iter().filter_map(|text| text.split(' ').next());
        assert_eq!(
            found.collect::<BTreeSet<_>>(),
            known.collect::<BTreeSet<_>>(),
            "add a new secret field to SECRETS in secret_fields.rs, and its message to the list above"
        );
    }
}
