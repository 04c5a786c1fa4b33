//! Tests a webhook whose HTTPS receiver requires credentials. Editing the webhook must not lose any event.

use std::fs;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use parking_lot::Mutex;
use reeve_local::until;
use reeve_storage::webhook::{secret_key, sign};
use reeve_support::https::Ca;

use crate::backups::fixture::small_fleet;
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

const TOKEN: &str = "s3cr3t-token";

/// The path, headers and body of each request that carried the correct bearer token.
type Requests = Arc<Mutex<Vec<(String, HeaderMap, String)>>>;

async fn receive(State(requests): State<Requests>, uri: Uri, headers: HeaderMap, body: String) -> StatusCode {
    let token = headers.get("authorization").and_then(|value| value.to_str().ok());
    if token != Some(&format!("Bearer {TOKEN}")) {
        return StatusCode::UNAUTHORIZED;
    }
    requests.lock().push((uri.path().to_owned(), headers, body));
    StatusCode::OK
}

/// Waits for an event, and checks that the request has exactly one signature for each of `secrets`.
async fn expect(requests: &Requests, path: &str, event_type: &str, secrets: &[&str]) -> Result<()> {
    let find = async || {
        let all = requests.lock().clone();
        Ok(all.into_iter().find(|(to, _, body)| to == path && body.contains(event_type)))
    };
    let (_, headers, body) = until(event_type, TIMEOUT, find).await?;
    let (id, timestamp) = (headers["webhook-id"].to_str()?, headers["webhook-timestamp"].to_str()?.parse()?);
    let mut signatures = Vec::new();
    for secret in secrets {
        signatures.push(sign(&secret_key(secret).context("no secret")?, id, timestamp, body.as_bytes()));
    }
    ensure!(headers["webhook-signature"] == signatures.join(" "), "{event_type}: {headers:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_event_is_lost_when_the_credentials_url_or_secret_of_a_webhook_change() -> Result<()> {
    let fleet = small_fleet().regions(["vn"]).start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    let (ca, requests, folder) = (Ca::new("Clinic")?, Requests::default(), tempfile::tempdir()?);
    let url = ca.serve(Router::new().fallback(receive).with_state(requests.clone())).await?;
    let (own, dir) = (ca.issue("reeve")?, folder.path().display());
    let files = [
        ("ca", ca.pem()),
        ("cert", own.cert),
        ("key", own.key.clone()),
        ("other-key", ca.key_pem()),
        ("token", format!("{TOKEN}\n")),
    ];
    for (name, text) in files {
        fs::write(folder.path().join(name), format!("\u{feff}{}", text.replace('\n', "\r\n")))?;
    }
    let secret = |command: &str| -> Result<String> {
        Ok(app.admin.json(command, 0)?["secret"].as_str().context("no secret")?.to_owned())
    };
    let set = |flags: &str, code, text| app.expect(&format!("webhook set billing {flags}"), code, &[text]);
    let (identity, token) = (
        format!("--client-cert {dir}/cert --client-key {dir}/key"),
        format!("--bearer-token-file {dir}/token"),
    );

    let first = secret(&format!("webhook add billing --url {url}/v1 {token}"))?;
    app.onboard("vn", &["hue"]).await?;
    app.expect("webhook test billing", 10, &["not trusted", "--ca-file"])?;
    set(&format!("--ca-file {dir}/ca"), 0, "was changed")?;
    app.expect("webhook test billing", 10, &["asks for a client certificate"])?;
    set(&identity.replace("/key", "/other-key"), 2, "--client-key: the key does not match")?;
    set(&format!("--url {url}/v2 {identity}"), 0, "was changed")?;
    expect(&requests, "/v2", "tenant.created", &[&first]).await?;
    set("--url https://127.0.0.1:1/", 2, "the stored bearer token is for")?;

    let second = secret("webhook set billing --rotate-secret")?;
    app.expect("tenant suspend hue", 0, &[])?;
    expect(&requests, "/v2", "tenant.suspended", &[&second, &first]).await?;
    let third = secret("webhook edit billing --rotate-secret --overlap 0 --event tenant.changed")?;
    app.expect("tenant resume hue", 0, &[])?;
    app.expect("tenant set hue --label tier=gold", 0, &[])?;
    expect(&requests, "/v2", "tenant.changed", &[&third]).await?;
    ensure!(requests.lock().len() == 3, "{:#?}", requests.lock());

    let shown = [
        app.expect("webhook ls -o wide", 0, &["ca,client_certificate,bearer_token"])?,
        app.expect("audit tail --shard fleet --limit 100 -o wide", 0, &["secret rotated"])?,
        fs::read_to_string(fleet.node(1)?.log())?,
    ]
    .concat();
    let key_line = own.key.lines().nth(2).context("no key")?;
    ensure!([TOKEN, key_line, &first, &second, &third].iter().all(|secret| !shown.contains(secret)));
    set(&format!("--no-credentials --ca-file {dir}/ca {identity}"), 0, "was changed")?;
    app.expect("webhook test billing", 10, &["401", "--bearer-token-file"])?;
    Ok(())
}
