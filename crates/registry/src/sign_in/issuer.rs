//! Reads an OpenID Connect issuer's discovery document and keys.

use std::time::Duration;

use reeve_domain::text::clip;
use reeve_storage::http_client::{RequestError, is_loopback};
use reqwest::header::ACCEPT;
use reqwest::{Client, ClientBuilder, RequestBuilder};
use serde_json::Value;
use url::Url;

use super::{Error, unavailable};

/// The timeout of each request to the issuer.
const TIMEOUT: Duration = Duration::from_secs(8);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const DESCRIPTION_BYTES_MAX: usize = 500;

/// An issuer whose discovery document was just read.
pub(super) struct Issuer {
    pub client: Client,
    pub discovery: Value,
    url: Url,
}

/// Whether this URL is valid for an issuer. It must use https, or http on a loopback host. It must not have a query, a
/// fragment or a password.
pub fn is_valid_url(issuer: &str) -> bool {
    Url::parse(issuer).is_ok_and(|url| {
        (url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url.host())))
            && url.query().is_none()
            && url.fragment().is_none()
            && url.password().is_none()
    })
}

impl Issuer {
    pub async fn discover(
        name: &str,
        client_for: impl FnOnce(&Url, Duration) -> Result<ClientBuilder, String>,
    ) -> Result<Issuer, Error> {
        let url = format!("{}/.well-known/openid-configuration", name.trim_end_matches('/'));
        let url = Url::parse(&url).map_err(unavailable)?;
        let builder = client_for(&url, TIMEOUT).map_err(unavailable)?;
        let client = builder.timeout(TIMEOUT).build().map_err(unavailable)?;
        let discovery = send(&url, client.get(url.clone())).await?;
        match discovery["issuer"].as_str() == Some(name) {
            true => Ok(Issuer { client, discovery, url }),
            false => Err(unavailable(format!("its discovery document does not name the issuer {name}"))),
        }
    }

    /// Whether a list in the discovery document has this value.
    pub fn supports(&self, list: &str, value: &str) -> bool {
        self.discovery[list].as_array().is_some_and(|all| all.iter().any(|one| one == value))
    }

    /// Fetches the issuer's JWKS document.
    pub async fn keys(&self) -> Result<Value, Error> {
        let url = self.endpoint("jwks_uri")?;
        send(&url, self.client.get(url.clone())).await
    }

    /// An endpoint from the discovery document. The endpoint may use plain HTTP only if it is on a loopback host and
    /// the issuer's own URL also uses plain HTTP.
    pub fn endpoint(&self, key: &str) -> Result<Url, Error> {
        let url = self.discovery[key].as_str().and_then(|url| Url::parse(url).ok());
        let is_local = |url: &Url| url.scheme() == self.url.scheme() && is_loopback(url.host());
        let url = url.filter(|url| url.scheme() == "https" || is_local(url));
        url.ok_or_else(|| unavailable(format!("its discovery document has no https URL for {key}")))
    }
}

/// Sends the request, and returns the JSON body if the response is a success or an OAuth error.
pub(super) async fn send(url: &Url, request: RequestBuilder) -> Result<Value, Error> {
    let failed = |error: reqwest::Error| unavailable(RequestError::new(url, &error));
    let mut response = request
        // Kubernetes serves its keys only as `application/jwk-set+json`.
        .header(ACCEPT, "application/json, application/jwk-set+json")
        .send()
        .await
        .map_err(failed)?;
    let status = response.status();
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(failed)? {
        body.extend_from_slice(&chunk);
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(unavailable("its response is larger than 1 MiB"));
        }
    }
    let answer = serde_json::from_slice::<Value>(&body).ok();
    let is_usable =
        |answer: &Value| status.is_success() || (status.is_client_error() && error_in(answer).is_some());
    let unusable = || unavailable(format!("it responded to {} with {status} and no usable JSON", url.path()));
    answer.filter(is_usable).ok_or_else(unusable)
}

/// The error code and description in a response. Microsoft Graph nests both in an `error` object.
pub(super) fn error_in(answer: &Value) -> Option<String> {
    let error = &answer["error"];
    let code = error.as_str().or(error["code"].as_str())?;
    let description = answer["error_description"].as_str().or(error["message"].as_str());
    Some(describe(code, description.unwrap_or_default()))
}

/// Formats a provider's error as one line. Entra ID sends descriptions that span several lines.
pub fn describe(code: &str, description: &str) -> String {
    let line = printable(&format!("{code}: {description}"), DESCRIPTION_BYTES_MAX);
    line.trim_matches([':', ' ', '.']).to_owned()
}

/// Truncates a provider's text, and removes control characters from it.
pub(super) fn printable(text: &str, bytes_max: usize) -> String {
    let words = text.split(|c: char| c.is_whitespace() || reeve_convert::is_odd(c));
    clip(&words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" "), bytes_max)
}
