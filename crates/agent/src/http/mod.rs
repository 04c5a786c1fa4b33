//! The HTTP listener for `/livez`, `/readyz`, `/primary`, `/replica` and `/metrics`.

mod integrity_metrics;
mod member_metrics;
mod metrics;
mod roles;
mod standby_metrics;
mod stream_metrics;
mod tenant_metrics;
mod usage_metrics;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::http::header::{CONNECTION, CONTENT_TYPE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use axum::routing::get;
use reeve_database::usage::Sample;
use reeve_host::replication::Status;
use tokio::sync::watch;

use self::metrics::Metrics;
use self::tenant_metrics::TenantFactsSource;
use crate::cdc::Lag;
use crate::checks::health::HealthChecker;
use crate::checks::integrity::IntegrityChecker;
use crate::checks::isolation::IsolationChecker;
use crate::hosting::Hosting;
use crate::isolation_loop::HostedTenants;
use crate::link::Link;

/// Prometheus chooses its parser by the content type.
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Serves until the process ends.
#[allow(clippy::too_many_arguments, reason = "there is one argument for each source of metrics")]
pub async fn serve(
    listen: SocketAddr,
    hosting: Hosting,
    link: Link,
    isolation: IsolationChecker,
    checker: Option<HealthChecker>,
    usage: watch::Receiver<Arc<Sample>>,
    hosted: Arc<HostedTenants>,
    replication: watch::Receiver<Status>,
    streams: watch::Receiver<Vec<Lag>>,
    integrity: IntegrityChecker,
) -> io::Result<()> {
    let metrics = Arc::new(Metrics::new());
    let (ready_host, ready_link) = (hosting.clone(), link.clone());
    let router = Router::new()
        .merge(roles::routes(hosting.clone(), replication.clone()))
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(move || readiness(ready_host.clone(), ready_link.clone())))
        .route(
            "/metrics",
            get(move || {
                let (metrics, hosting, link) = (metrics.clone(), hosting.clone(), link.clone());
                let last = isolation.last();
                metrics.member.show(&replication.borrow());
                metrics.usage.show(&usage.borrow(), checker.is_some());
                metrics.streams.show(&streams.borrow());
                metrics.integrity.show(&integrity.report());
                if let Some(checker) = &checker {
                    hosting.tasks().spawn_job(tenant_metrics::refresh_newest_versions(hosted.clone()));
                    let facts = TenantFactsSource::open(&hosted);
                    // Health checks measure sizes only once an hour, so export those of the usage sample.
                    let (mut results, sample) = (checker.results(), usage.borrow().clone());
                    for (id, health) in &mut results {
                        health.stats.size_bytes =
                            sample.report.databases.get(id).and_then(|load| load.recent_size());
                    }
                    metrics.tenants.show(results, checker.valid_for(), |id| facts.facts_of(id));
                }
                async move {
                    let (status, page) = metrics.render(&hosting, &link, last).await;
                    (status, [(CONTENT_TYPE, OPENMETRICS)], page)
                }
            }),
        );
    let listener = tokio::net::TcpListener::bind(listen).await?;
    axum::serve(listener, router).await
}

/// Serves `/livez` and `/readyz` while the agent waits to start. `/readyz` returns the reason for the wait.
pub(crate) async fn serve_while_waiting(listen: SocketAddr, why: watch::Receiver<String>) -> Infallible {
    let not_ready =
        move || std::future::ready((StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", *why.borrow())));
    let router = Router::new()
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(not_ready))
        // Disable keep-alive. Otherwise, a client with an open connection would still get these responses after the
        // agent has started.
        .layer(axum::middleware::map_response(closing));
    // If the port is in use, ignore the error here. `serve` binds the same port later, and reports the error then.
    if let Ok(listener) = tokio::net::TcpListener::bind(listen).await {
        let _ = axum::serve(listener, router).await;
    }
    std::future::pending().await
}

async fn closing(mut response: Response) -> Response {
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(CONNECTION, close);
    response
}

async fn readiness(hosting: Hosting, link: Link) -> (StatusCode, String) {
    let postgres = hosting.is_up().await;
    let connected = link.is_connected();
    let code = if postgres && connected { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let problem = hosting.external().and_then(|external| external.problem());
    (
        code,
        format!(
            "postgres: {}\nregistry: {}\n",
            problem.as_deref().unwrap_or(state_text(postgres)),
            state_text(connected)
        ),
    )
}

fn state_text(is: bool) -> &'static str {
    if is { "ok" } else { "unreachable" }
}
