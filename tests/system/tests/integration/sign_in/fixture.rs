//! A real OpenID provider, and a minimal browser to sign in with.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reqwest::header::{CONTENT_TYPE, COOKIE, LOCATION, SET_COOKIE};
use reqwest::{Client, Method};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use url::Url;

pub const CLIENT_SECRET: &str = "a secret: with+odd/characters";
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// An OpenID provider process, which runs `tests/sso/provider.js`.
pub struct Provider {
    pub issuer: String,
    pub process: Child,
}

impl Provider {
    pub async fn start() -> Result<Provider> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/tools/oidc-provider.sh");
        let installed = Command::new(script).output().await?;
        ensure!(installed.status.success(), "{installed:?}");
        let folder = String::from_utf8(installed.stdout)?;
        let mut process = Command::new("node")
            .arg(Path::new(folder.trim()).join("provider.js"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let mut lines = BufReader::new(process.stdout.as_mut().context("no output")?).lines();
        let issuer = lines.next_line().await?.context("the provider did not start")?;
        Ok(Provider { issuer, process })
    }

    /// Replaces the provider's settings; see `Settings` in provider.js.
    pub async fn set(&self, settings: Value) -> Result<()> {
        let url = format!("{}/test", self.issuer);
        let page = Browser::new()?.send(Method::POST, &url, &[], &settings.to_string()).await?;
        ensure!(page.status == 200, "{page:?}");
        Ok(())
    }
}

#[derive(Debug)]
pub struct Page {
    pub status: u16,
    /// The absolute URL of the redirect, or empty if there is none.
    pub location: String,
    pub set_cookies: Vec<String>,
    pub body: String,
}

/// A minimal browser. It stores cookies by name, ignoring their domain and path. It does not follow redirects
/// automatically.
#[derive(Clone)]
pub struct Browser {
    client: Client,
    pub cookies: BTreeMap<String, String>,
}

impl Browser {
    pub fn new() -> Result<Browser> {
        let builder =
            reeve_storage::http_client::builder(&Url::parse("http://127.0.0.1")?, Path::new(""), TIMEOUT);
        Ok(Browser { client: builder.map_err(anyhow::Error::msg)?.build()?, cookies: BTreeMap::new() })
    }

    pub async fn get(&mut self, url: &str) -> Result<Page> {
        self.send(Method::GET, url, &[], "").await
    }

    pub async fn send(
        &mut self,
        method: Method,
        url: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Result<Page> {
        let cookies: Vec<_> = self.cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let mut request = self.client.request(method, url).header(COOKIE, cookies.join("; "));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if !body.is_empty() {
            let content_type = match body.starts_with('{') {
                true => "application/json",
                false => "application/x-www-form-urlencoded",
            };
            request = request.header(CONTENT_TYPE, content_type).body(body.to_owned());
        }
        let response = request.send().await?;
        let mut set_cookies = Vec::new();
        for line in response.headers().get_all(SET_COOKIE) {
            let line = line.to_str()?;
            let pair = line.split(';').next().and_then(|pair| pair.split_once('='));
            match pair.context("a cookie without a value")? {
                (name, "") => self.cookies.remove(name),
                (name, value) => self.cookies.insert(name.to_owned(), value.to_owned()),
            };
            set_cookies.push(line.to_owned());
        }
        let location = match response.headers().get(LOCATION) {
            Some(location) => response.url().join(location.to_str()?)?.to_string(),
            None => String::new(),
        };
        Ok(Page { status: response.status().as_u16(), location, set_cookies, body: response.text().await? })
    }

    /// Follows redirects as long as they point to the provider.
    pub async fn follow(&mut self, provider: &Provider, mut page: Page) -> Result<Page> {
        while page.location.starts_with(&format!("{}/", provider.issuer)) {
            page = self.get(&page.location).await?;
        }
        Ok(page)
    }

    /// Starts single sign-on, and returns the URL to which the provider sends the browser back.
    pub async fn callback(&mut self, provider: &Provider, web: &str) -> Result<String> {
        let started = self.get(&format!("{web}/session/sso")).await?;
        let page = self.follow(provider, started).await?;
        ensure!(page.location.contains("/session/callback?"), "{page:?}");
        Ok(page.location)
    }

    /// Enters a device flow's code at the provider.
    pub async fn confirm(&mut self, provider: &Provider, user_code: &str) -> Result<()> {
        let url = format!("{}/device", provider.issuer);
        let form = self.get(&url).await?.body;
        let xsrf = form.split("name=\"xsrf\" value=\"").nth(1).and_then(|rest| rest.split('"').next());
        let body = format!("xsrf={}&user_code={user_code}&confirm=yes", xsrf.context("no form")?);
        let page = self.send(Method::POST, &url, &[], &body).await?;
        ensure!(!page.location.is_empty(), "{page:?}");
        self.follow(provider, page).await.map(drop)
    }
}
