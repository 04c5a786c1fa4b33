//! Tests the REST-to-gRPC transcoder against a mock registry, which records each call and returns prepared responses.

use std::convert::Infallible;

use bytes::Bytes;
use futures::StreamExt;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use parking_lot::Mutex;
use prost::Message;
use serde_json::{Value as Json, json};
use tower::ServiceExt;

use super::*;

const LIMITS: BodyLimits = BodyLimits { bytes: 256 << 10, timeout: Duration::from_secs(60) };

/// One gRPC call, as the registry would receive it.
struct Call {
    path: String,
    caller: WebCaller,
    headers: HeaderMap,
    message: Bytes,
}

/// Answers every call with `messages`, and then with `status`.
#[derive(Clone)]
struct Registry {
    calls: Arc<Mutex<Vec<Call>>>,
    messages: Vec<Vec<u8>>,
    status: Status,
}

struct Answer {
    status: u16,
    headers: HeaderMap,
    text: String,
}

impl Answer {
    fn json(&self) -> Json {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {}", self.text))
    }
}

impl Registry {
    fn new(messages: Vec<Vec<u8>>, status: Status) -> Registry {
        Registry { calls: Arc::default(), messages, status }
    }

    fn answering(message: impl Message) -> Registry {
        Registry::new(vec![message.encode_to_vec()], Status::ok(""))
    }

    async fn answer(State(registry): State<Registry>, request: Request) -> Response {
        let (head, body) = request.into_parts();
        let message = body.collect().await.unwrap().to_bytes().slice(5..);
        registry.calls.lock().push(Call {
            path: head.uri.path().to_owned(),
            caller: head.extensions.get::<WebCaller>().unwrap().clone(),
            headers: head.headers,
            message,
        });
        if registry.messages.is_empty() {
            return registry.status.into_http();
        }
        let framed =
            |message: &Vec<u8>| [&[0][..], &(message.len() as u32).to_be_bytes()[..], &message[..]].concat();
        let mut frames: Vec<_> =
            registry.messages.iter().map(|message| Frame::data(Bytes::from(framed(message)))).collect();
        let mut trailers = HeaderMap::new();
        registry.status.add_header(&mut trailers).unwrap();
        frames.push(Frame::trailers(trailers));
        let frames = futures::stream::iter(frames).map(Ok::<_, Infallible>);
        Response::new(Body::new(StreamBody::new(frames)))
    }

    fn router(&self, limits: BodyLimits) -> Router {
        let grpc = Router::new().fallback(Registry::answer).with_state(self.clone());
        router(Gateway::new(grpc), limits)
    }

    /// Sends a request. `line` is `METHOD URI`. `headers` may override the default token and content type.
    async fn send_with(&self, line: &str, headers: &[(&'static str, &str)], body: impl Into<Body>) -> Answer {
        let response = self.router(LIMITS).oneshot(request(line, headers, body.into())).await.unwrap();
        let (head, body) = response.into_parts();
        Answer {
            status: head.status.as_u16(),
            headers: head.headers,
            text: String::from_utf8(body.collect().await.unwrap().to_bytes().into()).unwrap(),
        }
    }

    async fn send(&self, line: &str, body: &str) -> Answer {
        self.send_with(line, &[], body.to_owned()).await
    }

    /// Sends an HTTP request, and returns the gRPC request message that the registry receives.
    async fn received<M: Message + Default>(line: &str, headers: &[(&'static str, &str)], body: &str) -> M {
        let registry = Registry::answering(());
        let answer = registry.send_with(line, headers, body.to_owned()).await;
        assert_eq!(answer.status, 200, "{line}: {}", answer.text);
        registry.last()
    }

    fn last<M: Message + Default>(&self) -> M {
        M::decode(self.calls.lock().last().unwrap().message.clone()).unwrap()
    }

    fn paths(&self) -> Vec<String> {
        self.calls.lock().iter().map(|call| call.path.clone()).collect()
    }
}

fn request(line: &str, headers: &[(&'static str, &str)], body: Body) -> Request {
    let (method, uri) = line.split_once(' ').unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], 9));
    let request = Request::builder().method(method).uri(uri).extension(ConnectInfo(address));
    let mut request = request.body(body).unwrap();
    let usual = [("authorization", "Bearer secret"), ("content-type", "application/json")];
    for (name, value) in usual.iter().chain(headers) {
        request.headers_mut().insert(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
    }
    request
}

#[tokio::test]
async fn the_body_query_and_headers_fill_the_request() {
    let body = json!({
        "slug": "cho-ray", "class": "DEDICATED", "claims": [{"kind": "domain", "key": "a.example"}], "labels": {"a": "b"},
        "settings": {"beds": 1_i64 << 53}, "scheduling": {"priority": "urgent", "on_conflict": null}, "limits": {"connections": 7}, "zone": null,
    });
    let key = [("idempotency-key", "\"k1\"")];
    let create: v1::CreateTenantRequest =
        Registry::received("POST /v1/tenants?dry_run=true", &key, &body.to_string()).await;
    assert_eq!((create.request_id.as_str(), create.validate_only), ("k1", true));
    assert_eq!(create.class(), v1::tenant::Class::Dedicated);
    assert_eq!(create.turn.unwrap().priority(), v1::operation::Priority::Urgent);
    assert_eq!((create.claims[0].key.as_str(), create.labels["a"].as_str()), ("a.example", "b"));
    assert_eq!(create.limits.unwrap().connections, 7);
    assert!(create.settings.unwrap().fields.contains_key("beds"));

    let line = "DELETE /v1/tenants/a%20b?confirm=a+b&scheduling.priority=urgent&scheduling.on_conflict=queue";
    let delete: v1::DeleteTenantRequest = Registry::received(line, &[("if-match", "\"e1\"")], "").await;
    assert_eq!([delete.tenant, delete.confirm, delete.etag], ["a b", "a b", "e1"]);
    assert_eq!(delete.turn.unwrap().on_conflict(), v1::turn::OnConflict::Queue);
    assert!(uuid::Uuid::try_parse(&delete.request_id).is_ok());

    let line = "GET /v1/tenants?page_size=5&read.stale=true&read.linearizable=false";
    let list: v1::ListTenantsRequest = Registry::received(line, &[("if-match", "x")], "").await;
    assert_eq!(list.page_size, 5);
    assert!(matches!(list.read.unwrap().level, Some(v1::read_level::Level::Stale(_))));

    let pause: v1::ManageRolloutRequest = Registry::received("POST /v1/rollouts/ehr/pause", &[], " ").await;
    assert_eq!(pause.action(), v1::manage_rollout_request::Action::Pause);

    let body = r#"{"time": "2026-01-31T15:00:00.5+07:00"}"#;
    let recover: v1::RecoverGroupRequest = Registry::received("POST /v1/groups/g/recover", &[], body).await;
    assert_eq!(recover.time.unwrap().to_string(), "2026-01-31T08:00:00.500Z");

    let off: v1::SetKeyScheduleRequest =
        Registry::received("PUT /v1/key-schedule", &[], r#"{"rotate_every": null}"#).await;
    assert_eq!(off.rotate_every, None);

    let body = r#"{"hashes": ["-_8", "+/8="]}"#;
    let chunks: v1::GetSchemaChunksRequest =
        Registry::received("POST /v1/schema-chunks/read", &[], body).await;
    assert_eq!(chunks.hashes, [[0xfb, 0xff], [0xfb, 0xff]]);
}

#[tokio::test]
async fn a_patch_changes_only_the_fields_in_its_body() {
    let body = r#"{"quota": null, "etag": "e1", "labels": {"a": "b"}}"#;
    let update: v1::UpdateTenantRequest =
        Registry::received("PATCH /v1/tenants/a?force=true", &[("if-match", "*")], body).await;
    assert_eq!(update.update_mask, ["labels", "quota"]);
    let tenant = update.tenant.unwrap();
    assert_eq!((tenant.id.as_str(), tenant.etag.as_str(), update.force), ("a", "e1", true));
}

#[tokio::test]
async fn bad_requests_reach_no_handler_and_the_error_names_the_field() {
    let deep = format!("{{\"settings\": {}", "[".repeat(1_000));
    #[rustfmt::skip]
    let cases = [
        ("POST /v1/tenants", "{", "body: is not JSON"),
        ("POST /v1/tenants", "[]", "body: must be a JSON object"),
        ("POST /v1/tenants", deep.as_str(), "body: is nested"),
        ("POST /v1/tenants", r#"{"dryrun": true}"#, "dryrun: is not a field"),
        ("POST /v1/tenants", r#"{"validate_only": true}"#, "validate_only: is not a field"),
        ("POST /v1/tenants?dryrun=true", "", "dryrun: is not a query parameter"),
        ("POST /v1/tenants?dry_run", "", "dry_run: must be true or false"),
        ("POST /v1/tenants?dry_run=true&dry_run=false", "", "dry_run: is given twice"),
        ("POST /v1/tenants?dry_run=true", r#"{"dry_run": false}"#, "dry_run: is given twice"),
        ("POST /v1/tenants?slug=a", "", "slug: belongs in the request's body"),
        ("POST /v1/tenants", r#"{"slug": 1}"#, "slug: must be a string"),
        ("POST /v1/tenants", r#"{"claims": {}}"#, "claims: must be an array"),
        ("POST /v1/tenants", r#"{"claims": [{"kind": "x"}]}"#, "claims[0].kind: must be one of domain,"),
        ("POST /v1/tenants", r#"{"labels": {"a": 1}}"#, "labels.a: must be a string"),
        ("POST /v1/tenants", r#"{"labels": []}"#, "labels: must be an object"),
        ("POST /v1/tenants", r#"{"limits": {"x": 1}}"#, "limits.x: is not a field"),
        ("POST /v1/tenants", r#"{"limits": {"connections": 4294967296}}"#, "limits.connections: must be an integer"),
        ("POST /v1/tenants/a/suspend", r#"{"tenant": "b"}"#, "tenant: belongs in the request's path"),
        ("POST /v1/tenants/a/restore", r#"{"source": {"time": "noon"}}"#, "source.time: must be a time"),
        ("POST /v1/tenants/a/sessions/1/cancel?dry_run=true", "", "dry_run: is not a query parameter"),
        ("POST /v1/groups/g/replication", r#"{"resume": {}, "pause": "1h"}"#, "pause: cannot be used with resume"),
        ("DELETE /v1/tenants/a", r#"{"dry_run": true}"#, "dry_run: belongs in the request's query"),
        ("PATCH /v1/tenants/a", "{}", "body: must have at least one field"),
        ("PATCH /v1/tenants/a", r#"{"slug": "b"}"#, "slug: is not a field"),
        ("PATCH /v1/tenants/a", r#"{"etag": "", "labels": {}}"#, "etag: is empty"),
        ("PATCH /v1/tenants/a", r#"{"settings": {"n": 9007199254740993}}"#, "settings.n: must be from"),
        ("POST /v1/tenants", r#"{"settings": {"n": -9007199254740993.0}}"#, "settings.n: must be from"),
        ("PUT /v1/tenants/a/legal-hold", r#"{"reason": "x"}"#, "hold: is required"),
        ("PUT /v1/tenants/a/legal-hold", r#"{"hold": null}"#, "hold: is required"),
        ("PUT /v1/tenants/a/allowlist", "", "allowlist_cidrs: is required"),
        ("PUT /v1/key-schedule", "{}", "rotate_every: is required"),
        ("GET /v1/tenants?page_size=-1", "", "page_size: must be an integer"),
        ("GET /v1/tenants?read.stale=yes", "", "read.stale: must be true or false"),
        ("GET /v1/tenants?read.bounded=5", "", "read.bounded: must be a duration"),
        ("GET /v1/tenants/%ff", "", "tenant: is not UTF-8"),
        ("GET /v1/tenants/A!/credential", "", "tenant: must be a tenant's id or slug"),
    ];
    let registry = Registry::answering(());
    for (line, body, expected) in cases {
        let answer = registry.send(line, body).await;
        let error = &answer.json()["error"];
        assert_eq!(answer.status, 400, "{line} {body}: {error}");
        assert!(error["message"].as_str().unwrap().starts_with(expected), "{line} {body}: {error}");
        assert_eq!(error["metadata"]["field"], expected.split(':').next().unwrap());
    }
    for (header, value, status) in [
        ("authorization", "Basic YTpi", 401),
        ("authorization", "secret", 401),
        ("content-type", "text/plain", 415),
        ("idempotency-key", "é", 400),
        ("if-match", "e1", 400),
    ] {
        let answer = registry.send_with("POST /v1/tenants", &[(header, value)], "{}").await;
        assert_eq!(answer.status, status, "{header}: {}", answer.text);
        assert_eq!(answer.headers.contains_key("www-authenticate"), status == 401);
    }
    for empty in ["", "\"\""] {
        let answer = registry.send_with("POST /v1/tenants/a/suspend", &[("if-match", empty)], "").await;
        assert_eq!(answer.json()["error"]["metadata"]["field"], "If-Match");
    }
    assert_eq!(registry.send("GET /v1/nothing", "").await.status, 404);
    let wrong_method = registry.send("PUT /v1/tenants", "").await;
    assert_eq!((wrong_method.status, wrong_method.headers["allow"].to_str().unwrap()), (405, "GET, POST"));
    assert_eq!(registry.paths(), [""; 0]);
}

#[tokio::test]
async fn only_the_bearer_token_and_the_trace_header_reach_the_registry() {
    let registry = Registry::answering(());
    let headers = [("cookie", "session=1"), ("traceparent", "00-1"), ("grpc-timeout", "1n")];
    registry.send_with("GET /v1/me", &headers, "").await;
    registry.send("POST /v1/enrollments", "").await;
    let calls = registry.calls.lock();
    assert_eq!(calls[0].caller.credential, Credential::Token("secret".to_owned()));
    assert!(!format!("{:?}", calls[0].caller).contains("secret"));
    let passed = headers.map(|(name, _)| calls[0].headers.contains_key(name));
    assert_eq!(passed, [false, true, false]);
    assert_eq!(calls[1].caller.credential, Credential::None);
}

#[tokio::test]
async fn responses_are_plain_json() {
    let number = |number| prost_types::Value { kind: Some(prost_types::value::Kind::NumberValue(number)) };
    let settings = [("beds".to_owned(), number(5.0)), ("share".to_owned(), number(0.5))];
    let tenant = v1::Tenant {
        state: v1::tenant::State::Active.into(),
        class: 99,
        etag: "e1".to_owned(),
        mod_revision: 7,
        labels: [("a".to_owned(), "b".to_owned())].into(),
        settings: Some(prost_types::Struct { fields: settings.into() }),
        create_time: Some(prost_types::Timestamp { seconds: 60, nanos: 0 }),
        ..Default::default()
    };
    let freshness = v1::Freshness {
        staleness: Some(prost_types::Duration { seconds: 1, nanos: 500_000_000 }),
        ..Default::default()
    };
    let registry =
        Registry::answering(v1::GetTenantResponse { tenant: Some(tenant), freshness: Some(freshness) });
    let answer = registry.send("GET /v1/tenants/a", "").await;
    let json = answer.json();
    let expected = json!({
        "state": "active", "class": "unspecified", "mod_revision": 7, "labels": {"a": "b"}, "claims": [], "legal_hold": false,
        "settings": {"beds": 5, "share": 0.5}, "create_time": "1970-01-01T00:01:00Z", "quota": null,
    });
    for (name, value) in expected.as_object().unwrap() {
        assert_eq!(&json["tenant"][name], value, "{name}");
    }
    assert_eq!(json["freshness"]["staleness"], "1.500s");
    assert_eq!(answer.headers["etag"], "\"e1\"");
    assert_eq!(answer.headers["cache-control"], "no-store");
}

#[tokio::test]
async fn starting_an_operation_returns_202_except_in_a_dry_run() {
    let operation = v1::Operation { id: "op_1".to_owned(), ..Default::default() };
    let registry = Registry::answering(v1::CreateBackupResponse { operation: Some(operation) });
    let started = registry.send("POST /v1/tenants/a/backups", "").await;
    assert_eq!(started.status, 202);
    assert_eq!(started.headers["location"], "/v1/operations/op_1");
    assert_eq!(started.headers["idempotency-key"], registry.last::<v1::CreateBackupRequest>().request_id);
    assert_eq!(registry.send("POST /v1/tenants/a/backups?dry_run=true", "").await.status, 200);
    assert_eq!(registry.send("GET /v1/operations/op_1", "").await.status, 200);
}

#[tokio::test]
async fn errors_have_a_status_and_a_reason() {
    for (reason, status) in [
        (Reason::TenantNotFound, 404),
        (Reason::ClaimTaken, 409),
        (Reason::NoCapacity, 409),
        (Reason::EtagMismatch, 412),
        (Reason::RequestIdReused, 422),
        (Reason::RateLimited, 429),
        (Reason::PermissionDenied, 403),
        (Reason::NoLeader, 503),
        (Reason::DiskFull, 507),
        (Reason::Internal, 500),
    ] {
        let registry = Registry::new(Vec::new(), grpc_error::status(reason, "no", &[]));
        let answer = registry.send("POST /v1/tenants", "").await;
        assert_eq!(answer.status, status, "{}", answer.text);
        assert_eq!(answer.json()["error"]["reason"], grpc_error::reason_name(reason));
        assert!(status != 429 || answer.headers["retry-after"] == "1");
    }
    let registry = Registry::new(Vec::new(), grpc_error::field("turn.priority", "is wrong"));
    let answer = registry.send("POST /v1/tenants", "").await;
    assert_eq!(answer.json()["error"]["message"], "scheduling.priority: is wrong");
}

#[tokio::test]
async fn a_stream_that_fails_never_looks_complete() {
    let chunk =
        |data: &str| v1::SaveSnapshotResponse { data: data.into(), ..Default::default() }.encode_to_vec();
    let stopping = grpc_error::status(Reason::NodeStopping, "stopping", &[]);

    let watch = Registry::new(vec![Vec::new(), Vec::new()], stopping.clone());
    let answer = watch.send("GET /v1/operations/op_1/watch", "").await;
    let lines: Vec<&str> = answer.text.lines().collect();
    assert_eq!((answer.status, lines.len(), lines[0]), (200, 3, "{}"));
    assert!(lines[2].contains("NODE_STOPPING"), "{}", answer.text);

    let line = "POST /v1/cluster/snapshots";
    let complete = Registry::new(vec![chunk("ab"), chunk("c")], Status::ok(""));
    assert_eq!(complete.send(line, "").await.text, "abc");
    let cut = Registry::new(vec![chunk("ab")], stopping).router(LIMITS);
    let response = cut.oneshot(request(line, &[], Body::empty())).await.unwrap();
    assert!(response.into_body().collect().await.is_err());
}

#[tokio::test]
async fn a_slug_is_resolved_for_a_call_that_takes_only_an_id() {
    let registry = Registry::answering(v1::ResolveResponse {
        resolution: Some(v1::Resolution { tenant_id: "t_0123456789ab".to_owned(), ..Default::default() }),
        ..Default::default()
    });
    for tenant in ["cho-ray", "t_0123456789ab"] {
        registry.send(&format!("POST /v1/tenants/{tenant}/credential/acknowledge"), "").await;
        assert_eq!(registry.last::<v1::AcknowledgeCredentialRequest>().tenant_id, "t_0123456789ab");
    }
    let acknowledge = Rpc::ResolverAcknowledgeCredential.path();
    assert_eq!(registry.paths(), [Rpc::ResolverResolve.path(), acknowledge, acknowledge]);
}

#[tokio::test]
async fn a_large_body_needs_a_valid_token_and_an_endless_body_is_cut_off() {
    let endless =
        || Body::from_stream(futures::stream::repeat(Ok::<_, Infallible>(Bytes::from_static(&[b' '; 4096]))));
    let refusing = Registry::new(Vec::new(), grpc_error::status(Reason::Unauthenticated, "no", &[]));
    assert_eq!(refusing.send_with("POST /v1/tenants", &[], endless()).await.status, 401);
    assert_eq!(refusing.send_with("POST /v1/enrollments", &[], endless()).await.status, 413);
    assert_eq!(refusing.paths(), [Rpc::AccessWhoAmI.path()]);

    let registry = Registry::answering(());
    assert_eq!(registry.send_with("POST /v1/tenants", &[], endless()).await.status, 413);
    let large = " ".repeat(LIMITS.bytes) + r#"{"versions": [], "repeatables": []}"#;
    assert_eq!(registry.send("POST /v1/tenants", &large).await.status, 413);
    assert_eq!(registry.send("PUT /v1/schemas/ehr", &large).await.status, 200);

    let limits = BodyLimits { timeout: Duration::from_millis(10), ..LIMITS };
    let silent = Body::from_stream(futures::stream::pending::<Result<Bytes, Infallible>>());
    let response = registry.router(limits).oneshot(request("POST /v1/tenants", &[], silent)).await;
    assert_eq!(response.unwrap().status(), 408);
}
