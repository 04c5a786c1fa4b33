//! A stream's secrets, which the State holds as one encrypted value.

use aws_lc_rs::hmac;
use prost::Message;
use reeve_convert::BadField;
use reeve_domain::TenantId;
use reeve_domain::ids::StreamId;
use reeve_domain::secret::Sealed;
use reeve_domain::stream::cdc;
use reeve_proto::v1;
use serde::{Deserialize, Serialize};
use tonic::Status;
use zeroize::Zeroizing;

use crate::api::request::sink::{self, SinkUrl};
use crate::api::services::changed_fields;
use crate::api::status;
use crate::authority::Authority;

/// The size limit for one stream's credentials. They must stay small, because a single message to a primary's agent
/// carries the credentials of all streams on that primary.
const CREDENTIALS_BYTES_MAX: usize = 32 << 10;

/// A stream's decrypted secrets. Fields that did not exist before release 0.3 are not serialized when they are empty.
#[derive(Serialize, Deserialize)]
pub(super) struct Secrets {
    pub url: String,
    /// Empty for NATS.
    pub signing_secret: String,
    mask_seed: [u8; 32],
    /// An encoded `SinkCredentials`.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "serde_bytes")]
    credentials: Vec<u8>,
    /// The signing secret from before the last rotation.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub former_secret: String,
    /// The id of the edit request that generated `signing_secret`. The registry returns the secret to a caller again
    /// only if the caller retries that request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub made_by: Option<StreamId>,
}

impl Secrets {
    pub(super) fn new(sink: &SinkUrl) -> Secrets {
        Secrets {
            url: sink.whole.clone(),
            signing_secret: match sink.is_http {
                true => new_signing_secret(),
                false => String::new(),
            },
            mask_seed: rand::random(),
            credentials: Vec::new(),
            former_secret: String::new(),
            made_by: None,
        }
    }

    /// Encrypts the secrets. `id` is the id of the stream's definition.
    pub(super) fn seal(&self, authority: &Authority, id: &StreamId) -> Result<Sealed, Status> {
        let plain = rmp_serde::to_vec_named(self).map(Zeroizing::new);
        let plain = plain.map_err(|error| status::internal("encoding a stream's secrets", &error))?;
        let sealed = authority.seal(&cdc::secrets_place(id), &plain);
        sealed.map_err(|error| status::internal("encrypting a stream's secrets", &error))
    }

    pub(super) fn open(authority: &Authority, id: &StreamId, sealed: &Sealed) -> Result<Secrets, Status> {
        let plain = authority.open(sealed, &cdc::secrets_place(id));
        let plain = plain.map_err(|error| status::internal("decrypting a stream's secrets", &error))?;
        rmp_serde::from_slice(&plain).map_err(|error| status::internal("decoding a stream's secrets", &error))
    }

    pub(super) fn credentials(&self) -> Result<v1::SinkCredentials, Status> {
        let decoded = v1::SinkCredentials::decode(self.credentials.as_slice());
        decoded.map_err(|error| status::internal("decoding a sink's credentials", &error))
    }

    /// Validates a sink's credentials, and stores them in place of the old ones. Returns the kinds of credential that
    /// are set, such as "bearer_token".
    pub(super) fn set_credentials(
        &mut self,
        wire: &v1::SinkCredentials,
        url: &SinkUrl,
    ) -> Result<Vec<String>, BadField> {
        let valid = sink::credentials("credentials", wire, url)?;
        if valid.encoded_len() > CREDENTIALS_BYTES_MAX {
            let kib = CREDENTIALS_BYTES_MAX >> 10;
            let why = format!("may be at most {kib} KiB in total; give only the CA that the sink uses");
            return Err(BadField::new("credentials", why));
        }
        self.credentials = valid.encode_to_vec();
        let kinds = [
            ("ca", &valid.ca_pem),
            ("client_certificate", &valid.client_cert_pem),
            ("bearer_token", &valid.bearer_token),
            ("nats_credentials", &valid.nats_credentials),
        ];
        let present = kinds.into_iter().filter(|(_, value)| !value.is_empty());
        Ok(present.map(|(kind, _)| kind.to_owned()).collect())
    }

    /// The names of the request's fields whose values differ in `new`.
    pub(super) fn changed_fields(&self, new: &Secrets) -> Result<Vec<String>, Status> {
        let (had, has) = (self.credentials()?, new.credentials()?);
        let fields = [
            ("sink_url", &self.url, &new.url),
            ("signing_secret", &self.signing_secret, &new.signing_secret),
            ("credentials.ca_pem", &had.ca_pem, &has.ca_pem),
            ("credentials.client_cert_pem", &had.client_cert_pem, &has.client_cert_pem),
            ("credentials.client_key_pem", &had.client_key_pem, &has.client_key_pem),
            ("credentials.bearer_token", &had.bearer_token, &has.bearer_token),
            ("credentials.nats_credentials", &had.nats_credentials, &has.nats_credentials),
        ];
        Ok(changed_fields::of(&fields.map(|(name, old, new)| (name, old.as_bytes(), new.as_bytes()))))
    }

    /// Derives a tenant's masking key. Each tenant has its own key, so a consumer cannot recognize the same person in
    /// two tenants by comparing masked values.
    pub(super) fn mask_key(&self, tenant: &TenantId) -> Vec<u8> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.mask_seed);
        hmac::sign(&key, tenant.as_str().as_bytes()).as_ref().to_vec()
    }
}

/// Validates and normalises a signing secret that the caller chose. `None` if `text` is empty.
pub(super) fn given_signing_secret(text: &str, is_rotated: bool) -> Result<Option<String>, BadField> {
    let key = sink::signing_key(text, is_rotated)?;
    Ok(key.map(|key| reeve_storage::webhook::secret_text(&key).to_string()))
}

pub(super) fn needs_http(field: &str) -> Status {
    BadField::new(field, "only an HTTP sink has a signing secret").into()
}

pub(super) fn new_signing_secret() -> String {
    reeve_storage::webhook::secret_text(&rand::random::<[u8; 32]>()).to_string()
}
