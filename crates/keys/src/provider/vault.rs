//! Vault's transit engine. Each call logs in anew, since calls are rare and a kept token would have to be renewed.

use std::io::ErrorKind;

use http::{HeaderMap, HeaderValue};
use reeve_domain::keys::{Auth, Provider};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::{field, one_line, post, url_of};

pub(super) async fn encrypt(provider: &Provider, plain: &str) -> Result<String, String> {
    let response = transit(provider, "encrypt", json!({ "plaintext": plain })).await?;
    field(&response, "/data/ciphertext")
}

pub(super) async fn decrypt(provider: &Provider, wrapped: &str) -> Result<String, String> {
    let response = transit(provider, "decrypt", json!({ "ciphertext": wrapped })).await?;
    field(&response, "/data/plaintext")
}

async fn transit(provider: &Provider, verb: &str, body: Value) -> Result<Value, String> {
    let token = token(provider).await?;
    let path = format!("{}/{verb}/{}", mount(&provider.mount, "transit"), provider.key);
    call(provider, &path, Some(token.as_str()), body).await
}

fn mount<'a>(given: &'a str, default: &'a str) -> &'a str {
    match given.trim_matches('/') {
        "" => default,
        given => given,
    }
}

async fn token(provider: &Provider) -> Result<Zeroizing<String>, String> {
    let path = &provider.secret_file;
    let text = match std::fs::read_to_string(path) {
        Ok(text) => Zeroizing::new(text),
        // An operator's machine has none of the nodes' files.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let token = std::env::var("VAULT_TOKEN")
                .ok()
                .filter(|token| !token.is_empty());
            let missing = || format!("{path:?} does not exist, and VAULT_TOKEN is not set");
            return token.map(Zeroizing::new).ok_or_else(missing);
        }
        Err(error) => return Err(format!("cannot read {path}: {error}")),
    };
    let (secret, role) = (text.trim(), &provider.role);
    let (method, body) = match provider.auth {
        Auth::Approle => ("approle", json!({ "role_id": role, "secret_id": secret })),
        Auth::Kubernetes => ("kubernetes", json!({ "role": role, "jwt": secret })),
        Auth::Token | Auth::InstanceRole => return Ok(Zeroizing::new(secret.to_owned())),
    };
    let path = format!("auth/{}/login", mount(&provider.auth_mount, method));
    let response = call(provider, &path, None, body).await?;
    field(&response, "/auth/client_token").map(Zeroizing::new)
}

async fn call(provider: &Provider, path: &str, token: Option<&str>, body: Value) -> Result<Value, String> {
    let mut url = url_of(provider)?;
    url.set_path(&format!("{}/v1/{path}", url.path().trim_end_matches('/')));
    let mut headers = HeaderMap::new();
    let namespace = Some(provider.namespace.as_str()).filter(|name| !name.is_empty());
    for (name, value) in [("x-vault-token", token), ("x-vault-namespace", namespace)] {
        if let Some(value) = value {
            let value = HeaderValue::from_str(value).map_err(|_| "the token must be one line of text")?;
            headers.insert(name, value);
        }
    }
    match post(provider, url, headers, body.to_string()).await? {
        (200, response) => Ok(response),
        (status, response) => {
            let why = field(&response, "/errors/0").unwrap_or_default();
            Err(one_line(&format!(
                "{path} was refused with status {status}: {why}"
            )))
        }
    }
}
