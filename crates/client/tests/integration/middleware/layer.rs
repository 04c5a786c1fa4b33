//! Tests that `TenantLayer` selects the right tenant for each request, or rejects the request with a response that
//! says why.

use std::{
    convert::Infallible,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
};

use axum::{Router, body::Body, routing::get};
use http::{HeaderName, Request, Response};
use http_body_util::BodyExt;
use reeve_client::{
    Refused, Selector, TenantDb, TenantLayer, TenantService,
    grpc::v1::access_service_client::AccessServiceClient,
    select::{Hosts, InvalidToken, Peer, Select, Verified, Verify},
    v1,
};
use serde_json::Value;
use tonic::{Code, Status};
use tower::{Layer, Service, ServiceExt};

use crate::support::two_tenants::{CHARITE, CHO_RAY, SlugVerifier, TwoTenants};
use crate::support::*;

const TENANT: HeaderName = HeaderName::from_static("x-tenant");

impl TwoTenants {
    /// A router that selects the tenant by host, header or token.
    /// Its only route returns the tenant and the token's subject.
    fn web(&self) -> Router {
        let select = Select::domain().or(Select::header(TENANT)).or(Select::token(SlugVerifier));
        self.web_by(select)
    }

    fn web_by(&self, select: Select) -> Router {
        let route = get(async |db: TenantDb, request: Request<Body>| {
            let doctor = request.extensions().get::<Verified>().map(|v| v.claims["sub"].clone());
            format!("{} {}", db.tenant().tenant, doctor.unwrap_or(Value::Null))
        });
        Router::new().route("/", route).layer(TenantLayer::new(self.fleet.clone(), select))
    }
}

async fn ask(web: &Router, headers: &[(&str, &str)]) -> Response<Body> {
    let mut request = Request::get("/");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Body::empty()).unwrap();
    web.clone().oneshot(request).await.unwrap()
}

async fn text(response: Response<Body>) -> String {
    let bytes = response.into_body().collect().await.unwrap().to_bytes();
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Checks that the response is a problem details document, and returns its status and reason.
async fn problem(response: Response<Body>) -> (u16, String) {
    let status = response.status().as_u16();
    let kind = response.headers()["content-type"].clone();
    assert_eq!(response.headers()["cache-control"], "no-store");
    let problem: Value = serde_json::from_str(&text(response).await).unwrap();
    assert_eq!(kind, "application/problem+json");
    assert_eq!(problem["status"], status);
    (status, problem["reason"].as_str().unwrap().to_owned())
}

#[tokio::test]
async fn each_request_gets_its_own_tenant() {
    let house = TwoTenants::open().await;
    let web = house.web();
    let host = |name| ("host", name);
    for (headers, tenant) in [
        (vec![host("cho-ray.example")], CHO_RAY),
        (vec![host("charite.example:443")], CHARITE),
        (vec![host("cho-ray.example"), ("x-tenant", "cho-ray")], CHO_RAY),
        (vec![("x-tenant", "charite")], CHARITE),
    ] {
        let response = ask(&web, &headers).await;
        assert_eq!(text(response).await, format!("{tenant} null"), "{headers:?}");
    }
    let signed = [host("cho-ray.example"), ("authorization", "Bearer cho-ray")];
    assert_eq!(text(ask(&web, &signed).await).await, format!("{CHO_RAY} \"dr-lan\""));
    assert_eq!(house.fleet.mismatches(), 0);
}

#[tokio::test]
async fn request_naming_two_tenants_is_rejected_and_counted() {
    let house = TwoTenants::open().await;
    let web = house.web();
    let host = ("host", "cho-ray.example");
    for (nth, other) in [
        ("authorization", "Bearer charite"),
        ("x-tenant", "charite"),
        ("authorization", "Bearer nobody"),
        ("x-tenant", "nobody"),
    ]
    .into_iter()
    .enumerate()
    {
        let refused = problem(ask(&web, &[host, other]).await).await;
        assert_eq!(refused, (403, "TENANT_MISMATCH".to_owned()), "{other:?}");
        assert_eq!(house.fleet.mismatches(), nth as u64 + 1);
    }
}

/// Treats a token as a comma-separated list of slugs.
struct SlugListVerifier;

impl Verify for SlugListVerifier {
    fn verify(&self, token: &str) -> Result<Verified, InvalidToken> {
        SlugVerifier.verify(token)
    }

    fn verify_all(&self, token: &str) -> Result<(Verified, Vec<Selector>), InvalidToken> {
        let mut slugs = token.split(',');
        let first = self.verify(slugs.next().unwrap())?;
        Ok((first, slugs.map(|slug| Selector::slug(slug).unwrap()).collect()))
    }
}

#[tokio::test]
async fn request_must_select_one_of_the_tenants_that_its_token_names() {
    let house = TwoTenants::open().await;
    let route = get(async |db: TenantDb, request: Request<Body>| {
        let token = request.extensions().get::<Verified>().unwrap();
        format!("{} {}", db.tenant().tenant, token.tenant)
    });
    let select = Select::token(SlugListVerifier).beside(Select::domain());
    let web = Router::new().route("/", route).layer(TenantLayer::new(house.fleet.clone(), select));
    let host = ("host", "cho-ray.example");
    let both = ("authorization", "Bearer charite,nobody,cho-ray");
    assert_eq!(text(ask(&web, &[host, both]).await).await, format!("{CHO_RAY} slug cho-ray"));
    assert_eq!(problem(ask(&web, &[both]).await).await, (401, "TOKEN_INVALID".to_owned()));
    let others = ("authorization", "Bearer charite,nobody");
    assert_eq!(problem(ask(&web, &[host, others]).await).await, (403, "TENANT_MISMATCH".to_owned()));
}

#[tokio::test]
async fn nested_layers_must_select_the_same_tenant() {
    let house = TwoTenants::open().await;
    let outer = TenantLayer::new(house.fleet.clone(), Select::domain().or(Select::token(SlugVerifier)));
    let web = house.web_by(Select::header(TENANT)).layer(outer);
    let host = ("host", "cho-ray.example");
    let token = ("authorization", "Bearer cho-ray");
    let let_in = ask(&web, &[host, token, ("x-tenant", "cho-ray")]).await;
    assert_eq!(text(let_in).await, format!("{CHO_RAY} \"dr-lan\""));
    let refused = problem(ask(&web, &[host, token, ("x-tenant", "charite")]).await).await;
    assert_eq!((refused, house.fleet.mismatches()), ((403, "TENANT_MISMATCH".to_owned()), 1));
}

#[tokio::test]
async fn only_grpc_requests_get_a_grpc_status() {
    let house = TwoTenants::open().await;
    let web = house.web();
    for (method, kind) in [
        ("GET", "application/grpc"),
        ("POST", "application/grpcfoo"),
        ("POST", "application/grpc-web"),
        ("POST", "application/json"),
    ] {
        let request = Request::builder().method(method).uri("/").header("content-type", kind);
        let request = request.header("host", "nobody.example").body(Body::empty()).unwrap();
        let refused = problem(web.clone().oneshot(request).await.unwrap()).await;
        assert_eq!(refused, (404, "TENANT_NOT_FOUND".to_owned()), "{method} {kind}");
    }
    for kind in ["application/grpc", "application/grpc+proto", "application/grpc;x=y"] {
        let request = Request::post("/").header("content-type", kind);
        let request = request.header("host", "nobody.example").body(Body::empty()).unwrap();
        let response = web.clone().oneshot(request).await.unwrap();
        assert_eq!(
            (response.status().as_u16(), &response.headers()["grpc-status"]),
            (200, &"5".parse().unwrap())
        );
        assert_eq!(response.headers()["cache-control"], "no-store");
    }
}

#[tokio::test]
async fn rejection_has_a_reason_and_the_matching_headers() {
    let house = TwoTenants::open().await;
    let web = house.web();
    let host = |name| vec![("host", name)];
    for (headers, status, reason) in [
        (host("nobody.example"), 404, "TENANT_NOT_FOUND"),
        (host("10.0.0.1"), 421, "HOST_IS_ADDRESS"),
        (host("a..b"), 400, "TENANT_UNREADABLE"),
        (host("asleep.example"), 503, "TENANT_NOT_SERVING"),
        (host("down.example"), 503, "REGISTRY_UNAVAILABLE"),
        (vec![("authorization", "Bearer ???")], 401, "TOKEN_INVALID"),
        (vec![], 401, "TOKEN_MISSING"),
    ] {
        let response = ask(&web, &headers).await;
        let has = |name: &str| response.headers().get(name).map(|v| v.to_str().unwrap().to_owned());
        let (pause, challenge) = (has("retry-after"), has("www-authenticate"));
        assert_eq!(problem(response).await, (status, reason.to_owned()), "{headers:?}");
        assert_eq!(pause.is_some(), status == 503, "{headers:?}: {pause:?}");
        let expected = match reason {
            "TOKEN_INVALID" => Some(r#"Bearer error="invalid_token""#),
            "TOKEN_MISSING" => Some("Bearer"),
            _ => None,
        };
        assert_eq!(challenge.as_deref(), expected, "{headers:?}");
    }
    assert_eq!(house.fleet.mismatches(), 0);
}

#[tokio::test]
async fn peer_address_is_read_from_the_request_extensions() {
    let house = TwoTenants::open().await;
    let hosts = Hosts::default().behind("10.0.0.0/8").unwrap();
    let web = house.web_by(Select::domain_of(hosts));
    let proxy: SocketAddr = "10.0.0.1:999".parse().unwrap();
    let request = || {
        let request =
            Request::get("/").header("host", "proxy.example").header("x-forwarded-host", "cho-ray.example");
        request.body(Body::empty()).unwrap()
    };
    let mut by_axum = request();
    by_axum.extensions_mut().insert(axum::extract::ConnectInfo(proxy));
    let mut by_us = request();
    by_us.extensions_mut().insert(Peer(proxy.ip()));
    for request in [by_axum, by_us] {
        let response = web.clone().oneshot(request).await.unwrap();
        assert_eq!(text(response).await, format!("{CHO_RAY} null"));
    }
    let unknown = web.clone().oneshot(request()).await.unwrap();
    assert_eq!(
        problem(unknown).await,
        (400, "TENANT_UNREADABLE".to_owned()),
        "the proxy's address is unknown"
    );
}

#[tokio::test]
async fn missing_layer_and_failing_pool_both_return_500() {
    let house = TwoTenants::open().await;
    let bare = Router::new().route("/", get(async |_: TenantDb| "in"));
    assert_eq!(ask(&bare, &[]).await.status(), 500);

    let failing = get(async |db: TenantDb| -> Result<&str, Refused> {
        // Opening a pool fails, because this test's registry returns no database credentials.
        db.read().await?;
        db.write().await?;
        Ok("in")
    });
    let layer = TenantLayer::new(house.fleet.clone(), Select::domain());
    let web = Router::new().route("/", failing).layer(layer);
    let refused = problem(ask(&web, &[("host", "cho-ray.example")]).await).await;
    assert_eq!(refused, (500, "INTERNAL".to_owned()));
}

/// Responds to every gRPC call with the call's tenant.
#[derive(Clone)]
struct TenantEcho;

impl tonic::server::NamedService for TenantEcho {
    const NAME: &'static str = "reeve.v1.AccessService";
}

impl Service<Request<tonic::body::Body>> for TenantEcho {
    type Response = Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        let tenant = request.extensions().get::<TenantDb>().unwrap().tenant();
        let name = tenant.tenant.to_string();
        let response = v1::WhoAmIResponse { actions: vec![name], ..Default::default() };
        Box::pin(async move { Ok(grpc_answer(one(frame(&response)))) })
    }
}

#[tokio::test]
async fn layer_on_a_tonic_server_selects_tenants_and_rejects_with_grpc_statuses() {
    let house = TwoTenants::open().await;
    // The peer address that tonic reports is checked against the trusted proxies.
    let hosts = Hosts::default().behind("127.0.0.1").unwrap();
    let select = Select::domain_of(hosts).or(Select::header(TENANT));
    let service: TenantService<TenantEcho> = TenantLayer::new(house.fleet.clone(), select).layer(TenantEcho);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let connections = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let server = tonic::transport::Server::builder().add_service(service);
    let serving = tokio::spawn(server.serve_with_incoming(connections));

    let channel = tonic::transport::Endpoint::from_shared(format!("http://localhost:{}", addr.port()))
        .unwrap()
        .connect()
        .await
        .unwrap();
    let call = async |forwarded: &'static str, header: &'static str| {
        let mut request = tonic::Request::new(v1::WhoAmIRequest {});
        let metadata = request.metadata_mut();
        metadata.insert("x-forwarded-host", forwarded.parse().unwrap());
        metadata.insert("x-tenant", header.parse().unwrap());
        AccessServiceClient::new(channel.clone()).who_am_i(request).await
    };
    let met = call("charite.example", "charite").await.unwrap().into_inner();
    assert_eq!(met.actions, [CHARITE]);
    let reason = |status: &Status| status.metadata().get("reeve-reason").cloned();
    let refused = call("charite.example", "cho-ray").await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert_eq!(reason(&refused).unwrap(), "TENANT_MISMATCH");
    for (host, code) in [
        ("nobody.example", Code::NotFound),
        ("10.0.0.1", Code::InvalidArgument),
        ("asleep.example", Code::Unavailable),
    ] {
        let refused = call(host, "nobody").await.unwrap_err();
        assert_eq!(refused.code(), code, "{host}");
        let pushback = refused.metadata().get("grpc-retry-pushback-ms").is_some();
        assert_eq!(pushback, code == Code::Unavailable, "{host}");
    }
    serving.abort();
}

#[test]
fn handler_error_converts_to_a_grpc_status() {
    let code = |refused: Refused| Status::from(refused).code();
    assert_eq!(code(Refused::TokenMissing), Code::Unauthenticated);
    let answer = reeve_client::Error::Answer("x".into());
    assert_eq!(code(Refused::from(answer)), Code::Internal);
}
