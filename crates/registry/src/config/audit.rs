//! Settings of the audit store, and of forwarding to a SIEM.

use std::path::PathBuf;

use reeve_domain::values::Name;
use reeve_storage::http_client::is_loopback;
use serde::{Deserialize, Serialize};
use url::Url;

use super::Error;

/// Where audit records are kept and sent. Use the same settings on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Audit {
    /// The name of the backup store that holds audit records. Every node must be able to reach this store. A region
    /// that has its own audit store keeps its PostgreSQL records there instead. Empty: the store that is already in
    /// use, or else the oldest backup store.
    pub store: String,
    /// Forwarding of both audit logs to a SIEM.
    pub forward: Forward,
}

/// The receiver to which the leader sends every audit record at least once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Forward {
    /// `tls://host:port`, `tcp://host:port` or `file:///a/file`. Empty: no forwarding.
    pub url: String,
    /// `json` for JSON lines, or `syslog` for RFC 5424 messages, which are octet-counted over TCP and TLS.
    pub format: ForwardFormat,
    /// A PEM file with the only CAs to trust for the receiver. Empty: the default CAs.
    pub ca_file: PathBuf,
    /// A PEM file with a client certificate chain, if the receiver asks for one. It is read for each connection.
    pub cert_file: PathBuf,
    /// The PEM file with that certificate's private key.
    pub key_file: PathBuf,
    /// Allows `tcp://` to a host that is not on loopback.
    pub allow_plain_tcp: bool,
}

/// How a forwarded record is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ForwardFormat {
    #[default]
    Json,
    Syslog,
}

/// The parsed `audit.forward.url`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Receiver {
    File(PathBuf),
    Socket { host: String, port: u16, tls: bool },
}

impl Audit {
    pub(super) fn validate(&self) -> Result<(), Error> {
        if !self.store.is_empty() && Name::parse(&self.store).is_err() {
            let why = "is not the name of a backup store; `reeve backup store ls` lists them";
            return Err(Error::field("audit.store", why));
        }
        let forward = &self.forward;
        let receiver = forward.receiver();
        let receiver = receiver.map_err(|why| Error::field("audit.forward.url", why))?;
        let [has_ca, has_cert, has_key] = [&forward.ca_file, &forward.cert_file, &forward.key_file]
            .map(|file| !file.as_os_str().is_empty());
        if has_cert != has_key {
            let why = "name both cert_file and key_file, or neither";
            return Err(Error::field("audit.forward.key_file", why));
        }
        if (has_ca || has_cert) && matches!(receiver, Some(Receiver::Socket { tls: false, .. })) {
            let why = "uses plain TCP, but ca_file or cert_file is set; write tls://host:port";
            return Err(Error::field("audit.forward.url", why));
        }
        Ok(())
    }
}

impl Forward {
    /// `None` if nothing is forwarded.
    pub fn receiver(&self) -> Result<Option<Receiver>, &'static str> {
        const SHAPE: &str = "must be tls://host:port, tcp://host:port or file:///a/file";
        if self.url.is_empty() {
            return Ok(None);
        }
        if let Some(path) = self.url.strip_prefix("file://") {
            let is_file = path.starts_with('/') && !path.ends_with('/');
            return is_file.then(|| Some(Receiver::File(path.into()))).ok_or(SHAPE);
        }
        let (scheme, address) = self.url.trim_end_matches('/').split_once("://").ok_or(SHAPE)?;
        if !matches!(scheme, "tls" | "tcp") || address.contains(['/', '@', '?', '#']) {
            return Err(SHAPE);
        }
        // Parse it as http: the url crate recognises IP addresses only under well-known schemes.
        let url = Url::parse(&format!("http://{address}")).map_err(|_| SHAPE)?;
        let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        if scheme == "tcp" && !self.allow_plain_tcp && !is_loopback(url.host()) {
            return Err("uses plain TCP, which can be read and changed in transit; use tls://, or set \
                 audit.forward.allow_plain_tcp");
        }
        Ok(Some(Receiver::Socket {
            host: url.host_str().ok_or(SHAPE)?.trim_matches(['[', ']']).to_owned(),
            port: port.filter(|port| *port > 0).ok_or(SHAPE)?,
            tls: scheme == "tls",
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_url(url: &str) -> Audit {
        let mut audit = Audit::default();
        audit.forward.url = url.to_owned();
        audit
    }

    #[test]
    fn only_files_and_sockets_with_a_port_are_receivers() {
        let socket = Receiver::Socket { host: "::1".into(), port: 80, tls: false };
        assert_eq!(with_url("tcp://[::1]:80/").forward.receiver(), Ok(Some(socket)));
        for url in ["", "file:///var/log/a.jsonl", "tls://siem.example:6514", "tcp://127.0.0.1:514"] {
            assert!(with_url(url).validate().is_ok(), "{url}");
        }
        for url in [
            "siem.example:6514",
            "udp://localhost:514",
            "tls://siem.example",
            "tls://siem.example:0",
            "tls://user:hush@siem.example:6514",
            "tcp://siem.example:514",
            "file://a.jsonl",
            "file:///var/log/",
        ] {
            let error = with_url(url).validate().unwrap_err().to_string();
            assert!(error.contains("audit.forward.url") && !error.contains("hush"), "{error}");
        }
    }
}
