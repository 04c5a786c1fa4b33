//! Checks that lifecycle events are signed and delivered to webhooks in order, even when endpoints fail or the leader
//! changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use axum::Router;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::post;
use parking_lot::Mutex;
use reeve_local::{Fleet, until};
use reeve_storage::webhook::{secret_key, sign};
use serde_json::Value;
use tokio::net::TcpListener;

use crate::backups::fixture::small_fleet;
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

/// An HTTP server with one path for each webhook. The path `hung` never responds, and the path `moved` redirects.
#[derive(Clone, Default)]
pub(super) struct Receiver {
    url: String,
    pub(super) inner: Arc<Mutex<Received>>,
}

#[derive(Default)]
pub(super) struct Received {
    secrets: BTreeMap<String, String>,
    /// The error status to respond with, by webhook path and tenant slug.
    refusals: BTreeMap<(String, String), StatusCode>,
    accepted: Vec<(String, Value)>,
    pub(super) refused: Vec<Value>,
    invalid: Vec<String>,
}

async fn receive(
    State(receiver): State<Receiver>,
    Path(path): Path<String>,
    headers: HeaderMap,
    body: String,
) -> Response {
    match path.as_str() {
        "hung" => return std::future::pending().await,
        "moved" => return Redirect::temporary("/followed").into_response(),
        _ => {}
    }
    let mut received = receiver.inner.lock();
    let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let event: Value = serde_json::from_str(&body).unwrap_or_default();
    let key = received.secrets.get(&path).and_then(|secret| secret_key(secret));
    let (id, timestamp) = (header("webhook-id"), header("webhook-timestamp").parse().unwrap_or(0));
    let is_valid = key
        .is_some_and(|key| sign(&key, id, timestamp, body.as_bytes()) == header("webhook-signature"))
        && header("content-type") == "application/cloudevents+json"
        && event["id"] == id
        && event["specversion"] == "1.0";
    if !is_valid {
        received.invalid.push(format!("{path}: {headers:?} {body}"));
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let slug = event["data"]["slug"].as_str().unwrap_or_default().to_owned();
    if let Some(status) = received.refusals.get(&(path.clone(), slug)).copied() {
        received.refused.push(event);
        return status.into_response();
    }
    received.accepted.push((path, event));
    StatusCode::NO_CONTENT.into_response()
}

impl Receiver {
    pub(super) async fn start() -> Result<Receiver> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let receiver = Receiver { url: format!("http://{}", listener.local_addr()?), ..Receiver::default() };
        let app = Router::new().route("/{path}", post(receive)).with_state(receiver.clone());
        tokio::spawn(axum::serve(listener, app).into_future());
        Ok(receiver)
    }

    pub(super) fn subscribe(&self, app: &Channel<'_>, name: &str, flags: &str) -> Result<String> {
        let add = format!("webhook add {name} --url {}/{name}?key=in-the-query{flags}", self.url);
        let added = app.admin.json(&add, 0)?;
        let secret = added["secret"].as_str().context("no secret")?.to_owned();
        self.inner.lock().secrets.insert(name.to_owned(), secret.clone());
        Ok(secret)
    }

    pub(super) fn refuse(&self, path: &str, slug: &str, status: StatusCode) {
        self.inner.lock().refusals.insert((path.to_owned(), slug.to_owned()), status);
    }

    pub(super) fn accept_all(&self) {
        self.inner.lock().refusals.clear();
    }

    /// Returns all events that were accepted at `path`, including duplicates.
    pub(super) fn events(&self, path: &str) -> Vec<Value> {
        let received = self.inner.lock();
        let own = received.accepted.iter().filter(|(to, _)| to == path);
        own.map(|(_, event)| event.clone()).collect()
    }

    /// Waits until the events accepted at `path` have exactly the `expected` types, in order. `about` names a tenant
    /// or a group. Events about anything else are ignored, and so are duplicates.
    pub(super) async fn expect(&self, path: &str, about: &str, expected: &str) -> Result<()> {
        until(&format!("the events of {about} at {path}"), TIMEOUT, async || {
            let (events, mut ids) = (self.events(path), BTreeSet::new());
            let own =
                events.iter().filter(|event| event["data"]["slug"] == about || event["subject"] == about);
            let first = own.filter(|event| ids.insert(event["id"].to_string()));
            let types: Vec<&str> =
                first.filter_map(|event| event["type"].as_str()?.rsplit('.').next()).collect();
            let invalid = self.inner.lock().invalid.clone();
            ensure!(types.join(" ") == expected && invalid.is_empty(), "{types:?}; invalid: {invalid:?}");
            Ok(Some(()))
        })
        .await
    }
}

pub(super) async fn listed(app: &Channel<'_>, name: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
    let is_it = |hook: &Value| hook["name"] == name && holds(hook);
    app.eventually("webhook ls", |all| all["webhooks"].as_array().is_some_and(|all| all.iter().any(is_it)))
        .await
}

pub(super) fn has_error(hook: &Value, text: &str) -> bool {
    hook["state"] == "failing" && hook["error"].as_str().is_some_and(|error| error.contains(text))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_event_arrives_despite_failing_endpoints() -> Result<()> {
    let mut fleet = small_fleet().regions(["vn", "eu"]).start().await?;
    fleet.add_backup_stores(0).await?;
    fleet.add_member("eu-1", "eu").await?;
    let receiver = Receiver::start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    app.expect("backup policy --every off", 0, &[])?;
    let secret = receiver.subscribe(&app, "all", "")?;
    for (name, flags) in
        [("hung", ""), ("moved", ""), ("picky", " --event tenant.created,reeve.tenant.suspended")]
    {
        receiver.subscribe(&app, name, flags)?;
    }
    app.expect("webhook test all", 0, &["accepted the test event evt_"])?;
    app.expect("webhook test moved", 10, &["307", "redirects are not followed"])?;

    receiver.refuse("picky", "hue", StatusCode::UNPROCESSABLE_ENTITY);
    app.onboard("vn", &["hue"]).await?;
    app.expect("tenant set hue --allow-region eu --label tier=gold", 0, &[])?;
    app.expect("tenant suspend hue", 0, &[])?;
    app.expect("tenant resume hue", 0, &[])?;
    app.onboard("vn", &["vinh"]).await?;
    receiver.expect("picky", "vinh", "created").await?;
    listed(&app, "picky", |hook| has_error(hook, "422") && hook["pending"] == 2).await?;
    receiver.accept_all();

    app.push(&[("2_visit.sql", "CREATE TABLE visit (id int PRIMARY KEY);")])?;
    app.expect("tenant migrate hue", 0, &[])?;
    app.expect("backup create hue", 0, &[])?;
    app.expect("restore hue --backup latest --confirm hue", 0, &[])?;
    app.expect("tenant delete vinh --confirm vinh --no-backup", 0, &[])?;
    fleet.wait_replicated("eu-1").await?;
    app.expect("tenant move hue --to eu --accept-backup-loss", 0, &[])?;
    app.expect("group failover eu-1", 0, &[])?;
    break_store(&fleet)?;
    app.expect("backup create hue", 8, &[])?;
    let story = "created changed suspended resumed migrated restored moved failed";
    receiver.expect("all", "hue", story).await?;
    receiver.expect("all", "vinh", "created deleted").await?;
    receiver.expect("all", "eu-1", "failover").await?;
    receiver.expect("picky", "hue", "created suspended").await?;
    let events = receiver.events("all");
    println!("{events:#?}");
    let data = |kind: &str| {
        let found = events.iter().find(|event| event["type"] == kind);
        found.map(|event| event["data"].clone()).unwrap_or_default()
    };
    ensure!(data("reeve.tenant.changed")["changed"] == serde_json::json!(["labels", "regions"]));
    ensure!(data("reeve.tenant.migrated")["schema_version"] == 2);
    ensure!(data("reeve.tenant.moved")["previous_group"] == "vn-1");
    ensure!(data("reeve.group.failover")["primary"] == "eu-2");

    // Removing the receiver's address from the allowed hosts stops all deliveries, including replays. Once the
    // address is allowed again, the replay sends the same events as before.
    app.expect("allowed-host rm loopback", 0, &[])?;
    app.expect("webhook test all", 10, &["not an allowed host"])?;
    app.expect("webhook replay all --since 2000-01-01T00:00:00Z", 0, &["11 events"])?;
    listed(&app, "all", |hook| has_error(hook, "not an allowed host") && hook["pending"] == 11).await?;
    ensure!(receiver.events("all").len() == events.len());
    app.expect("allowed-host add 127.0.0.1:*", 0, &[])?;
    listed(&app, "all", |hook| hook["state"] == "ok" && hook["pending"] == 0).await?;
    ensure!(receiver.events("all")[events.len()..] == events[1..], "{:#?}", receiver.events("all"));

    let shown =
        [app.expect("webhook ls -o wide", 0, &[])?, fs::read_to_string(fleet.node(1)?.log())?].concat();
    ensure!(!shown.contains(&secret) && !shown.contains("in-the-query"));
    app.expect("webhook rm hung", 0, &["was removed"])?;
    Ok(())
}

/// Replaces each store's folder with a regular file, so that backups fail.
fn break_store(fleet: &Fleet) -> Result<()> {
    for region in ["vn", "eu"] {
        let dir = fleet.backup_dir(region);
        fs::rename(&dir, dir.with_extension("away"))?;
        fs::write(dir, "")?;
    }
    Ok(())
}
