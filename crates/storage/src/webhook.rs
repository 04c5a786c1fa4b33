//! Posts messages that are signed as [Standard Webhooks](https://www.standardwebhooks.com) specifies.
//!
//! The caller checks the URL against the allowed hosts. An [`Endpoint`] then connects to that host and to no other: it
//! uses no proxy, follows no redirect, and refuses a name that resolves to a loopback or link-local address.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::{Client, StatusCode};
use url::Url;
use zeroize::Zeroizing;

use crate::http_client::{self, RequestError};

const SECRET_PREFIX: &str = "whsec_";

/// A signing secret in its text form: `whsec_` and the key in Base64.
pub fn secret_text(key: &[u8]) -> Zeroizing<String> {
    Zeroizing::new(format!("{SECRET_PREFIX}{}", STANDARD.encode(key)))
}

/// The key of a secret in its text form.
pub fn secret_key(secret: &str) -> Option<Zeroizing<Vec<u8>>> {
    let encoded = secret.strip_prefix(SECRET_PREFIX)?;
    STANDARD.decode(encoded).ok().map(Zeroizing::new)
}

/// The value of the header `webhook-signature`. `timestamp` is in seconds since 1970.
pub fn sign(key: &[u8], id: &str, timestamp: u64, body: &[u8]) -> String {
    let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    mac.update(format!("{id}.{timestamp}.").as_bytes());
    mac.update(body);
    format!("v1,{}", STANDARD.encode(mac.sign().as_ref()))
}

/// Why a message was not accepted. It never repeats the URL's path or the response's body.
#[derive(Debug, thiserror::Error)]
pub enum PostError {
    #[error(transparent)]
    Request(RequestError),
    #[error("the endpoint responded with {status}{}", redirect_note(.status))]
    Status {
        status: StatusCode,
        /// The header `Retry-After`, if it is in seconds.
        retry_after: Option<Duration>,
    },
}

fn redirect_note(status: &StatusCode) -> &'static str {
    match status.is_redirection() {
        true => ", and redirects are not followed",
        false => "",
    }
}

/// One URL that receives signed messages. Clones share their connections.
#[derive(Clone)]
pub struct Endpoint {
    url: Url,
    client: Client,
}

impl Endpoint {
    /// `url` is in the normal form that the check of allowed hosts returns. An empty `ca_pem` trusts the public CAs.
    /// `timeout` limits each request as a whole.
    pub fn new(url: &str, ca_pem: &str, timeout: Duration) -> Result<Endpoint, String> {
        let url = Url::parse(url).map_err(|error| format!("the URL is not valid: {error}"))?;
        let client = http_client::builder_with_pem(&url, ca_pem, timeout)?
            .no_proxy()
            .dns_resolver(Arc::new(CheckedResolver))
            .timeout(timeout)
            .pool_max_idle_per_host(8)
            .pool_idle_timeout(Duration::from_secs(2))
            .build()
            .map_err(|error| error.to_string())?;
        Ok(Endpoint { url, client })
    }

    /// Signs and sends one message. Only a 2xx status is a success.
    pub async fn post(&self, key: &[u8], id: &str, content_type: &str, body: Bytes) -> Result<(), PostError> {
        let timestamp = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        let request = self
            .client
            .post(self.url.clone())
            .header(CONTENT_TYPE, content_type)
            .header("webhook-id", id)
            .header("webhook-timestamp", timestamp)
            .header("webhook-signature", sign(key, id, timestamp, &body))
            .body(body);
        let sent = request.send().await;
        let response = sent.map_err(|error| PostError::Request(RequestError::new(&self.url, &error)))?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let header = response.headers().get(RETRY_AFTER);
        let seconds = header.and_then(|value| value.to_str().ok()?.parse().ok());
        Err(PostError::Status {
            status,
            retry_after: seconds.map(Duration::from_secs),
        })
    }
}

/// The addresses of an allowed host that may be connected to. An IP address, which an admin allowed as such, is its own.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let found = tokio::net::lookup_host((host, port)).await?;
    let usable: Vec<SocketAddr> = found.filter(|found| may_resolve_to(host, found.ip())).collect();
    match usable.is_empty() {
        true => Err(io::Error::other(
            "its name resolves to a loopback, link-local or other special address",
        )),
        false => Ok(usable),
    }
}

/// Whoever controls a name's DNS must not reach this machine or a cloud's metadata service through it.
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
    fn the_signature_is_that_of_standard_webhooks() {
        let secret = ["whsec", "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"].join("_");
        let key = secret_key(&secret).unwrap();
        assert_eq!(*secret_text(&key), secret);
        assert_eq!(
            sign(
                &key,
                "msg_p5jXN8AQM9LWM0D4loKWxJek",
                1_614_265_330,
                br#"{"test": 2432232314}"#
            ),
            "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="
        );
        assert!(secret_key("AAAA").is_none());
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
            assert_eq!(
                may_resolve_to(host, address.parse().unwrap()),
                is_usable,
                "{host} {address}"
            );
        }
    }
}
