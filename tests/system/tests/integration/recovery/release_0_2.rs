//! Tests that the current build can read the kinds of data that release 0.2 introduced: keys, the audit store,
//! policies, streams and events.

use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use axum::Router;
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use axum::routing::post;
use parking_lot::Mutex;
use reeve_local::until;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::recovery::last_release::{RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, Release, ReleaseData, TIMEOUT};

/// An HTTP server that receives events. It must listen on the address that `scripts/release/record-release.sh` configured when
/// it recorded the release's test data.
#[derive(Clone, Default)]
pub(super) struct Sink(Arc<Mutex<Vec<String>>>);

impl Sink {
    /// Starts the sink, which ignores requests that do not have exactly this `Authorization` header.
    pub async fn listen(address: &str, authorization: Option<&'static str>) -> Result<Sink> {
        let sink = Sink::default();
        let bodies = sink.0.clone();
        let receive = move |headers: HeaderMap, body: String| async move {
            if headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()) == authorization {
                bodies.lock().push(body);
            }
        };
        let receiver = Router::new().route("/{file}", post(receive));
        tokio::spawn(axum::serve(TcpListener::bind(address).await?, receiver).into_future());
        Ok(sink)
    }

    pub async fn wait_for(&self, what: &str, matches: impl Fn(&str) -> bool) -> Result<()> {
        until(what, TIMEOUT, async || Ok(self.0.lock().iter().any(|body| matches(body)).then_some(()))).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_keeps_its_keys_policies_streams_and_events() -> Result<()> {
    let stored = ReleaseData::unpack(&RELEASE_0_2)?;
    let sink = Sink::listen("127.0.0.77:9477", None).await?;
    let _node = stored.start_node().await?;
    assert_eq!(
        stored.list("tenant ls", "tenants", &["slug", "state"])?,
        json!([["one", "active"], ["one-earlier", "active"], ["two", "suspended"]])
    );
    check_keys_policies_streams_and_events(&stored, &sink).await
}

/// Checks that a running node has kept the data that is common to the test archives of release 0.2 and later.
pub(super) async fn check_keys_policies_streams_and_events(stored: &ReleaseData, sink: &Sink) -> Result<()> {
    for (listing, expected) in [
        ("group config get vn-1", "8MB"),
        ("schema show notes 1", "CREATE TABLE note"),
        ("policy ls", "erasure"),
        ("token ls", "reports"),
        ("cdc ls", ":9477"),
        ("key check recovery.key", "recovery"),
    ] {
        let shown = stored.ask(listing)?.to_string();
        ensure!(shown.contains(expected), "{listing}: {shown}");
    }
    // `ca renew` needs the root CA's key. Its success shows that the key ring can still decrypt that key.
    stored.ask("ca renew")?;

    stored.ask("webhook replay billing --since 2020-01-01T00:00:00Z")?;
    let sent = stored.read("webhook-events.jsonl")?;
    ensure!(sent.contains("reeve.tenant.created"), "{sent}");
    for line in sent.lines() {
        let event: Value = serde_json::from_str(line)?;
        let is_same = |body: &str| serde_json::from_str::<Value>(body).is_ok_and(|body| body == event);
        sink.wait_for(line, is_same).await?;
    }

    stored.ask("audit export new.jsonl")?;
    stored.reeve("audit verify new.jsonl --public-key audit.pub --checkpoint audit.checkpoint")?;
    let (old, new) = (stored.audit_records("audit.jsonl")?, stored.audit_records("new.jsonl")?);
    ensure!(!old.is_empty() && old.iter().all(|record| new.contains(record)), "a record is lost or changed");
    Ok(())
}

#[test]
fn the_stores_are_read_with_the_recovery_key_and_without_a_registry() -> Result<()> {
    read_stores(&RELEASE_0_2, 10, 3).context("release 0.2")?;
    read_stores(&RELEASE_0_3, 11, 5).context("release 0.3")?;
    read_stores(&RELEASE_0_4, 12, 7).context("release 0.4")
}

fn read_stores(release: &Release, cluster_version: u32, tenants: u32) -> Result<()> {
    let stored = ReleaseData::unpack(release)?;
    let report = stored.reeve("cluster snapshot verify backup.snapshot --root-key recovery.key")?;
    for (field, expected) in [("cluster_version", cluster_version), ("tenants", tenants)] {
        assert_eq!(report["inside"][field], expected, "{field}");
    }
    stored.reeve("audit verify store --public-key audit.pub --checkpoint audit.checkpoint")?;

    // The tenant's backup key was replaced after the first backup was taken.
    for (name, rows) in [("first", 100), ("last", 170)] {
        let backup = stored.read(&format!("{name}-backup.json"))?;
        let id = backup.split('"').find(|word| word.starts_with("b_"));
        let id = id.context("no backup id")?;
        stored.reeve(&format!(
            "backup extract store one --backup {id} --root-key recovery.key --out {name}.dump"
        ))?;
        let mut pg_restore = Command::new("pg_restore");
        pg_restore.arg("--file=-").arg(stored.dir.path().join(format!("{name}.dump")));
        let sql = String::from_utf8(pg_restore.output()?.stdout)?;
        assert_eq!(sql.matches("\tghi chú ").count(), rows, "{name}");
    }
    Ok(())
}
