//! Serves /livez, /readyz and /metrics over plain HTTP. The listener is meant for loopback or a pod's network.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio_util::sync::CancellationToken;

use crate::NodeContext;

/// A node that has had no contact with a quorum for this long is not ready.
pub(crate) const STALENESS_MAX: Duration = Duration::from_secs(5);

/// The content type of /metrics. Prometheus uses the content type to choose its parser.
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The node, and a token that is cancelled when its shutdown begins.
type ProbeState = (NodeContext, CancellationToken);

/// Serves until `stop` is cancelled. During shutdown, /livez succeeds and /readyz fails.
pub async fn serve(
    listen: SocketAddr,
    node: NodeContext,
    shutdown: CancellationToken,
    stop: CancellationToken,
) -> io::Result<()> {
    let router = Router::new()
        // Liveness ignores the quorum, because restarting this node would not bring the other nodes back.
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .with_state((node, shutdown));
    let listener = tokio::net::TcpListener::bind(listen).await?;
    axum::serve(listener, router).with_graceful_shutdown(stop.cancelled_owned()).await
}

async fn ready(
    State((node, shutdown)): State<ProbeState>,
    RawQuery(query): RawQuery,
) -> (StatusCode, String) {
    let founded = !node.consensus.published().state.cluster.id.is_empty();
    let leader = node.consensus.leadership().borrow().leader;
    let staleness = node.consensus.staleness();
    let fresh = staleness.is_some_and(|age| age <= STALENESS_MAX);
    let stopping = shutdown.is_cancelled();
    let is_ready = founded && leader.is_some() && fresh && !stopping;
    let code = if is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let mut text = String::from(if is_ready { "ready\n" } else { "not ready\n" });
    if query.is_some_and(|query| query.contains("verbose")) {
        let age = staleness.map_or("unknown".to_owned(), |age| format!("{} ms", age.as_millis()));
        let leader = leader.map_or("none".to_owned(), |id| id.to_string());
        text += &format!(
            "bootstrapped: {founded}\nstopping: {stopping}\nleader: {leader}\nstaleness: {age}\narchive complete: {}\n",
            node.archive.is_complete()
        );
    }
    (code, text)
}

async fn metrics(State((node, _)): State<ProbeState>) -> Response {
    node.metrics.loops.update(&node.loops);
    match node.metrics.page() {
        Ok(page) => ([(CONTENT_TYPE, OPENMETRICS)], page).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}
