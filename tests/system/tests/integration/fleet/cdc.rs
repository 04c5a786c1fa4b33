//! `reeve cdc` against real PostgreSQL and an HTTP sink.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use axum::Router;
use axum::http::HeaderMap;
use axum::routing::post;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use reeve_local::until;
use reeve_storage::webhook;
use tokio::net::TcpListener;

use crate::backups::fixture::{GROUP, TIMEOUT, small_fleet};
use crate::fixtures::leak_scan;
use crate::migrations::fixture::Channel;

const SCHEMA: &str =
    "CREATE TABLE visit (id int PRIMARY KEY, note text); CREATE UNLOGGED TABLE scratch (id int PRIMARY KEY);";
const PASSWORD: &str = "password-in-the-url";
const SLOTS: &str = "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_sends_rows_only_while_its_sink_is_allowed() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", SCHEMA)]).await?;
    app.onboard("vn", &["hue"]).await?;
    app.sql("hue", "INSERT INTO visit VALUES (1, '1st-visit')").await?;
    let (sink, files) = (Sink::listen().await?, tempfile::tempdir()?);
    let rules = |name: &str, note: &str| -> Result<String> {
        let path = files.path().join(name);
        std::fs::write(&path, format!("[tables.\"public.visit\"]\nid = \"keep\"\n{note}"))?;
        Ok(path.display().to_string())
    };

    let create = format!("cdc create hue --to {}", sink.url);
    for (options, reason) in [
        ("--tables visits".to_owned(), "visits"),
        ("--tables visit,scratch".to_owned(), "unlogged"),
        (format!("--tables visit --mask {}", rules("partial.toml", "")?), "note"),
    ] {
        app.expect(&format!("{create} {options}"), 4, &["no stream was created", reason])?;
    }
    app.expect("cdc ls", 0, &["no streams"])?;
    ensure!(app.sql("hue", "SELECT count(*) FROM pg_publication").await? == "0");

    let created = app.expect(&format!("{create} --tables visit"), 0, &[])?;
    let secret = created.split(' ').find(|word| word.starts_with("whsec_"));
    let secret = secret.context("no secret is shown")?;
    sink.receives("1st-visit", 1).await?;
    sink.is_signed_with(secret)?;

    app.expect("cdc pause hue", 0, &["paused"])?;
    app.sql("hue", "INSERT INTO visit VALUES (2, 'meanwhile')").await?;
    app.expect("tenant delete hue --confirm hue --no-backup", 4, &["unsent changes", "--accept-data-loss"])?;
    app.expect("cdc resume hue", 0, &[])?;
    sink.receives("meanwhile", 1).await?;
    let is_streaming = |found: &serde_json::Value| found["state"] == "streaming" && found["position"] != "";
    app.eventually("cdc status hue", is_streaming).await?;
    app.expect("cdc resnapshot hue", 0, &["2, because a new snapshot was requested"])?;
    sink.receives("a new snapshot was requested", 1).await?;
    sink.receives("1st-visit", 2).await?;

    app.expect("allowed-host rm loopback", 0, &[])?;
    app.expect("cdc status hue", 10, &["stopped", "not an allowed host"])?;
    app.expect(&format!("{create} --tables visit"), 2, &["not an allowed host"])?;
    has_slots(&app, "0").await?;
    app.expect("allowed-host add loopback", 0, &[])?;
    // The replication slot was dropped while the sink's address was not an allowed host. The stream must therefore
    // start over with a new snapshot.
    sink.receives("1st-visit", 3).await?;
    app.eventually("cdc status hue", is_streaming).await?;
    let shown = app.expect("cdc ls -o wide", 0, &["hue", "streaming"])?
        + &app.expect("audit tail --limit 200 -o json", 0, &[])?;
    app.expect("cdc rm hue", 0, &["is removed"])?;
    has_slots(&app, "0").await?;

    let rules = rules("whole.toml", "note = { constant = \"withheld\" }")?;
    let create = format!("cdc create --channel app --to {} --tables visit --mask {rules}", sink.url);
    app.expect(&create, 0, &["(masked)"])?;
    app.onboard("vn", &["vinh"]).await?;
    app.sql("vinh", "INSERT INTO visit VALUES (987654, 'diagnosis')").await?;
    sink.receives("987654", 1).await?;
    ensure!(sink.count("diagnosis") == 0 && sink.count("withheld") > 0);
    app.expect("tenant delete vinh --confirm vinh --no-backup --accept-data-loss", 0, &[])?;
    ensure!(!app.expect("cdc ls", 0, &["hue"])?.contains("vinh"));

    let mut written = leak_scan::written(fleet.dir())?;
    written.push(leak_scan::CapturedOutput {
        whence: "the output of reeve".to_owned(),
        bytes: shown.into_bytes(),
    });
    let mut secrets = leak_scan::Secrets::default();
    secrets.add("the sink's password", PASSWORD.as_bytes(), &[])?;
    secrets.add("the signing secret", secret.as_bytes(), &[])?;
    secrets.verify(&written)?;
    drop(app);
    fleet.shutdown().await
}

async fn has_slots(app: &Channel<'_>, count: &str) -> Result<()> {
    until("the expected number of slots", TIMEOUT, async || {
        let found = app.fleet.postgres(GROUP)?.ask("postgres", SLOTS).await?;
        Ok((found == count).then_some(()))
    })
    .await
}

pub(super) struct Sink {
    pub(super) url: String,
    requests: Arc<Mutex<Vec<(HeaderMap, String)>>>,
}

impl Sink {
    pub(super) async fn listen() -> Result<Sink> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let sink = Sink {
            url: format!("http://billing:{PASSWORD}@{}/in", listener.local_addr()?),
            requests: Arc::default(),
        };
        let requests = sink.requests.clone();
        let receive =
            move |headers: HeaderMap, body: String| async move { requests.lock().push((headers, body)) };
        tokio::spawn(axum::serve(listener, Router::new().route("/in", post(receive))).into_future());
        Ok(sink)
    }

    /// Counts the requests that contain this text.
    pub(super) fn count(&self, text: &str) -> usize {
        self.requests.lock().iter().filter(|(_, body)| body.contains(text)).count()
    }

    pub(super) async fn receives(&self, text: &str, count: usize) -> Result<()> {
        until(text, TIMEOUT, async || Ok((self.count(text) >= count).then_some(()))).await
    }

    /// Verifies each request's signature according to the Standard Webhooks specification.
    fn is_signed_with(&self, secret: &str) -> Result<()> {
        let key = webhook::secret_key(secret).context("the secret is malformed")?;
        for (headers, body) in self.requests.lock().iter() {
            let header =
                |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
            let timestamp = header("webhook-timestamp").parse()?;
            let signature = webhook::sign(&key, header("webhook-id"), timestamp, body.as_bytes());
            ensure!(header("webhook-signature") == signature, "{headers:?}");
            ensure!(
                header("authorization")
                    == format!("Basic {}", STANDARD.encode(format!("billing:{PASSWORD}")))
            );
        }
        Ok(())
    }
}
