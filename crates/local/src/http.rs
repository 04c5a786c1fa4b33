//! Plain HTTP requests to local processes: health probes, metrics and the example service.

use anyhow::{Context, Result, ensure};
use http_body_util::BodyExt;
use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

/// Returns the body of `path` at `host:port`. Any status but 200 is an error.
pub async fn get(address: &str, path: &str) -> Result<String> {
    let request = Request::get(path).header(HOST, address).body(String::new())?;
    let response = send(address, request).await;
    let (status, body) = response.with_context(|| format!("GET {address}{path}"))?;
    ensure!(status == StatusCode::OK, "GET {address}{path}: {status}: {body}");
    Ok(body)
}

/// Sends one request on a new connection, and returns the response's status and body.
pub(crate) async fn send(address: &str, request: Request<String>) -> Result<(StatusCode, String)> {
    let (head, body) = exchange(address, request).await?.into_parts();
    Ok((head.status, body))
}

/// Like `send`, but also returns the response's headers.
pub(crate) async fn exchange(address: &str, request: Request<String>) -> Result<Response<String>> {
    let stream = TcpStream::connect(address).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    // The task ends when `sender` is dropped. A connection error also fails the request, so the task's result can be
    // ignored.
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = body.collect().await?.to_bytes();
    Ok(Response::from_parts(head, String::from_utf8(body.into())?))
}
