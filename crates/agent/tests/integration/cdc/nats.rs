//! The JetStream sink, against `nats-server`.

use std::process::Stdio;

use async_nats::Client;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reeve_local::consumer::Replica;
use reeve_proto::v1::StreamState;
use serde_json::{Value, json};

use super::{Rig, TIMEOUT};
use crate::fixture::free_port;

async fn api(client: &Client, call: &str, request: Value) -> Value {
    let reply = client.request(format!("$JS.API.STREAM.{call}.EHR"), request.to_string().into());
    let reply: Value = serde_json::from_slice(&reply.await.unwrap().payload).unwrap();
    assert!(reply["error"].is_null(), "{call}: {reply}");
    reply
}

/// Applies the tenant's messages in the order in which the stream has them.
async fn replica(client: &Client) -> Replica {
    let mut replica = Replica::default();
    let last = api(client, "INFO", json!({})).await["state"]["last_seq"]
        .as_u64()
        .unwrap();
    for sequence in 1..=last {
        let reply = api(client, "MSG.GET", json!({"seq": sequence})).await;
        if reply["message"]["subject"] == "ehr.changes" {
            let decoded = |field: &str| {
                STANDARD
                    .decode(reply["message"][field].as_str().unwrap())
                    .unwrap()
            };
            let event: Value = serde_json::from_slice(&decoded("data")).unwrap();
            let header = format!("Nats-Msg-Id: {}", event["id"].as_str().unwrap());
            assert!(String::from_utf8(decoded("hdrs")).unwrap().contains(&header));
            replica.apply(event);
        }
    }
    replica
}

#[tokio::test(flavor = "multi_thread")]
async fn jetstream_gets_each_event_once_and_in_order_also_when_it_rejects_one() {
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    let config = format!(
        "listen: 127.0.0.1:{port}\nmax_payload: 8192\njetstream {{ store_dir: {:?} }}\n\
         authorization {{ user: billing, password: \"a@b\" }}\n",
        folder.path()
    );
    std::fs::write(folder.path().join("nats.conf"), config).unwrap();
    // Debian installs it outside a user's PATH.
    let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap());
    let mut command = tokio::process::Command::new("nats-server");
    command
        .env("PATH", path)
        .arg("-c")
        .arg(folder.path().join("nats.conf"));
    let _server = command.stderr(Stdio::null()).kill_on_drop(true).spawn().unwrap();
    let connect = async || {
        let options = async_nats::ConnectOptions::with_user_and_password("billing".into(), "a@b".into());
        Ok(options.connect(format!("127.0.0.1:{port}")).await.ok())
    };
    let client = reeve_local::until("nats-server", TIMEOUT, connect).await.unwrap();

    let mut rig = Rig::new(
        "CREATE TABLE visits (id int PRIMARY KEY, note text); INSERT INTO visits SELECT generate_series(1, 100)",
    )
    .await;
    rig.order.sink_url = format!("nats://billing:a%40b@127.0.0.1:{port}/ehr.changes");
    let report = rig
        .until_error(StreamState::Failing, "no JetStream stream has the subject")
        .await;
    assert!(!report.error.contains("billing"), "{report:?}");
    let stream = |limit: i64| json!({"name": "EHR", "subjects": ["ehr.>"], "max_msg_size": limit, "duplicate_window": 3_600_000_000_000_u64});
    api(&client, "CREATE", stream(2_000)).await;
    rig.catch_up().await;

    // The stream would accept the events after the large one.
    rig.sql("UPDATE visits SET note = repeat('x', CASE id WHEN 50 THEN 3000 ELSE 1 END)")
        .await;
    rig.until_error(StreamState::Failing, "message size exceeds")
        .await;
    let stalled = replica(&client).await;
    assert_eq!(stalled.events.last().unwrap()["key"]["id"], 49);

    // All 49 are published again, while another publisher uses the stream.
    rig.restart_agent();
    api(&client, "UPDATE", stream(-1)).await;
    rig.sql("UPDATE visits SET note = 'y'").await;
    let other = client.clone();
    let noise = tokio::spawn(async move {
        for _ in 0..200 {
            other.request("ehr.other", "{}".into()).await.unwrap();
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
    });
    rig.catch_up().await;
    noise.await.unwrap();
    let complete = replica(&client).await;
    rig.compare(&complete, "JetStream").await;
    assert_eq!((complete.duplicates, complete.events.len()), (0, 303));

    rig.sql("UPDATE visits SET note = repeat('x', 9000) WHERE id = 1")
        .await;
    rig.until_error(StreamState::Failing, "max_payload is 8192").await;
}
