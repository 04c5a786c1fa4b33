//! Tests the web listener's certificates and limits. Node 1 serves plain HTTP. Node 2 serves HTTPS with a certificate
//! from the cluster's CA. Node 3 has a certificate that the operator supplied, and a low connection limit.

use std::path::Path;

use anyhow::{Result, ensure};
use reeve_local::{Builder, Fleet, until};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::fixture::{Rest, TIMEOUT, send};

const CONNECTIONS: usize = 3;

pub fn configure(builder: Builder, dir: &Path) -> Result<Builder> {
    write_certificate(dir)?;
    let path = |name: &str| dir.join(name).display().to_string();
    Ok(builder
        .node_env_of(1, "REEVE_REGISTRY_WEB__IDLE", "5s")
        .node_env_of(2, "REEVE_REGISTRY_WEB__PLAIN_HTTP", "false")
        .node_env_of(3, "REEVE_REGISTRY_WEB__PLAIN_HTTP", "false")
        .node_env_of(3, "REEVE_REGISTRY_WEB__CERT", &path("web.crt"))
        .node_env_of(3, "REEVE_REGISTRY_WEB__KEY", &path("web.key"))
        .node_env_of(3, "REEVE_REGISTRY_WEB__REQUEST", "10m")
        .node_env_of(3, "REEVE_REGISTRY_WEB__CONNECTIONS_PER_ADDRESS", &CONNECTIONS.to_string()))
}

fn write_certificate(dir: &Path) -> Result<()> {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    std::fs::write(dir.join("web.crt"), issued.cert.pem())?;
    Ok(std::fs::write(dir.join("web.key"), issued.signing_key.serialize_pem())?)
}

pub fn second_node(fleet: &Fleet, admin: &Rest) -> Result<Rest> {
    let url = format!("https://{}", fleet.node(2)?.web());
    Rest::new(&url, &fleet.admin_files().ca, &admin.token)
}

pub async fn check(fleet: &Fleet, admin: &Rest, dir: &Path) -> Result<()> {
    let mut idle = TcpStream::connect(fleet.node(1)?.web()).await?;
    idle.write_all(b"GET /v1/me HTTP/1.1\r\n").await?;
    oversized_requests_are_refused(admin).await?;
    the_operators_certificate_is_reloaded(fleet, admin, dir).await?;
    assert_eq!(read_until_closed(idle).await?, "");
    Ok(())
}

async fn oversized_requests_are_refused(admin: &Rest) -> Result<()> {
    let large = Value::from("x".repeat(3 << 20));
    admin.expect(413, "POST /v1/tenants", large.clone()).await?;
    admin.expect(413, "POST /session/sign-out", large).await?;
    let padded = admin.request("GET /v1/me", &Value::Null).header("x-padding", "x".repeat(40_000));
    assert_eq!(send(padded).await?.status, 431);

    // The server refuses the request without waiting for its body.
    let mut stream = TcpStream::connect(admin.url.trim_start_matches("http://")).await?;
    let head = "POST /v1/tenants HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer a\r\nContent-Length: 1000000000\r\n\r\n";
    stream.write_all(head.as_bytes()).await?;
    let response = read_until_closed(stream).await?;
    ensure!(response.starts_with("HTTP/1.1 413"), "{response}");
    Ok(())
}

async fn the_operators_certificate_is_reloaded(fleet: &Fleet, admin: &Rest, dir: &Path) -> Result<()> {
    let address = fleet.node(3)?.web();
    let client = || Rest::new(&format!("https://{address}"), &dir.join("web.crt"), &admin.token);
    let serves = async |client: &Rest| {
        until("node 3 to answer", TIMEOUT, async || client.get("/v1/me").await.map(Some)).await
    };

    let mut open = Vec::new();
    for _ in 0..CONNECTIONS {
        open.push(TcpStream::connect(address).await?);
    }
    assert_eq!(read_until_closed(TcpStream::connect(address).await?).await?, "");
    drop(open);

    // Create a new client each time, so that it cannot resume a TLS session and trusts only the current `web.crt`.
    serves(&client()?).await?;
    std::fs::write(dir.join("web.key"), "half of a renewal")?;
    serves(&client()?).await?;
    write_certificate(dir)?;
    serves(&client()?).await?;
    Ok(())
}

async fn read_until_closed(mut stream: TcpStream) -> Result<String> {
    let mut received = String::new();
    tokio::time::timeout(TIMEOUT, stream.read_to_string(&mut received)).await??;
    Ok(received)
}
