//! The REST API behind nginx.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use reeve_local::nginx::Nginx;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::fixture::{Rest, TIMEOUT, send};

pub async fn check(admin: &Rest, dir: &Path) -> Result<()> {
    let nginx = Nginx::start(&admin.url, dir).await?;
    let proxied = Rest::new(&nginx.url, Path::new(""), &admin.token)?;
    the_etag_of_a_compressed_response_matches(&proxied).await?;
    timeout(TIMEOUT, a_stream_arrives_at_once_and_is_kept_alive(&proxied)).await?
}

async fn the_etag_of_a_compressed_response_matches(rest: &Rest) -> Result<()> {
    let read = rest.request("GET /v1/tenants/cho-ray", &Value::Null);
    let read = send(read.header("accept-encoding", "gzip")).await?;
    let etag = read.headers["etag"].to_str()?;
    ensure!(etag.starts_with("W/"), "nginx did not compress the response");
    for (name, status) in [("Cho Ray", 200), ("Other", 412)] {
        let rename = rest.request("PATCH /v1/tenants/cho-ray", &json!({"display_name": name}));
        send(rename.header("if-match", etag)).await?.json(status)?;
    }
    Ok(())
}

async fn a_stream_arrives_at_once_and_is_kept_alive(rest: &Rest) -> Result<()> {
    let follow = "GET /v1/audit/records?shard=cho-ray&follow=true&newest=1";
    let mut stream = rest.request(follow, &Value::Null).send().await?;
    let mut received = Vec::new();
    while !received.ends_with(b"\n ") {
        received.extend(stream.chunk().await?.context("the stream ended")?);
    }
    rest.expect(200, "PATCH /v1/tenants/cho-ray", json!({"display_name": "Chợ Rẫy"})).await?;
    while !received.ends_with(b"\n") {
        received.extend(stream.chunk().await?.context("the stream ended")?);
    }
    for line in String::from_utf8(received)?.lines() {
        ensure!(serde_json::from_str::<Value>(line)?["record"].is_object(), "{line}");
    }
    Ok(())
}
