//! Checks the log lines that the client writes for requests.
//!
//! This test runs in its own process, because tracing's span filters are global and other tests would affect them.

#![allow(clippy::unwrap_used, reason = "a failed expectation is a failed test")]

use std::{
    io,
    sync::{Arc, Mutex},
};

use axum::{
    Router,
    body::Body,
    routing::{get, post},
};
use http::{HeaderName, Request};
use reeve_client::{
    Access, Failure, FleetMock, Selector, TenantLayer,
    select::{InvalidToken, Select, Verified, Verify},
};
use tower::ServiceExt;
use tracing_subscriber::fmt::format::FmtSpan;

/// Accepts any slug as a token for that tenant.
struct SlugVerifier;

impl Verify for SlugVerifier {
    fn verify(&self, token: &str) -> Result<Verified, InvalidToken> {
        Ok(Verified {
            tenant: Selector::slug(token).map_err(|_| InvalidToken::Malformed)?,
            claims: Default::default(),
        })
    }
}

#[derive(Clone, Default)]
struct LogBuffer(Arc<Mutex<Vec<u8>>>);

impl io::Write for LogBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

async fn ask(web: &Router, headers: &[(&str, &str)]) {
    let mut request = Request::get("/");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Body::empty()).unwrap();
    web.clone().oneshot(request).await.unwrap();
}

#[tokio::test]
async fn logs_name_tenants_by_id_and_contain_no_request_values() {
    let logs = LogBuffer::default();
    let to = logs.clone();
    tracing_subscriber::fmt()
        .with_ansi(false)
        .with_env_filter("reeve_client=trace,logs=info")
        .with_span_events(FmtSpan::CLOSE)
        .with_writer(move || to.clone())
        .init();
    let mock = FleetMock::new();
    let domain = |name: &str| Selector::domain(&format!("{name}.example")).unwrap();
    let slug = |name: &str| Selector::slug(name).unwrap();
    let cho_ray = mock.tenant("cho-ray", [domain("cho-ray"), slug("cho-ray")]);
    let charite = mock.tenant("charite", [domain("charite"), slug("charite")]);
    mock.fail(&domain("asleep"), Failure::Suspended);
    let select = Select::domain()
        .or(Select::header(HeaderName::from_static("x-tenant")))
        .or(Select::token(SlugVerifier));
    let at_work = async || tracing::info!("at work");
    let web = Router::new()
        .route("/", get(at_work))
        .route("/clinic.Visits/List", post(at_work))
        .layer(TenantLayer::new(mock.fleet(), select));

    let host = ("host", "cho-ray.example");
    ask(&web, &[host, ("authorization", "Bearer charite")]).await;
    ask(&web, &[host, ("x-tenant", "secret-word")]).await;
    ask(&web, &[("x-tenant", "secret-word")]).await;
    ask(&web, &[("host", "asleep.example")]).await;
    ask(&web, &[("authorization", "Bearer secret word")]).await;
    ask(&web, &[host]).await;
    let listing = Request::post("/clinic.Visits/List").header("content-type", "application/grpc");
    let listing = listing.header("host", "charite.example").body(Body::empty());
    web.oneshot(listing.unwrap()).await.unwrap();
    let found = mock.fleet().resolve(&domain("cho-ray")).await.unwrap();
    mock.fleet().pool(&found, Access::Read).await.unwrap();

    let logs = String::from_utf8(logs.0.lock().unwrap().clone()).unwrap();
    let lines = |part: &str| logs.lines().filter(|line| line.contains(part)).count();
    let both = format!("first=domain tenant={cho_ray} second=token elsewhere={charite}");
    assert_eq!(lines(&both), 1, "{logs}");
    assert_eq!(lines("names two different tenants"), 2, "{logs}");
    assert!(lines(&format!("resolve{{source=Registry tenant={cho_ray}}}")) > 0, "{logs}");
    assert!(lines(&format!("pool{{tenant={cho_ray} access=Read}}")) > 0, "{logs}");
    for (tenant, operation) in [(&cho_ray, "GET"), (&charite, "/clinic.Visits/List")] {
        let span = format!("request{{tenant={tenant} operation=\"{operation}\"}}: logs: at work");
        assert_eq!(lines(&span), 1, "{span} in\n{logs}");
    }
    for sent in ["secret", "asleep", "charite", "cho-ray"] {
        assert!(!logs.contains(sent), "{sent} is in\n{logs}");
    }
}
