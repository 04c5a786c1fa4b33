//! Tests the JetStream sink against a real `nats-server`.

use std::path::Path;

use async_nats::Client;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use nkeys::KeyPair;
use reeve_local::consumer::Replica;
use reeve_proto::v1::{SinkCredentials, StreamState};
use reeve_storage::sink_tls::Tls;
use reeve_support::https::Ca;
use serde_json::{Value, json};

use super::{Rig, TIMEOUT};
use crate::fixture::free_port;

fn start_server(config: &Path) -> tokio::process::Child {
    // Debian installs `nats-server` in /usr/sbin, which is not in an ordinary user's PATH.
    let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap());
    let mut command = tokio::process::Command::new("nats-server");
    command.env("PATH", path).arg("-c").arg(config);
    command.kill_on_drop(true).spawn().unwrap()
}

async fn api(client: &Client, call: &str, request: Value) -> Value {
    let reply = client.request(format!("$JS.API.STREAM.{call}.EHR"), request.to_string().into());
    let reply: Value = serde_json::from_slice(&reply.await.unwrap().payload).unwrap();
    assert!(reply["error"].is_null(), "{call}: {reply}");
    reply
}

/// Builds a replica by applying the tenant's messages in the order in which JetStream stored them.
async fn replica(client: &Client) -> Replica {
    let mut replica = Replica::default();
    let last = api(client, "INFO", json!({})).await["state"]["last_seq"].as_u64().unwrap();
    for sequence in 1..=last {
        let reply = api(client, "MSG.GET", json!({"seq": sequence})).await;
        if reply["message"]["subject"] == "ehr.changes" {
            let decoded = |field: &str| STANDARD.decode(reply["message"][field].as_str().unwrap()).unwrap();
            let event: Value = serde_json::from_slice(&decoded("data")).unwrap();
            let header = format!("Nats-Msg-Id: {}", event["id"].as_str().unwrap());
            assert!(String::from_utf8(decoded("hdrs")).unwrap().contains(&header));
            replica.apply(event);
        }
    }
    replica
}

#[tokio::test(flavor = "multi_thread")]
async fn jetstream_stores_each_event_once_and_in_order_even_after_rejecting_an_event() {
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    let config = format!(
        "listen: 127.0.0.1:{port}\nmax_payload: 8192\njetstream {{ store_dir: {:?} }}\n\
         authorization {{ user: billing, password: \"a@b\" }}\n",
        folder.path()
    );
    std::fs::write(folder.path().join("nats.conf"), config).unwrap();
    let _server = start_server(&folder.path().join("nats.conf"));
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
    let report = rig.until_error(StreamState::Failing, "no JetStream stream has the subject").await;
    assert!(!report.error.contains("billing"), "{report:?}");
    let stream = |limit: i64| json!({"name": "EHR", "subjects": ["ehr.>"], "max_msg_size": limit, "duplicate_window": 3_600_000_000_000_u64});
    api(&client, "CREATE", stream(2_000)).await;
    rig.catch_up().await;

    // Event 50 is too large. The later events would fit, but must not be stored before event 50.
    rig.sql("UPDATE visits SET note = repeat('x', CASE id WHEN 50 THEN 3000 ELSE 1 END)").await;
    rig.until_error(StreamState::Failing, "message size exceeds").await;
    let stalled = replica(&client).await;
    assert_eq!(stalled.events.last().unwrap()["key"]["id"], 49);

    // After the restart, the agent publishes the first 49 events again. Meanwhile, another client publishes to the
    // same JetStream stream.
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

    rig.sql("UPDATE visits SET note = repeat('x', 9000) WHERE id = 1").await;
    rig.until_error(StreamState::Failing, "max_payload is 8192").await;
}

/// Builds a JWT in the format of `nsc`, the NATS tool for accounts and users.
fn jwt(issuer: &KeyPair, subject: &KeyPair, nats: Value) -> String {
    let claims = json!({"jti": "test", "iat": 1, "iss": issuer.public_key(), "sub": subject.public_key(), "nats": nats});
    let header = json!({"typ": "JWT", "alg": "ed25519-nkey"});
    let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(issuer.sign(signed.as_bytes()).unwrap()))
}

fn credentials_file(account: &KeyPair, publish: Value) -> String {
    let user = KeyPair::new_user();
    let claims = json!({"type": "user", "version": 2, "subs": -1, "data": -1, "payload": -1, "pub": publish});
    format!(
        "-----BEGIN NATS USER JWT-----\n{}\n------END NATS USER JWT------\n\n\
         -----BEGIN USER NKEY SEED-----\n{}\n------END USER NKEY SEED------\n",
        jwt(account, &user, claims),
        user.seed().unwrap()
    )
}

/// Returns the configuration of a NATS server in operator mode, with JetStream enabled for `account`.
fn operator_mode(account: &KeyPair) -> String {
    let (operator, system) = (KeyPair::new_operator(), KeyPair::new_account());
    let claims = |storage: i64| {
        let limits = json!({"subs": -1, "conn": -1, "data": -1, "payload": -1, "imports": -1, "exports": -1,
            "wildcards": true, "disk_storage": storage, "streams": storage});
        json!({"type": "account", "version": 2, "limits": limits})
    };
    format!(
        "operator: {:?}\nsystem_account: {system_key}\nresolver: MEMORY\nresolver_preload {{\n{system_key}: {:?}\n{}: {:?}\n}}\n",
        jwt(&operator, &operator, json!({"type": "operator", "version": 2})),
        jwt(&operator, &system, claims(0)),
        account.public_key(),
        jwt(&operator, account, claims(-1)),
        system_key = system.public_key(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secured_nats_cluster_receives_every_row_even_if_a_server_dies() {
    let (folder, ca) = (tempfile::tempdir().unwrap(), Ca::new("Clinic").unwrap());
    let account = KeyPair::new_account();
    let write = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name)
    };
    let (ca_file, accounts) = (write("ca", &ca.pem()), operator_mode(&account));
    // The first server has a different host name from the other two, so no certificate is valid for all three.
    let members = ["127.0.0.1", "localhost", "localhost"].map(|host| (host, free_port(), free_port()));
    let routes = members.map(|(.., route)| format!("nats://127.0.0.1:{route}"));
    let mut servers = members.map(|(host, port, route)| {
        let own = ca.issue(host).unwrap();
        let pem = write(&format!("{port}.pem"), &(own.cert + &own.key));
        let config = format!(
            "{accounts}server_name: n{port}\nlisten: 127.0.0.1:{port}\njetstream {{ store_dir: {:?} }}\n\
             tls {{ cert_file: {pem:?}, key_file: {pem:?}, ca_file: {ca_file:?}, verify: true, timeout: 30 }}\n\
             cluster {{ name: ehr, listen: \"127.0.0.1:{route}\", routes: {routes:?} }}\n",
            folder.path().join(port.to_string())
        );
        start_server(&write(&format!("{port}.conf"), &config))
    });

    let (own, creds) = (ca.issue("reeve").unwrap(), credentials_file(&account, json!({})));
    let tls = Tls::new(&ca.pem(), &[own.cert.as_str(), &own.key].concat()).unwrap();
    let connect = async || {
        let options = async_nats::ConnectOptions::with_credentials(&creds)?.tls_client_config(tls.config());
        let client = options.connect(format!("localhost:{}", members[2].1)).await?;
        let stream = json!({"name": "EHR", "subjects": ["ehr.>"], "num_replicas": 3});
        let reply = client.request("$JS.API.STREAM.CREATE.EHR", stream.to_string().into()).await?;
        let reply: Value = serde_json::from_slice(&reply.payload)?;
        anyhow::ensure!(reply["error"].is_null(), "{reply}");
        Ok(Some(client))
    };
    let client = reeve_local::until("a JetStream cluster", TIMEOUT, connect).await.unwrap();

    let mut rig = Rig::new(
        "CREATE TABLE visits (id int PRIMARY KEY, note text); INSERT INTO visits SELECT generate_series(1, 100)",
    )
    .await;
    let list = members.map(|(host, port, _)| format!("{host}:{port}"));
    rig.order.sink_url = format!("tls://{}/ehr.changes", list.join(","));
    let mut given = SinkCredentials::default();
    rig.until_error(StreamState::Failing, "--ca-file").await;
    given.ca_pem = ca.pem();
    rig.order.credentials = Some(given.clone());
    rig.until_error(StreamState::Failing, "asks for a client certificate").await;
    (given.client_cert_pem, given.client_key_pem) = (own.cert, own.key);
    given.nats_credentials = credentials_file(&KeyPair::new_account(), json!({}));
    rig.order.credentials = Some(given.clone());
    rig.until_error(StreamState::Failing, "check --nats-creds").await;
    given.nats_credentials = credentials_file(&account, json!({"deny": ["ehr.>"]}));
    rig.order.credentials = Some(given.clone());
    rig.until_error(StreamState::Failing, "Permissions Violation").await;
    given.nats_credentials = creds;
    rig.order.credentials = Some(given);
    rig.catch_up().await;

    rig.sql("UPDATE visits SET note = 'before'").await;
    servers[0].kill().await.unwrap();
    rig.sql("UPDATE visits SET note = 'after' WHERE id % 2 = 0").await;
    rig.catch_up().await;
    let complete = replica(&client).await;
    rig.compare(&complete, "a JetStream cluster").await;
    let updates = complete.events.iter().filter(|event| event["op"] == "u");
    assert_eq!((complete.duplicates, updates.count()), (0, 150));
}
