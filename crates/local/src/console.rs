//! Uses a node's web console without a browser: signs in, reads pages and sends forms.

use anyhow::{Context, Result};
use hyper::header::{CONTENT_TYPE, COOKIE, HOST, LOCATION, ORIGIN, SET_COOKIE};
use hyper::{Request, Response};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reeve_client::grpc::Api;
use reeve_client::{Credentials, v1};

use crate::Node;
use crate::http::exchange;

/// One person's session on one node.
pub struct Console {
    address: String,
    cookie: String,
}

/// Creates a sign-in link for this person, and returns the link's path.
pub async fn sign_in_path(node: &Node, person: &Credentials) -> Result<String> {
    let api = Api::connect(&[node.address().to_owned()], person)?;
    let request = v1::CreateSignInLinkRequest::default();
    let link = api.identities().create_sign_in_link(request).await?.into_inner();
    Ok(format!("/session/link?code={}", link.token))
}

impl Console {
    /// A visitor who has not signed in.
    pub fn anonymous(node: &Node) -> Console {
        Console { address: node.web().to_owned(), cookie: String::new() }
    }

    pub async fn sign_in(node: &Node, person: &Credentials) -> Result<Console> {
        let mut console = Console::anonymous(node);
        let response = console.get(&sign_in_path(node, person).await?).await?;
        let cookie = response.headers().get(SET_COOKIE);
        let cookie = cookie.with_context(|| format!("the sign-in link set no cookie: {response:?}"))?;
        console.cookie = cookie.to_str()?.split(';').next().unwrap_or_default().to_owned();
        Ok(console)
    }

    /// Requests a page, without following redirects.
    pub async fn get(&self, path: &str) -> Result<Response<String>> {
        let request = Request::get(path).header(HOST, &self.address).header(COOKIE, &self.cookie);
        exchange(&self.address, request.body(String::new())?).await
    }

    /// Submits a form with the console's own address in the `Origin` header.
    pub async fn post(&self, path: &str, fields: &[(&str, &str)]) -> Result<Response<String>> {
        self.post_from(&format!("http://{}", self.address), path, fields).await
    }

    /// Submits a form with `origin` in the `Origin` header.
    pub async fn post_from(
        &self,
        origin: &str,
        path: &str,
        fields: &[(&str, &str)],
    ) -> Result<Response<String>> {
        let encode = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let pairs: Vec<String> =
            fields.iter().map(|(name, value)| format!("{name}={}", encode(value))).collect();
        let request = Request::post(path)
            .header(HOST, &self.address)
            .header(COOKIE, &self.cookie)
            .header(ORIGIN, origin)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        exchange(&self.address, request.body(pairs.join("&"))?).await
    }
}

/// The target of a redirect, or an empty string if the response is not a redirect.
pub fn location(response: &Response<String>) -> &str {
    let location = response.headers().get(LOCATION);
    location.and_then(|value| value.to_str().ok()).unwrap_or_default()
}
