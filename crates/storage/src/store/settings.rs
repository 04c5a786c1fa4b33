//! The settings for reaching an S3 bucket, and their validation.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use url::Url;
use zeroize::Zeroizing;

use crate::http_client::is_loopback;

/// How to reach a bucket. Access keys are read from files or the environment, never from the configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct S3Settings {
    /// The store's URL, as `https://host:port`. Empty: Amazon S3 in `region`.
    pub endpoint: String,
    /// The bucket's region. Any value works for a store without regions.
    pub region: String,
    /// Puts the bucket name in the URL's path, not in the host name.
    pub path_style: bool,
    /// A file with the access key id. If neither key file is set, `AWS_ACCESS_KEY_ID` and
    /// `AWS_SECRET_ACCESS_KEY` are used.
    pub access_key_file: PathBuf,
    /// A file with the secret access key, mode 0600 or 0640.
    pub secret_key_file: PathBuf,
    /// A file with the session token, for temporary keys.
    pub session_token_file: PathBuf,
    /// Uses the role of the pod, the container or the EC2 instance, instead of access keys.
    pub instance_role: bool,
    /// The URL of the instance metadata service. It is contacted only with `instance_role`.
    pub metadata_endpoint: String,
    /// Sends a SHA-256 checksum with each upload, as Object Lock requires. Turn it off for a store that rejects the header.
    pub checksum: bool,
    /// A PEM file with the only CAs to trust for the store. Empty: the default CAs.
    pub ca_file: PathBuf,
    /// Allows plain HTTP to an endpoint that is not on loopback.
    pub allow_plain_http: bool,
    /// How long to wait for the response to a request. For an upload of more than 1 MiB, the wait is eight times as
    /// long.
    pub patience_ms: u64,
}

/// Keys and CAs that a caller has in memory, used instead of the files that [`S3Settings`] names.
#[derive(Default)]
pub struct Inline {
    /// The access key and the secret key.
    pub keys: Option<(Zeroizing<String>, Zeroizing<String>)>,
    pub ca_pem: String,
}

impl Default for S3Settings {
    fn default() -> S3Settings {
        S3Settings {
            endpoint: String::new(),
            region: "us-east-1".to_owned(),
            path_style: true,
            access_key_file: PathBuf::new(),
            secret_key_file: PathBuf::new(),
            session_token_file: PathBuf::new(),
            instance_role: false,
            metadata_endpoint: "http://169.254.169.254".to_owned(),
            checksum: true,
            ca_file: PathBuf::new(),
            allow_plain_http: false,
            patience_ms: 30_000,
        }
    }
}

impl S3Settings {
    /// Checks the settings. The error holds the name of the invalid setting and the reason.
    pub fn validate(&self) -> Result<(), (&'static str, String)> {
        let wrong = |field, why: &str| Err((field, why.to_owned()));
        if self.region.is_empty() {
            return wrong("backup.s3.region", "must be set; any value will do for a server without regions");
        }
        if self.access_key_file.as_os_str().is_empty() != self.secret_key_file.as_os_str().is_empty() {
            return wrong(
                "backup.s3.secret_key_file",
                "name both access_key_file and secret_key_file, or neither",
            );
        }
        if self.instance_role {
            if !self.access_key_file.as_os_str().is_empty() {
                return wrong(
                    "backup.s3.instance_role",
                    "cannot be combined with access_key_file; remove one of them",
                );
            }
            self.metadata_url().map_err(|why| ("backup.s3.metadata_endpoint", why))?;
        }
        if self.patience_ms < 100 {
            return wrong("backup.s3.patience_ms", "must be at least 100");
        }
        if !self.endpoint.is_empty() {
            self.endpoint_url().map_err(|why| ("backup.s3.endpoint", why))?;
        }
        Ok(())
    }

    /// Parses the endpoint. Plain HTTP needs a loopback address or `allow_plain_http`.
    pub(super) fn endpoint_url(&self) -> Result<Url, String> {
        let url = origin(&self.endpoint)?;
        if url.scheme() == "http" && !self.allow_plain_http && !is_loopback(url.host()) {
            return Err("it uses plain http, which can be read and changed in transit; use https, or set \
                 backup.s3.allow_plain_http"
                .to_owned());
        }
        Ok(url)
    }

    /// Parses the address of the instance metadata service, which uses plain HTTP.
    pub(super) fn metadata_url(&self) -> Result<Url, String> {
        origin(&self.metadata_endpoint)
    }
}

/// Parses a URL that has only a scheme, a host and a port.
fn origin(text: &str) -> Result<Url, String> {
    let shape = || format!("{:?} is not https://host or https://host:port", redacted(text));
    let url = Url::parse(text).map_err(|_| shape())?;
    let is_bare = url.username().is_empty()
        && url.password().is_none()
        && matches!(url.path(), "" | "/")
        && url.query().is_none()
        && url.fragment().is_none();
    if !matches!(url.scheme(), "http" | "https") || !is_bare || url.host().is_none() {
        return Err(shape());
    }
    Ok(url)
}

/// Hides the user name and password of a URL.
fn redacted(endpoint: &str) -> String {
    match endpoint.rsplit_once('@') {
        Some((_, rest)) => format!("***@{rest}"),
        None => endpoint.to_owned(),
    }
}
