//! Verifies the OIDC tokens that a service's replicas present when they enroll.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use reeve_domain::access::identity::enrollment::OidcRule;
use reeve_domain::ids::TokenId;
use reeve_domain::machine::frozen_text::OIDC;
use reeve_storage::http_client;
use serde_json::Value;
use url::Url;

use super::issuer::Issuer;
use super::{Error, id_token, unavailable};

/// How long the result of fetching an issuer's keys is cached. Failures are cached too. Replicas that start together
/// then cause only one fetch.
const KEYS_KEPT: Duration = Duration::from_secs(5);

/// A request for an issuer's keys that several callers can await. It yields the result and the time when it finished.
type Fetch = Shared<BoxFuture<'static, (Result<Value, Error>, Instant)>>;

#[derive(Default)]
pub struct Verifier {
    fetches: Mutex<HashMap<TokenId, Fetch>>,
}

impl Verifier {
    /// Verifies a JWT against the `rule` of the enrollment token `id`, and returns the JWT's subject.
    pub async fn verify(&self, id: &TokenId, rule: &OidcRule, jwt: &str) -> Result<String, Error> {
        let refused = |why: &str| Error::Refused(format!("the {OIDC} token {why}"));
        if jwt.is_empty() {
            return Err(refused("is missing; set REEVE_OIDC_TOKEN_FILE"));
        }
        let keys = self.fetch(id, rule).await.0?;
        let claims = id_token::verified_claims(jwt, &keys, &rule.issuer, &rule.audience).map_err(refused)?;
        let subject = claims["sub"].as_str().unwrap_or_default();
        match rule.subjects.contains(subject) {
            true => Ok(subject.to_owned()),
            false => {
                Err(refused(&format!("is for {subject:.256}, which this enrollment token does not allow")))
            }
        }
    }

    fn fetch(&self, id: &TokenId, rule: &OidcRule) -> Fetch {
        let mut fetches = self.fetches.lock();
        fetches.retain(|_, fetch| fetch.peek().is_none_or(|(_, at)| at.elapsed() < KEYS_KEPT));
        let start = || {
            let rule = rule.clone();
            let fetch = async move { (keys(&rule).await, Instant::now()) }.boxed().shared();
            // Finish the fetch in the background, so that a caller that times out gets the result when it retries.
            tokio::spawn(fetch.clone());
            fetch
        };
        fetches.entry(id.clone()).or_insert_with(start).clone()
    }
}

/// Returns the JWKS document that the rule contains, or else fetches the document from the issuer. Fails if the
/// document has a secret key or has no usable signing key.
pub async fn keys(rule: &OidcRule) -> Result<Value, Error> {
    let keys: Value = if rule.jwks.is_empty() {
        let client_for = |url: &Url, timeout| http_client::builder_with_pem(url, &rule.ca_pem, timeout);
        Issuer::discover(&rule.issuer, client_for).await?.keys().await?
    } else {
        serde_json::from_str(&rule.jwks).map_err(|_| unavailable("the JWKS document is not JSON"))?
    };
    let is_secret = |key: &Value| key.get("d").or(key.get("k")).is_some();
    if keys["keys"].as_array().is_some_and(|all| all.iter().any(is_secret)) {
        return Err(unavailable("the JWKS document holds a private or symmetric key"));
    }
    match id_token::signing_key(&keys, None) {
        Some(_) => Ok(keys),
        None => Err(unavailable("the JWKS document holds no RSA, P-256, P-384 or Ed25519 signing key")),
    }
}
