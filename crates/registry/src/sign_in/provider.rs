//! A client of the OpenID Connect provider: the device flow (RFC 8628), and the code flow with PKCE (RFC 7636).
//!
//! The node fetches each ID token itself, so no caller can present one. It caches nothing: sign-ins are rare, and a key
//! that the provider adds or withdraws takes effect at once.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reeve_domain::digest;
use reeve_domain::identity::sso::{self, Person};
use reeve_domain::policy::Role;
use reeve_proto::convert;
use reeve_storage::http_client;
use reqwest::header::CONTENT_TYPE;
use serde_json::Value;
use url::{Url, form_urlencoded};
use zeroize::Zeroizing;

use super::issuer::{Issuer, send};
use super::{Error, id_token, unavailable};
use crate::config::Sso;

/// The longest code, URL or error name that is passed on from the provider.
pub const TEXT_BYTES_MAX: usize = 4 << 10;
const DEVICE_GRANT: &str = "urn:ietf:params:oauth:grant-type:device_code";

/// A provider whose discovery document was just read.
pub struct Provider<'a> {
    sso: &'a Sso,
    issuer: Issuer,
}

/// A person whom the provider has confirmed.
pub struct Confirmed {
    pub person: Person,
    pub user_name: String,
    pub role: Role,
}

/// The start of a device flow.
pub struct DeviceCode {
    pub secret: String,
    pub url: String,
    pub user_code: String,
    pub interval: Duration,
    pub ttl: Duration,
}

/// The state of a device flow.
pub enum DevicePoll {
    Pending,
    SlowDown,
    Approved(Confirmed),
}

/// The values of one code flow. All derive from a secret in the browser's cookie, so any node can finish the flow.
pub struct CodeFlow<'a> {
    pub secret: &'a str,
    pub redirect_uri: String,
}

impl CodeFlow<'_> {
    fn derive(&self, purpose: &str) -> String {
        URL_SAFE_NO_PAD.encode(digest::of(&(purpose, self.secret)))
    }

    pub fn state(&self) -> String {
        self.derive("state")
    }
}

impl<'a> Provider<'a> {
    pub async fn discover(sso: &'a Sso) -> Result<Provider<'a>, Error> {
        let client_for = |url: &Url, timeout| http_client::builder(url, &sso.ca_file, timeout);
        let issuer = Issuer::discover(&sso.issuer, client_for).await?;
        Ok(Provider { sso, issuer })
    }

    pub async fn start_device(&self) -> Result<DeviceCode, Error> {
        let answer = self
            .post(
                "device_authorization_endpoint",
                &[("scope", self.sso.scopes.as_str())],
            )
            .await?;
        if let Some(error) = text(&answer, "error") {
            return Err(unavailable(format!("it refused the device flow with {error}")));
        }
        let required = |key: &str| text(&answer, key).ok_or_else(|| unavailable(format!("it sent no {key}")));
        let seconds = |key: &str, default: u64| {
            Duration::from_secs(answer[key].as_u64().unwrap_or(default).clamp(1, 3_600))
        };
        Ok(DeviceCode {
            secret: required("device_code")?,
            url: required("verification_uri_complete").or_else(|_| required("verification_uri"))?,
            user_code: required("user_code")?,
            interval: seconds("interval", 5),
            ttl: seconds("expires_in", 600),
        })
    }

    pub async fn poll_device(&self, device_code: &str) -> Result<DevicePoll, Error> {
        let form = [("grant_type", DEVICE_GRANT), ("device_code", device_code)];
        let answer = self.post("token_endpoint", &form).await?;
        Ok(match answer["error"].as_str() {
            Some("authorization_pending") => DevicePoll::Pending,
            Some("slow_down") => DevicePoll::SlowDown,
            _ => DevicePoll::Approved(self.confirm(&answer, None).await?),
        })
    }

    /// The provider's sign-in page for this flow.
    pub fn authorization_url(&self, flow: &CodeFlow<'_>) -> Result<String, Error> {
        let challenge = digest::of_bytes(&[flow.derive("verifier").as_bytes()]);
        let mut url = self.issuer.endpoint("authorization_endpoint")?;
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.sso.client_id)
            .append_pair("redirect_uri", &flow.redirect_uri)
            .append_pair("scope", &self.sso.scopes)
            .append_pair("state", &flow.state())
            .append_pair("nonce", &flow.derive("nonce"))
            .append_pair("code_challenge", &URL_SAFE_NO_PAD.encode(challenge))
            .append_pair("code_challenge_method", "S256");
        Ok(url.into())
    }

    pub async fn exchange_code(&self, flow: &CodeFlow<'_>, code: &str) -> Result<Confirmed, Error> {
        let (verifier, nonce) = (flow.derive("verifier"), flow.derive("nonce"));
        let form = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", flow.redirect_uri.as_str()),
            ("code_verifier", verifier.as_str()),
        ];
        let answer = self.post("token_endpoint", &form).await?;
        self.confirm(&answer, Some(nonce.as_str())).await
    }

    /// Verifies the token endpoint's answer, and maps the person's groups to a role.
    async fn confirm(&self, answer: &Value, nonce: Option<&str>) -> Result<Confirmed, Error> {
        match text(answer, "error").as_deref() {
            None => {}
            Some("access_denied") => return Err(refused("the sign-in was declined at the provider")),
            Some("invalid_grant" | "expired_token") => {
                return Err(refused(
                    "the provider's code is unknown, has expired or was already used",
                ));
            }
            Some(error) => return Err(unavailable(format!("it refused Reeve's request with {error}"))),
        }
        let token = answer["id_token"].as_str();
        let token = token.ok_or_else(|| unavailable("it sent no ID token"))?;
        let keys = self.issuer.keys().await?;
        let mut claims = id_token::verify(token, &keys, self.sso, nonce)?;
        let name = &self.sso.groups_claim;
        if id_token::claim(&claims, name).is_none() && self.issuer.discovery["userinfo_endpoint"].is_string()
        {
            claims = self.user_info(answer, &claims["sub"]).await?;
        }
        let groups = id_token::claim(&claims, name);
        let groups = groups.ok_or_else(|| refused(format!("the provider sent no claim {name}")))?;
        let groups = id_token::groups(groups)?;
        let role = self.sso.role(&groups);
        let user_name = id_token::claim(&claims, &self.sso.name_claim).or(claims.get("email"));
        let user_name = user_name.and_then(Value::as_str).unwrap_or_default();
        let subject = claims["sub"].as_str().unwrap_or_default();
        let shown: String = user_name.chars().take(64).collect();
        Ok(Confirmed {
            role: role
                .ok_or_else(|| refused(format!("none of the groups of {shown:?} has a role in Reeve")))?,
            user_name: user_name.to_owned(),
            person: Person {
                subject: sso::subject(&self.sso.issuer, subject),
                groups,
            },
        })
    }

    /// Many providers keep their ID tokens small, and list the groups only here.
    async fn user_info(&self, answer: &Value, subject: &Value) -> Result<Value, Error> {
        let url = self.issuer.endpoint("userinfo_endpoint")?;
        let token = answer["access_token"].as_str().unwrap_or_default();
        let claims = send(&url, self.issuer.client.get(url.clone()).bearer_auth(token)).await?;
        match claims["sub"] == *subject {
            true => Ok(claims),
            false => Err(refused(
                "the provider's user info is not about the ID token's subject",
            )),
        }
    }

    /// Posts a form as Reeve's client.
    async fn post(&self, endpoint: &str, form: &[(&str, &str)]) -> Result<Value, Error> {
        let url = self.issuer.endpoint(endpoint)?;
        let body = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(form)
            .append_pair("client_id", &self.sso.client_id)
            .finish();
        let request = self.issuer.client.post(url.clone()).body(body);
        let mut request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        if !self.sso.client_secret_file.as_os_str().is_empty() {
            let secret = tokio::fs::read_to_string(&self.sso.client_secret_file).await;
            let secret = secret.map_err(|error| unavailable(format!("sso.client_secret_file: {error}")))?;
            let secret = Zeroizing::new(secret);
            // RFC 6749 section 2.3.1 has both parts encoded like form values.
            let encode = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
            request = request.basic_auth(encode(&self.sso.client_id), Some(encode(secret.trim())));
        }
        send(&url, request).await
    }
}

/// A string of an answer, if it is safe to print on a terminal.
fn text(answer: &Value, key: &str) -> Option<String> {
    let found = answer[key].as_str()?;
    convert::line(key, found, TEXT_BYTES_MAX)
        .ok()
        .map(|()| found.to_owned())
}

fn refused(why: impl ToString) -> Error {
    Error::Refused(why.to_string())
}
