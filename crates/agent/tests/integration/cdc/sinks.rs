//! Tests the HTTP sink over TLS, against a receiver that requires credentials and limits the size of requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use parking_lot::Mutex;
use reeve_local::consumer::Replica;
use reeve_proto::v1::{SinkCredentials, StreamState};
use reeve_storage::webhook::{secret_text, sign};
use reeve_support::https::Ca;
use serde_json::Value;

use super::Rig;

const TOKEN: &str = "s3cr3t-token";
const TABLE: &str = "CREATE TABLE visits (id int PRIMARY KEY, note text); \
                     INSERT INTO visits SELECT g, md5(g::text) FROM generate_series(1, 2000) g";

#[derive(Default)]
struct Receiver {
    /// The key that a request must be signed with.
    key: Vec<u8>,
    /// The maximum body size, and the status to return for a larger body. If the status is `None`, the receiver closes
    /// the connection instead.
    limit: Option<(usize, Option<StatusCode>)>,
    /// The receiver accepts this many more requests, then answers the next request with 503 and these headers.
    pause: Option<(usize, [(&'static str, &'static str); 2])>,
    paused_at: Option<Instant>,
    pauses: Vec<Duration>,
    refused: usize,
    events: Vec<Value>,
    /// The event ids that arrived with each `webhook-id` header.
    batches: BTreeMap<String, Vec<Value>>,
    reused_ids: usize,
}

type Shared = Arc<Mutex<Receiver>>;

async fn receive(State(shared): State<Shared>, headers: HeaderMap, body: Bytes) -> Response {
    let mut receiver = shared.lock();
    let header = |name: &str| headers.get(name).map_or("", |value| value.to_str().unwrap());
    let signature =
        sign(&receiver.key, header("webhook-id"), header("webhook-timestamp").parse().unwrap(), &body);
    let is_signed = header("webhook-signature").split(' ').any(|one| one == signature);
    if !is_signed || header("authorization") != format!("Bearer {TOKEN}") {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let events: Vec<Value> = serde_json::from_slice(&body).unwrap();
    let ids: Vec<Value> = events.iter().map(|event| event["id"].clone()).collect();
    let earlier = receiver.batches.insert(header("webhook-id").to_owned(), ids.clone());
    receiver.reused_ids += usize::from(earlier.is_some_and(|earlier| earlier != ids));
    let waited = receiver.paused_at.take().map(|since| since.elapsed());
    receiver.pauses.extend(waited);
    if let Some((_, status)) = receiver.limit.filter(|(limit, _)| body.len() > *limit) {
        receiver.refused += 1;
        // If there is no status, panic. That ends the connection's task, so the client gets no response.
        return status.unwrap_or_else(|| std::panic::resume_unwind(Box::new(()))).into_response();
    }
    match receiver.pause.take() {
        Some((0, headers)) => {
            receiver.paused_at = Some(Instant::now());
            return (StatusCode::SERVICE_UNAVAILABLE, headers).into_response();
        }
        later => receiver.pause = later.map(|(requests, headers)| (requests - 1, headers)),
    }
    receiver.events.extend(events);
    StatusCode::OK.into_response()
}

/// Points the stream at a new receiver. Returns the receiver and the credentials that it requires.
async fn connect(rig: &mut Rig) -> (Shared, SinkCredentials) {
    let (ca, shared) = (Ca::new("Clinic").unwrap(), Shared::default());
    shared.lock().key = super::SIGNING_KEY.to_vec();
    let app = Router::new().fallback(receive).layer(DefaultBodyLimit::disable());
    rig.order.sink_url = ca.serve(app.with_state(shared.clone())).await.unwrap();
    let own = ca.issue("reeve").unwrap();
    let credentials = SinkCredentials {
        ca_pem: ca.pem(),
        client_cert_pem: own.cert,
        client_key_pem: own.key,
        bearer_token: TOKEN.into(),
        ..SinkCredentials::default()
    };
    (shared, credentials)
}

/// Waits for the stream to catch up, and asserts that the received events reproduce the database's rows. Returns the
/// number of duplicate events.
async fn converge(rig: &mut Rig, shared: &Shared, what: &str) -> u64 {
    rig.catch_up().await;
    let mut replica = Replica::default();
    for event in shared.lock().events.clone() {
        replica.apply(event);
    }
    rig.compare(&replica, what).await;
    assert_eq!((replica.rows("public.visits").len(), shared.lock().reused_ids), (2_000, 0), "{what}");
    replica.duplicates
}

#[tokio::test(flavor = "multi_thread")]
async fn https_requests_carry_credentials_and_are_signed_with_the_old_and_the_new_key() {
    let mut rig = Rig::new(TABLE).await;
    let (shared, all) = connect(&mut rig).await;
    let mut given = SinkCredentials::default();
    rig.until_error(StreamState::Failing, "--ca-file").await;
    given.ca_pem = all.ca_pem.clone();
    rig.order.credentials = Some(given.clone());
    rig.until_error(StreamState::Failing, "asks for a client certificate").await;
    (given.client_cert_pem, given.client_key_pem) = (all.client_cert_pem.clone(), all.client_key_pem.clone());
    rig.order.credentials = Some(given);
    rig.until_error(StreamState::Failing, "--bearer-token-file").await;
    rig.order.credentials = Some(all);
    converge(&mut rig, &shared, "with all credentials").await;

    let new = secret_text(b"a new key").to_string();
    rig.order.previous_signing_secret = std::mem::replace(&mut rig.order.signing_secret, new);
    for key in [super::SIGNING_KEY, b"a new key".as_slice()] {
        rig.sync().await;
        shared.lock().key = key.to_vec();
        rig.sql("UPDATE visits SET note = note || 'x' WHERE id = 1").await;
        converge(&mut rig, &shared, "while both signing keys are valid").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_are_split_to_fit_the_size_limit_and_no_event_is_delivered_twice() {
    let mut rig = Rig::new(TABLE).await;
    let (shared, credentials) = connect(&mut rig).await;
    rig.order.credentials = Some(credentials);
    let too_large = Some(StatusCode::PAYLOAD_TOO_LARGE);
    shared.lock().limit = Some((102_400, too_large));
    // The agent splits a batch into several requests. The 503 response comes partway through those requests.
    shared.lock().pause = Some((3, [("retry-after", "2"), ("server", "test")]));
    assert_eq!(converge(&mut rig, &shared, "413").await, 0);
    assert!((1..=6).contains(&shared.lock().refused));

    let dated = [("retry-after", "Sun, 06 Nov 1994 08:49:39 GMT"), ("date", "Sun, 06 Nov 1994 08:49:37 GMT")];
    shared.lock().pause = Some((1, dated));
    for (limit, status) in [(30_000, None), (10_000, Some(StatusCode::GATEWAY_TIMEOUT))] {
        shared.lock().limit = Some((limit, status));
        rig.sql("UPDATE visits SET note = md5(note)").await;
        assert_eq!(converge(&mut rig, &shared, &format!("{status:?}")).await, 0);
    }
    let pauses = shared.lock().pauses.clone();
    assert!(pauses.len() == 2 && pauses.iter().all(|pause| pause.as_secs() >= 2), "{pauses:?}");

    shared.lock().limit = Some((102_400, too_large));
    rig.sql("UPDATE visits SET note = repeat('x', CASE id WHEN 5 THEN 200000 ELSE 1 END) WHERE id < 10")
        .await;
    let remedy = "one event of table public.visits needs a request of 200";
    rig.until_error(StreamState::Failing, remedy).await;
    shared.lock().limit = None;
    assert_eq!(converge(&mut rig, &shared, "a raised limit").await, 0);
}
