//! A client of the OpenID Connect provider: the device flow (RFC 8628), and the code flow with PKCE (RFC 7636).
//!
//! The node fetches each ID token from the provider itself, and never accepts an ID token from a caller. Sign-ins are
//! rare, so the node caches nothing. When the provider adds or withdraws a signing key, the change therefore takes
//! effect at once.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reeve_convert as convert;
use reeve_domain::access::identity::provider_session::{Logout, ProviderSession};
use reeve_domain::access::identity::session::Kind;
use reeve_domain::access::identity::sso;
use reeve_domain::digest::{self, Hash};
use reeve_storage::http_client;
use serde_json::Value;
use url::{Url, form_urlencoded};
use zeroize::Zeroizing;

use super::account::{self, Account};
use super::client::Client;
use super::issuer::{Issuer, error_in};
use super::{Error, id_token, refused, unavailable};
use crate::config::Sso;

/// The maximum length of a code or URL that the node passes on from the provider.
pub const TEXT_BYTES_MAX: usize = 4 << 10;
const DEVICE_GRANT: &str = "urn:ietf:params:oauth:grant-type:device_code";
const OFFLINE_ACCESS: &str = "offline_access";
/// If a device flow uses PKCE, its secret starts with this prefix and has the form `pkce.VERIFIER.DEVICE_CODE`.
const WITH_VERIFIER: &str = "pkce.";

/// A provider whose discovery document was just read.
pub struct Provider<'a> {
    sso: &'a Sso,
    issuer: Issuer,
}

/// A person whom the provider has confirmed.
pub struct Confirmed {
    pub account: Account,
    /// A hash of the issuer and the OAuth client's id. See `ProviderSession` for `sid` and `issued_s`.
    pub client: Hash,
    pub sid: Option<Hash>,
    pub issued_s: u64,
    pub refresh_token: Option<Zeroizing<String>>,
}

/// The result of a refresh, when the provider accepted the refresh token.
pub struct Refreshed {
    /// The new refresh token, if the provider issued one. It must be stored even if the account could not be read.
    pub refresh_token: Option<Zeroizing<String>>,
    /// The person's account, or an error if the provider did not return the person's claims.
    pub account: Result<Account, Error>,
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
    Approved(Box<Confirmed>),
}

/// One authorization code flow. Its state, nonce and PKCE verifier are derived from a secret in the browser's cookie,
/// so any node can finish the flow.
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

    /// Starts a device flow. `verifier` is a random string for PKCE. It becomes part of the secret that the CLI sends
    /// with each poll. The node therefore stores nothing, and any node can finish the flow.
    pub async fn start_device(&self, verifier: &str) -> Result<DeviceCode, Error> {
        let uses_pkce =
            self.sso.device_pkce && self.issuer.supports("code_challenge_methods_supported", "S256");
        let verifier = uses_pkce.then_some(verifier);
        let challenge = verifier.map(challenge);
        let scopes = scopes(self.sso, &self.issuer.discovery);
        let mut form = vec![("scope", scopes.as_str())];
        if let Some(challenge) = &challenge {
            form.extend([("code_challenge", challenge.as_str()), ("code_challenge_method", "S256")]);
        }
        let client = Client::of(self.sso, Kind::Certificate);
        let mut answer = client.post(&self.issuer, "device_authorization_endpoint", &form).await?;
        // A provider may list `offline_access`, and still refuse it to this client.
        if answer["error"] == "invalid_scope" && scopes != self.sso.scopes {
            form[0] = ("scope", self.sso.scopes.as_str());
            answer = client.post(&self.issuer, "device_authorization_endpoint", &form).await?;
        }
        if let Some(error) = error_in(&answer) {
            return Err(Error::Rejected(format!("it refused the device flow ({error})")));
        }
        let prefix = verifier.map(|verifier| format!("{WITH_VERIFIER}{verifier}."));
        // `verification_url` is Google's name for this field.
        let url = ["verification_uri_complete", "verification_uri", "verification_url"]
            .into_iter()
            .find_map(|key| text(&answer, key));
        let required = |key: &str| text(&answer, key).ok_or_else(|| unavailable(format!("it sent no {key}")));
        let seconds = |key: &str, default: u64| {
            Duration::from_secs(answer[key].as_u64().unwrap_or(default).clamp(1, 3_600))
        };
        Ok(DeviceCode {
            secret: prefix.unwrap_or_default() + &required("device_code")?,
            url: url.ok_or_else(|| unavailable("it sent no verification_uri"))?,
            user_code: required("user_code")?,
            interval: seconds("interval", 5),
            ttl: seconds("expires_in", 600),
        })
    }

    pub async fn poll_device(&self, secret: &str) -> Result<DevicePoll, Error> {
        let mut form = vec![("grant_type", DEVICE_GRANT)];
        match secret.strip_prefix(WITH_VERIFIER).and_then(|rest| rest.split_once('.')) {
            Some((verifier, code)) => form.extend([("device_code", code), ("code_verifier", verifier)]),
            None => form.push(("device_code", secret)),
        }
        let client = Client::of(self.sso, Kind::Certificate);
        let answer = client.post(&self.issuer, "token_endpoint", &form).await?;
        Ok(match answer["error"].as_str() {
            Some("authorization_pending") => DevicePoll::Pending,
            Some("slow_down") => DevicePoll::SlowDown,
            _ => DevicePoll::Approved(Box::new(self.confirm(&client, &answer, None).await?)),
        })
    }

    /// The provider's sign-in page for this flow.
    pub fn authorization_url(&self, flow: &CodeFlow<'_>) -> Result<String, Error> {
        let mut url = self.issuer.endpoint("authorization_endpoint")?;
        url.query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.sso.client_id)
            .append_pair("redirect_uri", &flow.redirect_uri)
            .append_pair("scope", &scopes(self.sso, &self.issuer.discovery))
            .append_pair("state", &flow.state())
            .append_pair("nonce", &flow.derive("nonce"))
            .append_pair("code_challenge", &challenge(&flow.derive("verifier")))
            .append_pair("code_challenge_method", "S256")
            .extend_pairs(form_urlencoded::parse(self.sso.authorization_parameters.as_bytes()));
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
        let client = Client::of(self.sso, Kind::Browser);
        let answer = client.post(&self.issuer, "token_endpoint", &form).await?;
        self.confirm(&client, &answer, Some(nonce.as_str())).await
    }

    /// Asks the provider whether the owner of a session may stay signed in. `Error::Refused` means that the session
    /// must end.
    pub async fn refresh(
        &self,
        kind: Kind,
        session: &ProviderSession,
        had_groups: bool,
        token: &str,
    ) -> Result<Refreshed, Error> {
        let client = Client::of(self.sso, kind);
        if client.hash() != session.client {
            return Err(refused("the issuer or the client in [sso] has changed"));
        }
        let form = [("grant_type", "refresh_token"), ("refresh_token", token)];
        let answer = client.post(&self.issuer, "token_endpoint", &form).await?;
        check_granted(&answer)?;
        let account = if answer["id_token"].is_string() {
            let confirmed = self.confirm(&client, &answer, None).await;
            confirmed.map(|confirmed| confirmed.account)
        } else if self.issuer.discovery["userinfo_endpoint"].is_string() {
            let claims = account::user_info(&self.issuer, access_token(&answer)).await;
            claims.and_then(|claims| {
                Account::of_user_info(self.sso, &claims, session.groups_in_user_info, had_groups)
            })
        } else {
            Err(unavailable("it sent no ID token, and has no userinfo endpoint"))
        };
        Ok(Refreshed { refresh_token: refresh_token(&answer).filter(|new| new.as_str() != token), account })
    }

    pub async fn verify_logout(&self, token: &str) -> Result<Logout, Error> {
        id_token::verify_logout(token, &self.issuer.keys().await?, self.sso)
    }

    /// Verifies the token endpoint's answer, and reads the person's account.
    async fn confirm(
        &self,
        client: &Client<'_>,
        answer: &Value,
        nonce: Option<&str>,
    ) -> Result<Confirmed, Error> {
        check_granted(answer)?;
        let token = answer["id_token"].as_str();
        let token = token.ok_or_else(|| unavailable("it sent no ID token"))?;
        let keys = self.issuer.keys().await?;
        let claims = id_token::verify(token, &keys, &self.sso.issuer, client.id, nonce)?;
        Ok(Confirmed {
            client: client.hash(),
            sid: claims["sid"].as_str().map(|sid| sso::subject(&self.sso.issuer, sid)),
            issued_s: claims["iat"].as_u64().unwrap_or_default(),
            refresh_token: refresh_token(answer),
            account: Account::read(self.sso, &self.issuer, claims, access_token(answer)).await?,
        })
    }
}

/// The scopes to request. Most providers issue a refresh token only for `offline_access`, but Google refuses that scope
/// and does not list it. Keycloak lists it, but its offline tokens outlive a sign-out, and its ordinary ones do not.
fn scopes(sso: &Sso, discovery: &Value) -> String {
    let mut listed = discovery["scopes_supported"].as_array().into_iter().flatten();
    let endpoint = discovery["token_endpoint"].as_str().unwrap_or_default();
    let is_added = sso.offline_access
        && sso.recheck_ms > 0
        && listed.any(|scope| scope == OFFLINE_ACCESS)
        && !endpoint.ends_with("/protocol/openid-connect/token")
        && sso.scopes.split(' ').all(|scope| scope != OFFLINE_ACCESS);
    if is_added { format!("{} {OFFLINE_ACCESS}", sso.scopes) } else { sso.scopes.clone() }
}

/// Fails if the token endpoint returned an error. An error about the person becomes `Error::Refused`, and an error
/// about Reeve's client becomes `Error::Rejected`.
fn check_granted(answer: &Value) -> Result<(), Error> {
    let Some(error) = error_in(answer) else {
        return Ok(());
    };
    Err(match answer["error"].as_str().unwrap_or_default() {
        "access_denied" | "authorization_declined" | "admin_policy_enforced" | "org_internal" => {
            refused(format!("the sign-in was declined at the provider ({error})"))
        }
        "invalid_grant"
        | "expired_token"
        | "bad_verification_code"
        | "interaction_required"
        | "consent_required" => refused(format!("the provider no longer accepts this sign-in ({error})")),
        _ => Error::Rejected(format!("it refused Reeve's request ({error})")),
    })
}

fn challenge(verifier: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest::of_bytes(&[verifier.as_bytes()]))
}

fn access_token(answer: &Value) -> &str {
    answer["access_token"].as_str().unwrap_or_default()
}

fn refresh_token(answer: &Value) -> Option<Zeroizing<String>> {
    let token = answer["refresh_token"].as_str().filter(|token| !token.is_empty());
    token.map(|token| Zeroizing::new(token.to_owned()))
}

/// The string field `key` of a response, if its value is safe to print on a terminal.
fn text(answer: &Value, key: &str) -> Option<String> {
    let found = answer[key].as_str()?;
    convert::line(key, found, TEXT_BYTES_MAX).ok().map(|()| found.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn offline_access_is_requested_only_where_it_is_listed_and_needed() {
        let provider = |path: &str, listed: &str| json!({"token_endpoint": format!("https://id.example{path}"), "scopes_supported": ["openid", listed]});
        let okta = provider("/oauth2/v1/token", OFFLINE_ACCESS);
        let keycloak = provider("/realms/hospital/protocol/openid-connect/token", OFFLINE_ACCESS);
        let google = provider("/token", "email");
        let named = Sso { scopes: "openid offline_access".to_owned(), ..Sso::default() };
        for (sso, discovery, times) in [
            (Sso::default(), &okta, 1),
            (named.clone(), &okta, 1),
            (Sso { offline_access: false, ..Sso::default() }, &okta, 0),
            (Sso { recheck_ms: 0, ..Sso::default() }, &okta, 0),
            (Sso::default(), &keycloak, 0),
            (named, &keycloak, 1),
            (Sso::default(), &google, 0),
            (Sso::default(), &Value::Null, 0),
        ] {
            assert_eq!(scopes(&sso, discovery).matches(OFFLINE_ACCESS).count(), times, "{sso:?} {discovery}");
        }
    }
}
