//! Uses a provider (a key file, Vault or AWS KMS) to encrypt and decrypt the key that protects a key ring.
//! This module also reads secrets from Vault.

mod kms;
mod vault;

use std::path::Path;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reeve_domain::cluster::keys::{Auth, Provider, ProviderKind};
use reeve_storage::envelope::EnvelopeKey;
use reeve_storage::http_client::{self, RequestError, is_loopback};
use reeve_storage::store::error_chain;
use serde_json::Value;
use url::Url;
use zeroize::Zeroizing;

use crate::{Error, RootKey, Secret, secret};

/// The timeout of each request to a provider. It is shorter than a Reeve client's timeout for a write, which is five
/// seconds.
const TIMEOUT: Duration = Duration::from_secs(4);
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const TEXT_BYTES_MAX: usize = 1 << 10;
const CA_BYTES_MAX: usize = 8 << 10;
const FILE_AAD: &[u8] = b"key_ring/file";

/// Checks a provider's settings without contacting the provider. An error holds the invalid field's name and the
/// reason.
pub fn validate(provider: &Provider) -> Result<(), (&'static str, String)> {
    let wrong = |field, why: &str| Err((field, why.to_owned()));
    let ca_file = provider.ca_file().unwrap_or_default().to_owned();
    let files = [
        ("secret_file", &provider.secret_file),
        ("access_key_file", &provider.access_key_file),
        ("ca_file", &ca_file),
    ];
    let names = [
        ("key", &provider.key),
        ("namespace", &provider.namespace),
        ("mount", &provider.mount),
        ("auth_mount", &provider.auth_mount),
        ("role", &provider.role),
        ("region", &provider.region),
    ];
    for (field, text) in files.into_iter().chain(names).chain([("address", &provider.address)]) {
        if text.len() > TEXT_BYTES_MAX || text.contains(char::is_control) {
            return wrong(field, "must be one line of at most 1024 bytes");
        }
    }
    for (field, path) in files {
        if !path.is_empty() && !Path::new(path).is_absolute() {
            return wrong(field, "must be an absolute path, the same on every node");
        }
    }
    for (field, name) in names {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/@".contains(c);
        if !name.chars().all(is_plain) || name.contains("..") {
            return wrong(field, "may hold only letters, digits and - _ . : / @");
        }
    }
    if provider.ca_pem.len() > CA_BYTES_MAX {
        return wrong("ca_pem", "must be at most 8 KiB; give only the CA of the provider");
    }
    let required: &[(&'static str, &String)] = match (provider.kind, provider.auth) {
        (ProviderKind::File, Auth::Token) => &[files[0]],
        (ProviderKind::Vault, Auth::Token) => &[names[0], files[0]],
        (ProviderKind::Vault, Auth::Approle | Auth::Kubernetes) => &[names[0], names[4], files[0]],
        (ProviderKind::AwsKms, Auth::Token | Auth::InstanceRole) => &[names[0], names[5]],
        _ => return wrong("auth", "is not a login method that this kind of provider supports"),
    };
    if let Some((field, _)) = required.iter().find(|(_, text)| text.is_empty()) {
        return wrong(*field, "is required");
    }
    if provider.kind == ProviderKind::AwsKms && files[0].1.is_empty() != files[1].1.is_empty() {
        return wrong("access_key_file", "and secret_file must be given together");
    }
    if provider.kind != ProviderKind::File {
        let url = url_of(provider).map_err(|why| ("address", why))?;
        if ca_file.is_empty() {
            http_client::builder_with_pem(&url, &provider.ca_pem, TIMEOUT)
                .map(drop)
                .map_err(|why| ("ca_pem", why))?;
        }
    }
    Ok(())
}

/// Like [`validate`], but checks the settings for [`read_secret`]. In errors, `provider.key` is called `path`.
pub fn validate_secret(provider: &Provider, field: &str) -> Result<(), (&'static str, String)> {
    if !provider.ca_pem.is_empty() && provider.ca_file().is_none() {
        return Err(("ca_file", "must be an absolute path".to_owned()));
    }
    if field.is_empty() {
        return Err(("field", "is required".to_owned()));
    }
    validate(provider).map_err(|(key, why)| match key {
        "key" => ("path", why),
        _ => (key, why.replace(", the same on every node", "")),
    })
}

/// Reads one field of a secret from Vault's key-value engine (version 1 or 2). `provider.key` is the secret's path.
pub async fn read_secret(provider: &Provider, field: &str) -> Result<Zeroizing<String>, String> {
    vault::read_secret(provider, field).await
}

/// Resolves the KMS key id or alias in `provider.key` to the key's ARN.
pub(crate) fn kms_arn(provider: &Provider) -> Result<String, Error> {
    block_on(provider, kms::arn(provider))
}

/// Encrypts a ring's key through a provider. `files` holds the keys that were already loaded from key files.
pub(crate) fn wrap_key(provider: &Provider, files: &[RootKey], key: &[u8; 32]) -> Result<String, Error> {
    let plain = Zeroizing::new(STANDARD.encode(key));
    match provider.kind {
        ProviderKind::File => Ok(STANDARD.encode(file_key(provider, files)?.seal(FILE_AAD, key)?)),
        ProviderKind::Vault => block_on(provider, vault::encrypt(provider, &plain)),
        ProviderKind::AwsKms => block_on(provider, kms::encrypt(provider, &plain)),
    }
}

pub(crate) fn unwrap_key(provider: &Provider, files: &[RootKey], wrapped: &str) -> Result<Secret, Error> {
    let plain = Zeroizing::new(match provider.kind {
        ProviderKind::File => {
            let sealed = STANDARD.decode(wrapped).unwrap_or_default();
            let plain = file_key(provider, files)?.open(FILE_AAD, &sealed);
            return secret(&Zeroizing::new(plain.unwrap_or_default())).ok_or(Error::DamagedRing);
        }
        ProviderKind::Vault => block_on(provider, vault::decrypt(provider, wrapped))?,
        ProviderKind::AwsKms => block_on(provider, kms::decrypt(provider, wrapped))?,
    });
    let plain = Zeroizing::new(STANDARD.decode(plain.as_bytes()).unwrap_or_default());
    secret(&plain).ok_or_else(|| failed(provider, "it returned something other than a key".to_owned()))
}

/// Reads the key from the `secret_file` of a file provider.
pub(crate) fn read_file(provider: &Provider) -> Result<RootKey, Error> {
    RootKey::read(Path::new(&provider.secret_file)).map_err(|error| Error::Locked(error_chain(&error)))
}

fn file_key(provider: &Provider, files: &[RootKey]) -> Result<EnvelopeKey, Error> {
    let key = match files.iter().find(|key| key.id() == provider.key) {
        Some(key) => key.clone(),
        None if provider.secret_file.is_empty() => {
            return Err(Error::Locked(format!("keys.path does not hold key {}", provider.key)));
        }
        None => read_file(provider)?,
    };
    match key.id() == provider.key {
        true => Ok(EnvelopeKey::new(key.secret())),
        false => Err(Error::Locked(format!(
            "{} holds key {}, not {}; copy the same file to every node",
            provider.secret_file,
            key.id(),
            provider.key
        ))),
    }
}

fn failed(provider: &Provider, why: String) -> Error {
    Error::Provider { provider: provider.to_string(), why }
}

/// Runs a call on its own thread and runtime, because the caller may already be inside a runtime.
fn block_on(
    provider: &Provider,
    call: impl Future<Output = Result<String, String>> + Send,
) -> Result<String, Error> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| error.to_string())?.block_on(call)
    };
    let result = std::thread::scope(|scope| scope.spawn(run).join());
    let result = result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    result.map_err(|why| failed(provider, why))
}

fn url_of(provider: &Provider) -> Result<Url, String> {
    let address = match (provider.kind, provider.address.as_str()) {
        (ProviderKind::AwsKms, "") => kms::default_address(&provider.region),
        (_, address) => address.to_owned(),
    };
    let url =
        Url::parse(&address).map_err(|_| "must be a URL such as https://vault.example:8200".to_owned())?;
    let is_bare = url.username().is_empty() && url.password().is_none();
    match is_private(&url) && is_bare && url.query().is_none() && url.fragment().is_none() {
        true => Ok(url),
        false => {
            Err("must be an https URL without a user or a query; plain http works on loopback only"
                .to_owned())
        }
    }
}

fn is_private(url: &Url) -> bool {
    url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url.host()))
}

/// The CAs to trust, as PEM. CA files are read again for each request, so that an operator can renew a CA without
/// changing the ring.
fn trusted_cas(provider: &Provider) -> Result<String, String> {
    let read =
        |path: &str| std::fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"));
    let own = provider.ca_file().map_or_else(|| Ok(provider.ca_pem.clone()), read);
    let has_private_ca = provider.kind == ProviderKind::Vault && !provider.ca_pem.is_empty();
    let more = std::env::var("VAULT_CACERT").ok().filter(|_| has_private_ca);
    let pem = match more.and_then(|path| read(&path).ok()) {
        // The CA file that the provider's settings name exists on the nodes, but not on an operator's machine.
        // `VAULT_CACERT` supplied a CA, so ignore a failure to read that file.
        Some(more) => format!("{}\n{more}", own.unwrap_or_default()),
        None => own?,
    };
    match provider.ca_file() {
        // Refuse an empty file, because with an empty PEM text the client would trust the public CAs.
        Some(path) if pem.is_empty() => Err(format!("{path} is empty")),
        _ => Ok(pem),
    }
}

fn client(provider: &Provider, url: &Url) -> Result<reqwest::Client, String> {
    let builder = http_client::builder_with_pem(url, &trusted_cas(provider)?, TIMEOUT)?;
    builder.timeout(TIMEOUT).build().map_err(|error| error.to_string())
}

struct Reply {
    status: u16,
    /// `Value::Null` if the response body is not JSON.
    body: Value,
    location: Option<Url>,
}

async fn post(
    provider: &Provider,
    url: Url,
    headers: http::HeaderMap,
    body: String,
) -> Result<Reply, String> {
    request(provider, url, headers, Some(body)).await
}

/// Sends a POST request if `body` is given, and a GET request otherwise.
async fn request(
    provider: &Provider,
    url: Url,
    headers: http::HeaderMap,
    body: Option<String>,
) -> Result<Reply, String> {
    let unanswered = |error: reqwest::Error| RequestError::new(&url, &error).to_string();
    let client = client(provider, &url)?;
    let request = match body {
        Some(body) => client.post(url.clone()).body(body),
        None => client.get(url.clone()),
    };
    let mut response = request.headers(headers).send().await.map_err(unanswered)?;
    let mut bytes = Zeroizing::new(Vec::new());
    while let Some(chunk) = response.chunk().await.map_err(unanswered)? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() > RESPONSE_BYTES_MAX {
            return Err("its response is too large; check the address".to_owned());
        }
    }
    let location = response.headers().get(http::header::LOCATION);
    Ok(Reply {
        status: response.status().as_u16(),
        body: serde_json::from_slice(&bytes).unwrap_or_default(),
        location: location.and_then(|location| url.join(location.to_str().ok()?).ok()),
    })
}

fn field(response: &Value, pointer: &str) -> Result<String, String> {
    let text = response.pointer(pointer).and_then(Value::as_str);
    text.map(str::to_owned).ok_or_else(|| format!("its response has no {pointer}; check the address"))
}

/// Shortens a server's error message to one printable line for the log.
fn one_line(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    words.join(" ").chars().filter(|c| !c.is_control()).take(300).collect()
}
