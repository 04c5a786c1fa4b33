//! A REST client, and helpers that run external tools.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::{Builder, Fleet, until};
use reeve_proto::v1;
use serde_json::Value;
use tokio::process::Command;

pub const TIMEOUT: Duration = Duration::from_secs(180);

pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the folder that holds the test tools for `language`, which is `node` or `python`.
pub async fn tools(language: &str) -> Result<PathBuf> {
    let folder = run(Command::new(root().join("scripts/tools/rest-tools.sh")).arg(language)).await?;
    Ok(folder.trim().into())
}

/// Returns a command's output. If the command fails, the error includes that output.
pub async fn run(command: &mut Command) -> Result<String> {
    let output = command.env("NO_PROXY", "127.0.0.1").kill_on_drop(true).output().await?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}\n{printed}\n{errors}", output.status);
    Ok(printed)
}

/// Starts a fleet with the example schemas and a backup store.
pub async fn start(builder: Builder) -> Result<Fleet> {
    let fleet = builder.builtin_examples().direct().start().await?;
    fleet.add_backup_stores(0).await?;
    Ok(fleet)
}

/// Calls one node with one token.
#[derive(Clone)]
pub struct Rest {
    http: reqwest::Client,
    pub url: String,
    pub token: String,
}

pub struct Answer {
    pub status: u16,
    pub headers: http::HeaderMap,
    pub text: String,
}

impl Rest {
    /// A client of the first node, with a new admin token.
    pub async fn admin(fleet: &Fleet) -> Result<Rest> {
        Rest::with_role(fleet, "portal", v1::Role::Admin, &[]).await
    }

    pub async fn with_role(fleet: &Fleet, name: &str, role: v1::Role, tenants: &[&str]) -> Result<Rest> {
        let request = v1::CreateApiTokenRequest {
            name: name.to_owned(),
            role: role.into(),
            tenants: tenants.iter().map(|tenant| (*tenant).to_owned()).collect(),
            ..Default::default()
        };
        let token = fleet.api().identities().create_api_token(request).await?.into_inner().token;
        Rest::new(&fleet.node(1)?.web_url(), Path::new(""), &token)
    }

    /// The client trusts only the certificates in the file `ca`.
    pub fn new(url: &str, ca: &Path, token: &str) -> Result<Rest> {
        let builder = reeve_storage::http_client::builder(&url.parse()?, ca, TIMEOUT);
        Ok(Rest {
            http: builder.map_err(anyhow::Error::msg)?.no_proxy().build()?,
            url: url.to_owned(),
            token: token.to_owned(),
        })
    }

    pub fn with_token(&self, token: &str) -> Rest {
        Rest { token: token.to_owned(), ..self.clone() }
    }

    /// `line` is `METHOD PATH`. A null `body` sends no body.
    pub fn request(&self, line: &str, body: &Value) -> reqwest::RequestBuilder {
        let (method, path) = line.split_once(' ').unwrap();
        let request = self.http.request(method.parse().unwrap(), format!("{}{path}", self.url));
        let request = request.bearer_auth(&self.token);
        match body {
            Value::Null => request,
            _ => request.header("content-type", "application/json").body(body.to_string()),
        }
    }

    /// Sends a request, and returns the response's JSON. Fails unless the response has this status.
    pub async fn expect(&self, status: u16, line: &str, body: Value) -> Result<Value> {
        let answer = send(self.request(line, &body)).await?;
        answer.json(status).context(line.to_owned())
    }

    pub async fn get(&self, path: &str) -> Result<Value> {
        self.expect(200, &format!("GET {path}"), Value::Null).await
    }

    /// Waits until the operation in the response `started` is done.
    pub async fn finish(&self, started: &Value) -> Result<()> {
        let path = format!("/v1/operations/{}/wait?timeout=5s", text(&started["operation"]["id"]));
        until("the operation to be done", TIMEOUT, async || {
            let operation = &self.get(&path).await?["operation"];
            ensure!(operation["state"] == "done", "{operation}");
            Ok(Some(()))
        })
        .await
    }
}

impl Answer {
    pub fn json(&self, status: u16) -> Result<Value> {
        ensure!(self.status == status, "{} instead of {status}: {}", self.status, self.text);
        Ok(serde_json::from_str(&self.text)?)
    }
}

pub async fn send(request: reqwest::RequestBuilder) -> Result<Answer> {
    let response = request.send().await?;
    Ok(Answer {
        status: response.status().as_u16(),
        headers: response.headers().clone(),
        text: String::from_utf8_lossy(&response.bytes().await?).into_owned(),
    })
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

/// The body that creates a tenant.
pub fn tenant(slug: &str) -> Value {
    serde_json::json!({"slug": slug, "display_name": slug, "region_policy": {"home": "vn"}, "schema": {"channel": "ehr"}})
}
