//! The OAuth clients that are registered for Reeve at the identity provider, and how they authenticate.

use std::path::Path;

use reeve_domain::access::identity::session::Kind;
use reeve_domain::digest::{self, Hash};
use reqwest::header::CONTENT_TYPE;
use serde_json::Value;
use url::form_urlencoded;
use zeroize::Zeroizing;

use super::issuer::{Issuer, send};
use super::{Error, unavailable};
use crate::config::Sso;

pub(super) struct Client<'a> {
    sso: &'a Sso,
    pub id: &'a str,
    /// Empty for a public client.
    secret_file: &'a Path,
}

impl<'a> Client<'a> {
    /// The client that starts this kind of session.
    pub fn of(sso: &'a Sso, kind: Kind) -> Client<'a> {
        let (id, secret_file) = match kind == Kind::Certificate && !sso.cli_client_id.is_empty() {
            true => (&sso.cli_client_id, &sso.cli_client_secret_file),
            false => (&sso.client_id, &sso.client_secret_file),
        };
        Client { sso, id, secret_file }
    }

    pub fn hash(&self) -> Hash {
        digest::of(&(&self.sso.issuer, self.id))
    }

    /// Posts a form. The client's credentials go either in the form or in the `Authorization` header. Okta refuses a
    /// request that has them in both places.
    pub async fn post(&self, issuer: &Issuer, endpoint: &str, form: &[(&str, &str)]) -> Result<Value, Error> {
        let url = issuer.endpoint(endpoint)?;
        let secret = self.secret().await?;
        let supports = |method| issuer.supports("token_endpoint_auth_methods_supported", method);
        let is_in_form =
            self.sso.secret_in_form || (supports("client_secret_post") && !supports("client_secret_basic"));
        let (mut request, mut form) = (issuer.client.post(url.clone()), form.to_vec());
        match secret.as_ref().map(|secret| secret.trim()) {
            None => form.push(("client_id", self.id)),
            Some(secret) if is_in_form => form.extend([("client_id", self.id), ("client_secret", secret)]),
            Some(secret) => {
                // RFC 6749 section 2.3.1 requires the id and the secret to be form-encoded.
                let encode =
                    |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
                request = request.basic_auth(encode(self.id), Some(encode(secret)));
            }
        }
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        send(&url, request.body(body)).await
    }

    async fn secret(&self) -> Result<Option<Zeroizing<String>>, Error> {
        if self.secret_file.as_os_str().is_empty() {
            return Ok(None);
        }
        match tokio::fs::read_to_string(self.secret_file).await {
            Ok(secret) => Ok(Some(Zeroizing::new(secret))),
            Err(error) => {
                Err(unavailable(format!("the client's secret in {}: {error}", self.secret_file.display())))
            }
        }
    }
}
