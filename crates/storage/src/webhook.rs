//! Posts messages that are signed according to [Standard Webhooks](https://www.standardwebhooks.com).
//!
//! The caller must check the URL against the hosts that an admin has allowed. An [`Endpoint`] then connects only to
//! the URL's host. It uses no proxy, follows no redirect, and refuses a name that resolves to a loopback or link-local
//! address.

#[cfg(test)]
mod tls_tests;

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, DATE, HeaderMap, HeaderValue, RETRY_AFTER};
use reqwest::{Client, StatusCode};
use url::Url;
use zeroize::Zeroizing;

use crate::http_client::{self, RequestError};
use crate::sink_tls::Tls;

const SECRET_PREFIX: &str = "whsec_";
/// A request gets one extra timeout period for each full MiB of the body. A large event cannot be split into smaller
/// requests, so it needs more time.
const BYTES_PER_TIMEOUT: usize = 1 << 20;
const TIMEOUTS_MAX: usize = 10;

/// A signing secret in its text form: `whsec_` and the key in Base64.
pub fn secret_text(key: &[u8]) -> Zeroizing<String> {
    Zeroizing::new(format!("{SECRET_PREFIX}{}", STANDARD.encode(key)))
}

/// Decodes the key from a signing secret in text form.
pub fn secret_key(secret: &str) -> Option<Zeroizing<Vec<u8>>> {
    let encoded = secret.strip_prefix(SECRET_PREFIX)?;
    STANDARD.decode(encoded).ok().map(Zeroizing::new)
}

/// Like [`secret_key`], for a secret that a user chose. The key must have a length that the standard allows.
pub fn chosen_key(secret: &str) -> Result<Zeroizing<Vec<u8>>, &'static str> {
    secret_key(secret.trim()).filter(|key| (24..=64).contains(&key.len())).ok_or(
        "must be whsec_ and 24 to 64 bytes in Base64; make one with `echo whsec_$(openssl rand -base64 32)`",
    )
}

/// One signature in the header `webhook-signature`. `timestamp` is in seconds since 1970.
pub fn sign(key: &[u8], id: &str, timestamp: u64, body: &[u8]) -> String {
    let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    mac.update(format!("{id}.{timestamp}.").as_bytes());
    mac.update(body);
    format!("v1,{}", STANDARD.encode(mac.sign().as_ref()))
}

/// Why a message was not accepted. The error never contains a credential, the URL's path or the response's body.
#[derive(Debug)]
pub struct PostError {
    pub failure: Failure,
    /// The delay that the response's `Retry-After` header asks for.
    pub retry_after: Option<Duration>,
    advice: Option<&'static str>,
}

#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Request(RequestError),
    #[error("the endpoint responded with {0}{note}", note = redirect_note(.0))]
    Status(StatusCode),
}

fn redirect_note(status: &StatusCode) -> &'static str {
    match status.is_redirection() {
        true => ", and redirects are not followed",
        false => "",
    }
}

impl fmt::Display for PostError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.advice {
            Some(advice) => write!(f, "{}; {advice}", self.failure),
            None => write!(f, "{}", self.failure),
        }
    }
}

impl std::error::Error for PostError {}

/// How an endpoint and its sender authenticate each other. Each field may be empty.
#[derive(Clone, Copy, Default)]
pub struct Credentials<'a> {
    /// The CAs to trust. If this is empty, the public CAs and this host's CAs are trusted.
    pub ca_pem: &'a str,
    /// A client certificate, its chain and its key.
    pub identity_pem: &'a str,
    pub bearer_token: &'a str,
}

/// One URL that receives signed messages. Clones share their connections.
#[derive(Clone)]
pub struct Endpoint {
    url: Url,
    client: Client,
    tls: Tls,
    authorization: Option<HeaderValue>,
    timeout: Duration,
}

impl Endpoint {
    /// The caller must first check the URL against the allowed hosts, and pass the normalised URL that the check
    /// returns. `timeout` limits the total time of a request of up to 1 MiB.
    pub fn new(url: &str, credentials: Credentials<'_>, timeout: Duration) -> Result<Endpoint, String> {
        let url = Url::parse(url).map_err(|error| format!("the URL is not valid: {error}"))?;
        let tls = Tls::new(credentials.ca_pem, credentials.identity_pem)?;
        let authorization = match credentials.bearer_token {
            "" => None,
            token => Some(bearer(token).ok_or("the bearer token is not valid")?),
        };
        let client = http_client::builder_with_tls(&url, tls.config(), timeout)
            .no_proxy()
            .dns_resolver(Arc::new(CheckedResolver))
            .pool_max_idle_per_host(8)
            .pool_idle_timeout(Duration::from_secs(2))
            .build()
            .map_err(|error| error.to_string())?;
        Ok(Endpoint { url, client, tls, authorization, timeout })
    }

    /// Signs one message with each key, and sends it. Only a 2xx status is a success.
    pub async fn post(
        &self,
        keys: &[&[u8]],
        id: &str,
        content_type: &str,
        body: Bytes,
    ) -> Result<(), PostError> {
        let timestamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let signatures: Vec<String> = keys.iter().map(|key| sign(key, id, timestamp, &body)).collect();
        let timeouts = (1 + body.len() / BYTES_PER_TIMEOUT).min(TIMEOUTS_MAX);
        let mut request = self
            .client
            .post(self.url.clone())
            .timeout(self.timeout * timeouts as u32)
            .header(CONTENT_TYPE, content_type)
            .header("webhook-id", id)
            .header("webhook-timestamp", timestamp)
            .header("webhook-signature", signatures.join(" "))
            .body(body);
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let response = request.send().await.map_err(|error| self.no_response(&error))?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let advice = match status.as_u16() {
            401 if self.authorization.is_some() => Some("check the bearer token and the signing secret"),
            401 => Some("check the signing secret, or give a token with --bearer-token-file"),
            // If the client certificate is missing or invalid, nginx still completes the handshake, and then responds
            // with 400, 495 or 496.
            400 | 403 | 495 | 496 => self.tls.client_certificate_advice(),
            _ => None,
        };
        Err(PostError {
            failure: Failure::Status(status),
            retry_after: retry_after(response.headers(), SystemTime::now()),
            advice,
        })
    }

    fn no_response(&self, error: &reqwest::Error) -> PostError {
        let failure = RequestError::new(&self.url, error);
        let advice = match failure {
            RequestError::Interrupted { .. } => self.tls.client_certificate_advice(),
            _ => None,
        };
        PostError {
            failure: Failure::Request(failure),
            retry_after: None,
            advice: self.tls.advice(error).or(advice),
        }
    }
}

/// A client for a URL whose host an admin has allowed. Unlike an [`Endpoint`], it honours the proxy variables, and
/// checks the addresses of only those names that no proxy resolves. `timeout` limits a whole request.
pub fn client_with_proxy(url: &Url, tls: &Tls, timeout: Duration) -> Result<Client, String> {
    http_client::builder_with_tls(url, tls.config(), timeout)
        .dns_resolver(Arc::new(CheckedResolver))
        .timeout(timeout)
        .build()
        .map_err(|error| error.to_string())
}

/// The header `Authorization` for a token. `None` if a header cannot hold the token.
pub fn bearer(token: &str) -> Option<HeaderValue> {
    let mut header = HeaderValue::from_str(&Zeroizing::new(format!("Bearer {token}"))).ok()?;
    header.set_sensitive(true);
    Some(header)
}

/// The pause that a response's `Retry-After` header asks for. The header holds seconds or a date. A date is compared
/// with the response's own `Date` header, because the server's clock may differ from ours.
pub fn retry_after(headers: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = value.parse::<f64>() {
        return (seconds >= 0.0).then(|| Duration::from_secs_f64(seconds.min(u32::MAX.into())));
    }
    let date = headers.get(DATE).and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
    let until = httpdate::parse_http_date(value).ok()?;
    Some(until.duration_since(date.unwrap_or(now)).unwrap_or_default())
}

/// Resolves an allowed host, and drops the addresses that `may_resolve_to` rejects. If `host` is itself an IP address,
/// it is returned unchecked, because an admin allowed that address explicitly.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let found = tokio::net::lookup_host((host, port)).await?;
    let usable: Vec<SocketAddr> = found.filter(|found| may_resolve_to(host, found.ip())).collect();
    match usable.is_empty() {
        true => Err(io::Error::other("its name resolves to a loopback, link-local or other special address")),
        false => Ok(usable),
    }
}

/// Whether a name may resolve to this address. The owner of a DNS name must not be able to point it at this machine or
/// at a cloud's metadata service.
fn may_resolve_to(host: &str, address: IpAddr) -> bool {
    let address = address.to_canonical();
    if host == "localhost" {
        return address.is_loopback();
    }
    let is_local = match address {
        IpAddr::V4(v4) => v4.is_link_local() || v4.octets()[0] == 0,
        // fd00:ec2::/32 holds the services of an AWS instance.
        IpAddr::V6(v6) => v6.is_unicast_link_local() || v6.segments().starts_with(&[0xfd00, 0xec2]),
    };
    !(is_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

struct CheckedResolver;

impl Resolve for CheckedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(resolve_name(name))
    }
}

async fn resolve_name(name: Name) -> Result<Addrs, Box<dyn std::error::Error + Send + Sync>> {
    let addresses = resolve(name.as_str(), 0).await?;
    Ok(Box::new(addresses.into_iter()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The test vector of the specification's reference libraries.
    #[test]
    fn the_signature_matches_the_standard_webhooks_test_vector() {
        let secret = ["whsec", "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"].join("_");
        let key = secret_key(&secret).unwrap();
        assert_eq!(*secret_text(&key), secret);
        assert_eq!(
            sign(&key, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1_614_265_330, br#"{"test": 2432232314}"#),
            "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
        );
        assert!(secret_key("AAAA").is_none());
    }

    #[test]
    fn retry_after_is_read_as_seconds_and_as_a_date() {
        let now = httpdate::parse_http_date("Sun, 06 Nov 1994 08:49:00 GMT").unwrap();
        for (value, date, seconds) in [
            ("120", None, Some(120)),
            ("1.5", None, Some(1)),
            ("99999999999999999999999", None, Some(u64::from(u32::MAX))),
            ("Sun, 06 Nov 1994 08:49:37 GMT", None, Some(37)),
            ("Sunday, 06-Nov-94 08:49:37 GMT", None, Some(37)),
            ("Sun Nov  6 08:49:37 1994", None, Some(37)),
            ("Sun, 06 Nov 1994 08:00:00 GMT", None, Some(0)),
            // The server's clock is an hour ahead.
            ("Sun, 06 Nov 1994 09:49:37 GMT", Some("Sun, 06 Nov 1994 09:49:30 GMT"), Some(7)),
            ("-1", None, None),
            ("soon", None, None),
            ("", None, None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, value.parse().unwrap());
            headers.extend(date.map(|date: &str| (DATE, date.parse::<HeaderValue>().unwrap())));
            assert_eq!(retry_after(&headers, now).map(|pause| pause.as_secs()), seconds, "{value}");
        }
    }

    #[test]
    fn a_name_may_not_resolve_to_a_local_address() {
        for (host, address, is_usable) in [
            ("billing.example.com", "192.0.2.1", true),
            ("billing.example.com", "10.1.2.3", true),
            ("billing.example.com", "2001:db8::1", true),
            ("billing.example.com", "127.0.0.1", false),
            ("billing.example.com", "::ffff:127.0.0.1", false),
            ("billing.example.com", "::1", false),
            ("billing.example.com", "::", false),
            ("billing.example.com", "0.0.0.1", false),
            ("billing.example.com", "169.254.1.1", false),
            ("billing.example.com", "fe80::1", false),
            ("billing.example.com", "fd00:ec2::1", false),
            ("billing.example.com", "224.0.0.1", false),
            ("localhost", "127.0.0.1", true),
            ("localhost", "192.0.2.1", false),
        ] {
            assert_eq!(may_resolve_to(host, address.parse().unwrap()), is_usable, "{host} {address}");
        }
    }
}
