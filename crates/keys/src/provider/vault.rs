//! A client for Vault's transit and key-value engines.
//!
//! Each call logs in, and revokes its token when it is done. Keeping the token would mean having to renew it.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::Duration;

use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use reeve_domain::cluster::keys::{Auth, Provider};
use reeve_domain::digest::{self, Hash};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::{Reply, field, is_private, one_line, request, url_of};

/// The maximum number of HTTP requests for one call, including redirects and retries.
const REQUESTS_MAX: usize = 4;
/// The delay before a retry after status 412. A performance standby (a read replica of Vault) returns that status
/// until a new token has been replicated to it.
const CATCH_UP: Duration = Duration::from_millis(250);

/// The AppRole logins that Vault refused, each with its error. These logins are not retried, because after five
/// failures Vault locks the role for all nodes.
static REFUSED: Mutex<BTreeMap<Hash, String>> = Mutex::new(BTreeMap::new());

struct Token {
    text: Zeroizing<String>,
    /// True if Reeve got this token by logging in. If false, the operator supplied the token, and Reeve must not
    /// revoke it.
    is_from_login: bool,
}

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
    let reply = send(provider, &path, Some(&token), Some(&body)).await;
    log_out(provider, &token).await;
    accepted(&path, reply?)
}

pub(super) async fn read_secret(provider: &Provider, name: &str) -> Result<Zeroizing<String>, String> {
    let token = token(provider).await?;
    let fields = secret_fields(provider, &token).await;
    log_out(provider, &token).await;
    match fields?.get_mut(name).map(Value::take) {
        Some(Value::String(text)) => Ok(Zeroizing::new(text)),
        _ => Err(format!("{} has no text in the field {name:?}", provider.key)),
    }
}

async fn secret_fields(provider: &Provider, token: &Token) -> Result<Value, String> {
    let given = provider.key.trim_matches('/');
    // Look up the engine's version as `vault kv get` does. Any token that may read the secret may also make this
    // lookup.
    let engine = format!("sys/internal/ui/mounts/{given}");
    let engine = send(provider, &engine, Some(token), None).await?.body;
    let is_versioned = engine["data"]["options"]["version"] == "2";
    let mount = engine["data"]["path"].as_str().unwrap_or_default();
    let path = match given.strip_prefix(mount) {
        Some(rest) if is_versioned && !rest.starts_with("data/") => format!("{mount}data/{rest}"),
        _ => given.to_owned(),
    };
    let reply = send(provider, &path, Some(token), None).await?;
    if reply.status == 404 {
        return Err(format!("there is no secret at {path}"));
    }
    let mut response = accepted(&path, reply)?;
    let fields = response.pointer_mut(if is_versioned { "/data/data" } else { "/data" });
    Ok(fields.map(Value::take).unwrap_or_default())
}

async fn log_out(provider: &Provider, token: &Token) {
    if token.is_from_login {
        // Ignore a failure. A token that cannot be revoked, such as a batch token, expires by itself.
        let _ = send(provider, "auth/token/revoke-self", Some(token), Some(&json!({}))).await;
    }
}

fn mount<'a>(given: &'a str, default: &'a str) -> &'a str {
    match given.trim_matches('/') {
        "" => default,
        given => given,
    }
}

async fn token(provider: &Provider) -> Result<Token, String> {
    let given = |text: String| Token { text: Zeroizing::new(text), is_from_login: false };
    let path = &provider.secret_file;
    let text = match std::fs::read_to_string(path) {
        Ok(text) => Zeroizing::new(text),
        // The file exists on the nodes, but not on an operator's machine. Use `VAULT_TOKEN` there.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let token = std::env::var("VAULT_TOKEN").ok().filter(|token| !token.is_empty());
            let missing = || format!("{path:?} does not exist, and VAULT_TOKEN is not set");
            let token = token.ok_or_else(missing)?;
            check_address(&provider.address, &std::env::var("VAULT_ADDR").unwrap_or_default())?;
            return Ok(given(token));
        }
        Err(error) => return Err(format!("cannot read {path}: {error}")),
    };
    let (secret, role) = (text.trim(), &provider.role);
    let (method, body) = match provider.auth {
        Auth::Approle => ("approle", json!({ "role_id": role, "secret_id": secret })),
        Auth::Kubernetes => ("kubernetes", json!({ "role": role, "jwt": secret })),
        Auth::Token | Auth::InstanceRole => return Ok(given(secret.to_owned())),
    };
    Ok(Token { text: Zeroizing::new(log_in(provider, method, &body).await?), is_from_login: true })
}

/// Refuses to send `VAULT_TOKEN` to any Vault but the user's own. The ring's address may come from a backup store, where
/// someone else could have changed it.
fn check_address(of_ring: &str, of_user: &str) -> Result<(), String> {
    match of_ring.trim_end_matches('/') == of_user.trim_end_matches('/') {
        true => Ok(()),
        false => Err(format!(
            "VAULT_TOKEN is sent only to VAULT_ADDR; set that to {of_ring:?} if it is your Vault"
        )),
    }
}

async fn log_in(provider: &Provider, method: &str, body: &Value) -> Result<String, String> {
    let path = format!("auth/{}/login", mount(&provider.auth_mount, method));
    let file = &provider.secret_file;
    let modified = std::fs::metadata(file).and_then(|about| about.modified()).ok();
    let login = digest::of(&(
        &provider.address,
        &provider.namespace,
        &path,
        body.to_string(),
        format!("{modified:?}"),
    ));
    if let Some(why) = REFUSED.lock().get(&login) {
        return Err(why.clone());
    }
    let reply = send(provider, &path, None, Some(body)).await?;
    // Vault answers 400 to a wrong secret, and 403 if the role is already locked. The lockout is temporary, so a login
    // that got a 403 may be retried.
    let counts_towards_lockout = provider.auth == Auth::Approle && reply.status == 400;
    match accepted(&path, reply) {
        Err(why) if counts_towards_lockout => {
            let why = format!("{why}; the login is not tried again until {file} is replaced or touched");
            REFUSED.lock().insert(login, why.clone());
            Err(why)
        }
        response => field(&response?, "/auth/client_token"),
    }
}

/// Sends a request, and follows a standby's redirect to the active node.
async fn send(
    provider: &Provider,
    path: &str,
    token: Option<&Token>,
    body: Option<&Value>,
) -> Result<Reply, String> {
    let body = body.map(Value::to_string);
    let token = token.map(|token| token.text.as_str());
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
    for _ in 1..REQUESTS_MAX {
        let reply = request(provider, url.clone(), headers.clone(), body.clone()).await?;
        match (reply.status, &reply.location) {
            (307 | 308, Some(next))
                if next.scheme() == "https" || (url.scheme() == "http" && is_private(next)) =>
            {
                url = next.clone();
            }
            (307 | 308, Some(_)) => {
                return Err("it redirects to an address without https; correct Vault's api_addr".to_owned());
            }
            (412, _) => tokio::time::sleep(CATCH_UP).await,
            _ => return Ok(reply),
        }
    }
    request(provider, url, headers, body).await
}

fn accepted(path: &str, reply: Reply) -> Result<Value, String> {
    if reply.status == 200 {
        return Ok(reply.body);
    }
    let why = field(&reply.body, "/errors/0").unwrap_or_default();
    Err(one_line(&format!("{path} was refused with status {}: {why}", reply.status)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_users_token_goes_only_to_the_users_vault() {
        let own = "https://vault.example:8200";
        assert!(check_address(own, "https://vault.example:8200/").is_ok());
        assert!(check_address("https://other.example:8200", own).is_err() && check_address(own, "").is_err());
    }
}
