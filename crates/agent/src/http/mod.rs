//! The HTTP listener for `/livez`, `/readyz`, `/primary`, `/replica` and `/metrics`.

mod integrity_metrics;
mod member_metrics;
mod metrics;
mod roles;
mod standby_metrics;
mod stream_metrics;
mod tenant_metrics;
mod usage_metrics;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use reeve_database::usage::Sample;
use reeve_host::Host;
use reeve_host::replication::Status;
use tokio::sync::watch;

use self::metrics::Metrics;
use self::tenant_metrics::TenantFactsSource;
use crate::cdc::Lag;
use crate::checks::health::HealthChecker;
use crate::checks::integrity::IntegrityChecker;
use crate::checks::isolation::IsolationChecker;
use crate::isolation_loop::HostedTenants;
use crate::link::Link;

/// Prometheus chooses its parser by the content type.
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Serves until the process ends.
#[allow(clippy::too_many_arguments, reason = "one for each source of metrics")]
pub async fn serve(
    listen: SocketAddr,
    host: Host,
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
    let (ready_host, ready_link) = (host.clone(), link.clone());
    let router = Router::new()
        .merge(roles::routes(host.clone(), replication.clone()))
        .route("/livez", get(|| async { "ok\n" }))
        .route(
            "/readyz",
            get(move || readiness(ready_host.clone(), ready_link.clone())),
        )
        .route(
            "/metrics",
            get(move || {
                let (metrics, host, link) = (metrics.clone(), host.clone(), link.clone());
                let last = isolation.last();
                metrics.member.show(&replication.borrow());
                metrics.usage.show(&usage.borrow(), checker.is_some());
                metrics.streams.show(&streams.borrow());
                metrics.integrity.show(&integrity.report());
                if let Some(checker) = &checker {
                    let facts = TenantFactsSource::open(&hosted);
                    metrics
                        .tenants
                        .show(checker.results(), checker.valid_for(), |id| facts.facts_of(id));
                }
                async move {
                    let (status, page) = metrics.render(&host, &link, last).await;
                    (status, [(CONTENT_TYPE, OPENMETRICS)], page)
                }
            }),
        );
    let listener = tokio::net::TcpListener::bind(listen).await?;
    axum::serve(listener, router).await
}

async fn readiness(host: Host, link: Link) -> (StatusCode, String) {
    let postgres = host.is_up().await;
    let connected = link.is_connected();
    let code = if postgres && connected {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (
        code,
        format!(
            "postgres: {}\nregistry: {}\n",
            state_text(postgres),
            state_text(connected)
        ),
    )
}

fn state_text(is: bool) -> &'static str {
    if is { "ok" } else { "unreachable" }
}
