//! The listener of the REST API and the console.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use url::Url;

use super::{Config, Error};

/// The smallest header limit that still fits a browser's usual headers and cookies.
const HEADER_BYTES_MIN: usize = 8 << 10;

/// The listener of the REST API and the console.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Web {
    /// The IP address and port of the REST API and the console, usually port 7402. Unset: neither is served.
    pub listen: Option<SocketAddr>,
    /// The URL at which browsers reach the listener, without a path. Empty: the host of `advertise.api` with the
    /// port of `web.listen`.
    pub url: String,
    /// The PEM file with the listener's certificate chain. The node reloads the file when it changes. Empty: the
    /// node's own certificate, from the cluster's CA.
    pub cert: PathBuf,
    /// The PEM file with the private key of `web.cert`.
    pub key: PathBuf,
    /// Serves HTTP without TLS, for development or a proxy on the same host. Allowed only on a loopback address.
    pub plain_http: bool,
    /// The maximum number of open connections. Connections over the limit are closed at once.
    pub connections: usize,
    /// The maximum number of open connections from one address. An IPv6 /64 counts as one address.
    pub connections_per_address: usize,
    /// The maximum size of a request's URL and headers. At least 8 kB.
    pub header_bytes: usize,
    /// The maximum size of a request's body. A schema push may be four times as large.
    pub body_bytes: usize,
    /// The timeout for the TLS handshake, and for receiving a request's body.
    pub request_ms: u64,
    /// The idle timeout. A connection is closed if the client takes this long to send the headers of its next request,
    /// or reads no part of a response for this long.
    pub idle_ms: u64,
}

impl Default for Web {
    fn default() -> Web {
        Web {
            listen: None,
            url: String::new(),
            cert: PathBuf::new(),
            key: PathBuf::new(),
            plain_http: false,
            connections: 1_024,
            connections_per_address: 256,
            header_bytes: 32 << 10,
            body_bytes: 2 << 20,
            request_ms: 10_000,
            idle_ms: 30_000,
        }
    }
}

impl Web {
    /// Whether the operator has provided a certificate.
    pub fn has_own_certificate(&self) -> bool {
        !self.cert.as_os_str().is_empty()
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        if self.has_own_certificate() == self.key.as_os_str().is_empty() {
            return Err(Error::field("web.key", "must be set together with web.cert"));
        }
        if self.plain_http && self.has_own_certificate() {
            return Err(Error::field("web.plain_http", "cannot be used with web.cert"));
        }
        if self.plain_http && self.listen.is_some_and(|listen| !listen.ip().is_loopback()) {
            let why = "would send tokens over the network unencrypted; listen on 127.0.0.1, or use TLS";
            return Err(Error::field("web.plain_http", why));
        }
        if !self.url.is_empty() && !self.is_url_usable() {
            let why = "must be like https://reeve.example:7402, without a path; http:// needs web.plain_http and a loopback host";
            return Err(Error::field("web.url", why));
        }
        let within = |field: &str, value: u64, least: u64, most: u64| match (least..=most).contains(&value) {
            true => Ok(()),
            false => Err(Error::field(field, format!("must be {least} to {most}"))),
        };
        within("web.connections", self.connections as u64, 1, 1 << 20)?;
        within("web.connections_per_address", self.connections_per_address as u64, 1, 1 << 20)?;
        within("web.header_bytes", self.header_bytes as u64, HEADER_BYTES_MIN as u64, 1 << 20)?;
        within("web.body_bytes", self.body_bytes as u64, 1 << 10, 64 << 20)?;
        within("web.request_ms", self.request_ms, 100, 3_600_000)?;
        within("web.idle_ms", self.idle_ms, 100, 3_600_000)
    }

    fn is_url_usable(&self) -> bool {
        let Ok(url) = Url::parse(&self.url) else {
            return false;
        };
        let is_local = matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
        let is_safe = url.scheme() == "https" || (url.scheme() == "http" && self.plain_http && is_local);
        is_safe && url.as_str() == format!("{}/", url.origin().ascii_serialization())
    }
}

impl Config {
    /// The URL at which browsers reach this node's web listener, without a final slash. `None` if the node has no web
    /// listener.
    pub fn web_url(&self) -> Option<String> {
        let listen = self.web.listen?;
        if !self.web.url.is_empty() {
            return Some(self.web.url.trim_end_matches('/').to_owned());
        }
        if self.web.plain_http {
            return Some(format!("http://{listen}"));
        }
        let api = self.api_address();
        let (host, _) = api.rsplit_once(':')?;
        Some(format!("https://{host}:{}", listen.port()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsafe_or_incomplete_settings_are_refused() {
        for (settings, key) in [
            ("listen = '0.0.0.0:7402'\nplain_http = true", "web.plain_http"),
            ("cert = 'a'\nkey = 'b'\nplain_http = true", "web.plain_http"),
            ("cert = 'a'", "web.key"),
            ("key = 'b'", "web.key"),
            ("url = 'http://reeve.example'", "web.url"),
            ("url = 'http://reeve.example'\nplain_http = true", "web.url"),
            ("url = 'https://reeve.example/console'", "web.url"),
            ("url = 'reeve.example'", "web.url"),
            ("header_bytes = 100", "web.header_bytes"),
            ("connections = 0", "web.connections"),
        ] {
            let error = toml::from_str::<Web>(settings).unwrap().validate().unwrap_err();
            assert!(error.to_string().contains(key), "{settings}: {error}");
        }
    }

    #[test]
    fn the_url_defaults_to_the_advertised_host() {
        let url = |settings: &str| {
            let text = format!("advertise.api = 'n1.example:7400'\n[web]\n{settings}");
            let config: Config = toml::from_str(&text).unwrap();
            config.web.validate().unwrap();
            config.web_url().unwrap_or_default()
        };
        assert_eq!(url(""), "");
        assert_eq!(url("listen = '0.0.0.0:7402'"), "https://n1.example:7402");
        assert_eq!(url("listen = '127.0.0.1:80'\nplain_http = true"), "http://127.0.0.1:80");
        assert_eq!(url("listen = '0.0.0.0:7402'\nurl = 'https://a.example/'"), "https://a.example");
    }
}
