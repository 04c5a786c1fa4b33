//! Tests that `TenantInterceptor` selects the right tenant for each call, or rejects the call with a status that says
//! why.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use http::HeaderName;
use reeve_client::{
    Refused, Selector,
    grpc::{
        self, TenantInterceptor,
        v1::{
            EmptyRequest, EmptyResponse,
            bench_service_client::BenchServiceClient,
            bench_service_server::{BenchService, BenchServiceServer},
        },
    },
    select::{Select, Verified},
};
use tokio::{net::TcpListener, task::JoinHandle};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{
    Code, Request, Response, Status,
    service::Interceptor,
    transport::{Endpoint, Server},
};

use crate::support::two_tenants::{CHARITE, CHO_RAY, SlugVerifier, TwoTenants};

/// A service that returns the call's tenant and token subject, and counts its calls.
#[derive(Clone, Default)]
struct Clinic(Arc<AtomicUsize>);

#[tonic::async_trait]
impl BenchService for Clinic {
    async fn empty(&self, request: Request<EmptyRequest>) -> Result<Response<EmptyResponse>, Status> {
        self.0.fetch_add(1, Ordering::SeqCst);
        let db = grpc::tenant(request.extensions()).await?;
        let mut response = Response::new(EmptyResponse {});
        let metadata = response.metadata_mut();
        metadata.insert("tenant", db.tenant().tenant.as_str().parse().unwrap());
        if let Some(verified) = request.extensions().get::<Verified>() {
            metadata.insert("doctor", verified.claims["sub"].as_str().unwrap().parse().unwrap());
        }
        Ok(response)
    }
}

struct TestServer {
    address: String,
    clinic: Clinic,
    task: JoinHandle<()>,
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl TestServer {
    async fn start(house: &TwoTenants, select: Select, keeps_host: bool) -> TestServer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let connections = TcpListenerStream::new(listener);
        let clinic = Clinic::default();
        let tenants = TenantInterceptor::new(house.fleet.clone(), select);
        let service = BenchServiceServer::with_interceptor(clinic.clone(), tenants);
        let task = tokio::spawn(async move {
            let served = match keeps_host {
                true => {
                    let server = Server::builder().layer(grpc::keep_host()).add_service(service);
                    server.serve_with_incoming(connections).await
                }
                false => {
                    let server = Server::builder().add_service(service);
                    server.serve_with_incoming(connections).await
                }
            };
            served.unwrap();
        });
        TestServer { address, clinic, task }
    }

    /// Makes a call. Returns the tenant and the token's subject, or the status code and reason.
    async fn ask(&self, host: &str, token: Option<&str>) -> Result<(String, String), (Code, String)> {
        let node = Endpoint::from_shared(self.address.clone()).unwrap();
        let node = node.origin(format!("http://{host}").parse().unwrap());
        let mut request = Request::new(EmptyRequest {});
        if let Some(token) = token {
            let bearer = format!("Bearer {token}").parse().unwrap();
            request.metadata_mut().insert("authorization", bearer);
        }
        let text = |metadata: &tonic::metadata::MetadataMap, key: &str| {
            let value = metadata.get(key).map(|value| value.to_str().unwrap().to_owned());
            value.unwrap_or_default()
        };
        match BenchServiceClient::new(node.connect_lazy()).empty(request).await {
            Ok(response) => Ok((text(response.metadata(), "tenant"), text(response.metadata(), "doctor"))),
            Err(refused) => Err((refused.code(), text(refused.metadata(), "reeve-reason"))),
        }
    }

    fn calls(&self) -> usize {
        self.clinic.0.load(Ordering::SeqCst)
    }
}

fn by_host_and_token() -> Select {
    Select::domain().or(Select::token(SlugVerifier))
}

fn mismatch() -> Result<(String, String), (Code, String)> {
    Err((Code::PermissionDenied, "TENANT_MISMATCH".to_owned()))
}

#[tokio::test]
async fn each_call_gets_its_own_tenant_whether_cached_or_not() {
    let house = TwoTenants::open().await;
    let clinic = TestServer::start(&house, by_host_and_token(), true).await;
    for _ in 0..2 {
        for (host, tenant) in [("cho-ray.example", CHO_RAY), ("charite.example:8443", CHARITE)] {
            let met = clinic.ask(host, None).await;
            assert_eq!(met, Ok((tenant.to_owned(), String::new())));
        }
        let signed = clinic.ask("cho-ray.example", Some("cho-ray")).await;
        assert_eq!(signed, Ok((CHO_RAY.to_owned(), "dr-lan".to_owned())));
    }
}

#[tokio::test]
async fn token_and_domain_of_different_tenants_are_rejected_and_counted() {
    let house = TwoTenants::open().await;
    let clinic = TestServer::start(&house, by_host_and_token(), true).await;
    let both = || clinic.ask("cho-ray.example", Some("charite"));
    // Neither tenant is cached yet, so the interceptor cannot compare them and lets the call through.
    // The method then gets the mismatch error when it asks for its tenant.
    assert_eq!(both().await, mismatch());
    assert_eq!((clinic.calls(), house.fleet.mismatches()), (1, 1));
    // Both tenants are cached now, so the interceptor rejects the call before it reaches the method.
    assert_eq!(both().await, mismatch());
    assert_eq!((clinic.calls(), house.fleet.mismatches()), (1, 2));
}

fn named(by: &str, token: &str) -> Request<()> {
    let mut request = Request::new(());
    let metadata = request.metadata_mut();
    metadata.insert("x-tenant", by.parse().unwrap());
    metadata.insert("authorization", format!("Bearer {token}").parse().unwrap());
    request
}

#[tokio::test]
async fn nested_interceptors_must_select_the_same_tenant() {
    let house = TwoTenants::open().await;
    let by_header = Select::header(HeaderName::from_static("x-tenant"));
    let mut outer = TenantInterceptor::new(house.fleet.clone(), by_header);
    let mut inner = TenantInterceptor::new(house.fleet.clone(), Select::token(SlugVerifier));
    // Round 1: neither tenant is cached. Round 2: only the outer interceptor's tenant is cached.
    // Round 3: both tenants are cached.
    for tokens in [["charite", "cho-ray"], ["nobody", "cho-ray"], ["charite", "cho-ray"]] {
        for token in tokens {
            let passed = outer.call(named("cho-ray", token)).and_then(|request| inner.call(request));
            let found = match passed {
                Ok(request) => grpc::tenant(request.extensions()).await.map_err(Status::from),
                Err(refused) => Err(refused),
            };
            let found = found.map(|db| db.tenant().tenant.to_string());
            assert_eq!(found.ok(), (token == "cho-ray").then(|| CHO_RAY.to_owned()), "{token}");
        }
    }
}

#[tokio::test]
async fn call_that_never_reaches_its_method_does_not_block_other_lookups() {
    let house = TwoTenants::open().await;
    let by_header = Select::header(HeaderName::from_static("x-tenant"));
    let mut interceptor = TenantInterceptor::new(house.fleet.clone(), by_header);
    let unfinished = interceptor.call(named("cho-ray", "")).unwrap();
    let cho_ray = Selector::header("x-tenant", "cho-ray").unwrap();
    house.fleet.resolve(&cho_ray).await.unwrap();
    drop(unfinished);
}

#[tokio::test]
async fn rejected_call_gets_a_code_and_a_reason() {
    let house = TwoTenants::open().await;
    let clinic = TestServer::start(&house, by_host_and_token(), true).await;
    for (host, token, code, reason) in [
        ("nobody.example", None, Code::NotFound, "TENANT_NOT_FOUND"),
        ("asleep.example", None, Code::Unavailable, "TENANT_NOT_SERVING"),
        ("10.0.0.1", None, Code::InvalidArgument, "HOST_IS_ADDRESS"),
        ("cho-ray.example", Some("???"), Code::Unauthenticated, "TOKEN_INVALID"),
    ] {
        let refused = clinic.ask(host, token).await;
        assert_eq!(refused, Err((code, reason.to_owned())), "{host}");
    }
}

#[tokio::test]
async fn selecting_by_host_without_keep_host_rejects_every_call() {
    let house = TwoTenants::open().await;
    let hidden = TestServer::start(&house, by_host_and_token(), false).await;
    let refused = hidden.ask("charite.example", Some("cho-ray")).await;
    assert_eq!(refused, Err((Code::Internal, "INTERNAL".to_owned())));
    assert_eq!(hidden.calls(), 0);
    // Selecting only by token does not need the host.
    let by_token = TestServer::start(&house, Select::token(SlugVerifier), false).await;
    let met = by_token.ask("charite.example", Some("cho-ray")).await;
    assert_eq!(met, Ok((CHO_RAY.to_owned(), "dr-lan".to_owned())));
}

#[tokio::test]
async fn method_without_an_interceptor_gets_no_tenant() {
    let bare = grpc::tenant(Request::new(()).extensions()).await;
    assert_eq!(bare.map(drop).map_err(|refused| refused.reason()), Err("INTERNAL"));
    let refused = Status::from(Refused::Unnamed);
    assert_eq!(refused.code(), Code::InvalidArgument);
}
