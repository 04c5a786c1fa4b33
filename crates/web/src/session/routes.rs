//! The handlers that sign a browser in and out.

use std::net::SocketAddr;

use axum::extract::{ConnectInfo, State};
use axum::response::{AppendHeaders, Html, IntoResponse, Redirect, Response};
use http::header::{CACHE_CONTROL, REFERRER_POLICY, SET_COOKIE};
use http::{HeaderMap, Method, StatusCode, Uri};
use reeve_proto::v1;

use super::{Notice, Rejection, Sessions, cookie, parameter};
use crate::gateway::Credential;

/// Leads on to the console. After a redirect, the navigation would still count as coming from the other site, and the
/// browser would hold back the `SameSite=Strict` cookie.
const CONTINUE: &str = "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\">\
    <meta http-equiv=\"refresh\" content=\"0; url=/\"><title>Reeve</title><a href=\"/\">Continue</a></html>";

pub(super) async fn open_link(
    State(sessions): State<Sessions>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Rejection> {
    sessions.credential(&method, &headers)?;
    // A link checker must not use the link up.
    if method == Method::HEAD {
        return Ok(StatusCode::OK.into_response());
    }
    let request = v1::RedeemSignInLinkRequest {
        token: parameter(uri.query(), "code"),
    };
    let mut client = sessions.client(Credential::None, address);
    let redeemed = client.redeem_sign_in_link(request).await;
    let redeemed = redeemed.map_err(|status| failed(&status, Notice::BadLink))?;
    let cookie = sessions.cookie(cookie::SESSION).set(&redeemed.get_ref().token);
    Ok(with_cookies(vec![cookie], Html(CONTINUE)))
}

pub(super) async fn start_sso(
    State(sessions): State<Sessions>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    method: Method,
    headers: HeaderMap,
) -> Result<Response, Rejection> {
    sessions.credential(&method, &headers)?;
    let mut client = sessions.client(Credential::None, address);
    let started = client
        .start_browser_sign_in(v1::StartBrowserSignInRequest {})
        .await;
    let started = started.map_err(|status| failed(&status, Notice::SsoFailed))?;
    let started = started.into_inner();
    let cookie = sessions.cookie(cookie::SSO).set(&started.token);
    Ok(with_cookies(vec![cookie], Redirect::to(&started.url)))
}

pub(super) async fn finish_sso(
    State(sessions): State<Sessions>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Rejection> {
    let flow = sessions.cookie(cookie::SSO);
    let request = v1::FinishBrowserSignInRequest {
        token: flow.read(&headers).unwrap_or_default(),
        state: parameter(uri.query(), "state"),
        code: parameter(uri.query(), "code"),
    };
    let mut client = sessions.client(Credential::None, address);
    let finished = client.finish_browser_sign_in(request).await;
    let finished = finished.map_err(|status| failed(&status, Notice::SsoFailed))?;
    let cookie = sessions.cookie(cookie::SESSION).set(&finished.get_ref().token);
    Ok(with_cookies(vec![cookie, flow.clear()], Html(CONTINUE)))
}

pub(super) async fn sign_out(
    State(sessions): State<Sessions>,
    ConnectInfo(address): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
) -> Result<Response, Rejection> {
    let mut client = sessions.client(sessions.credential(&Method::POST, &headers)?, address);
    let notice = match client.sign_out(v1::SignOutRequest::default()).await {
        // An unauthenticated caller has no session left to end.
        Err(status) if status.code() != tonic::Code::Unauthenticated => Notice::SignOutUnconfirmed,
        _ => Notice::SignedOut,
    };
    let cookie = sessions.cookie(cookie::SESSION).clear();
    Ok(with_cookies(vec![cookie], Redirect::to(&notice.page())))
}

fn failed(status: &tonic::Status, refused: Notice) -> Rejection {
    Rejection::SignIn(Some(Notice::of(status, refused)))
}

/// The URL or the cookies hold secrets, so the response is neither cached nor named as a referrer.
fn with_cookies(cookies: Vec<String>, response: impl IntoResponse) -> Response {
    let private = [(CACHE_CONTROL, "no-store"), (REFERRER_POLICY, "no-referrer")];
    let cookies = AppendHeaders(cookies.into_iter().map(|cookie| (SET_COOKIE, cookie)));
    (private, cookies, response).into_response()
}
