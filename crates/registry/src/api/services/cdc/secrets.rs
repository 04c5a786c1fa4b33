//! The secrets of a stream, which State holds in one envelope.

use aws_lc_rs::hmac;
use reeve_domain::TenantId;
use reeve_domain::cdc::{self, Spec};
use reeve_domain::ids::StreamId;
use reeve_domain::secret::Sealed;
use serde::{Deserialize, Serialize};
use tonic::Status;
use zeroize::Zeroizing;

use crate::api::request::sink::SinkUrl;
use crate::api::status;
use crate::authority::Authority;

#[derive(Serialize, Deserialize)]
pub(super) struct Secrets {
    pub url: String,
    /// Empty for NATS.
    pub signing_secret: String,
    mask_seed: [u8; 32],
}

impl Secrets {
    pub(super) fn seal_new(authority: &Authority, id: &StreamId, sink: &SinkUrl) -> Result<Sealed, Status> {
        let secrets = Secrets {
            url: sink.whole.clone(),
            signing_secret: match sink.is_http {
                true => reeve_storage::webhook::secret_text(&rand::random::<[u8; 32]>()).to_string(),
                false => String::new(),
            },
            mask_seed: rand::random(),
        };
        let plain = rmp_serde::to_vec_named(&secrets).map(Zeroizing::new);
        let plain = plain.map_err(|error| status::internal("encoding a stream's secrets", &error))?;
        let sealed = authority.seal(&cdc::secrets_place(id), &plain);
        sealed.map_err(|error| status::internal("encrypting a stream's secrets", &error))
    }

    pub(super) fn open(authority: &Authority, spec: &Spec) -> Result<Secrets, Status> {
        let plain = authority.open(&spec.secrets, &cdc::secrets_place(&spec.id));
        let plain = plain.map_err(|error| status::internal("decrypting a stream's secrets", &error))?;
        rmp_serde::from_slice(&plain).map_err(|error| status::internal("decoding a stream's secrets", &error))
    }

    /// One for each tenant, so that a channel's consumer cannot link a person across tenants.
    pub(super) fn mask_key(&self, tenant: &TenantId) -> Vec<u8> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.mask_seed);
        hmac::sign(&key, tenant.as_str().as_bytes()).as_ref().to_vec()
    }
}
