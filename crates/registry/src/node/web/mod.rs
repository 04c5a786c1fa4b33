//! The listener of the REST API and the console.
//!
//! ```text
//! accept ─► connection limits ─► TLS ─► HTTP/1.1 (header limit, timeouts) ─► reeve_web ─► the gRPC router
//! ```

mod socket;
mod tls;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use axum::Router;
use axum::extract::ConnectInfo;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use reeve_pki::keyed_semaphore::{KeyedSemaphore, PermitLimit};
use reeve_pki::{Credentials, network};
use reeve_web::{BodyLimits, Gateway};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use self::socket::Socket;
use super::shutdown::TaskGroup;
use crate::config::{Config, Web};

/// The pause before the next `accept` when the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The size of a connection's buffer in each direction.
const BUFFER_BYTES: usize = 64 << 10;

/// Starts the listener, if one is configured. `grpc` is the router of the API port, including its admission middleware.
pub(super) async fn serve(
    config: &Config,
    grpc: Router,
    credentials: &Credentials,
    part: &TaskGroup,
) -> anyhow::Result<()> {
    let web = &config.web;
    let (Some(listen), Some(url)) = (web.listen, config.web_url()) else {
        return Ok(());
    };
    let tls = match web.plain_http {
        true => None,
        false => Some(TlsAcceptor::from(tls::server_config(web, credentials)?)),
    };
    let listener = TcpListener::bind(listen).await;
    let listener = listener.with_context(|| format!("web.listen: cannot listen at {listen}"))?;
    let settings = reeve_web::Settings {
        url: url.clone(),
        offers_sso: config.sso.is_enabled(),
        body: BodyLimits { bytes: web.body_bytes, timeout: Duration::from_millis(web.request_ms) },
    };
    let server = Server {
        router: reeve_web::router(Gateway::new(grpc), &settings),
        tls,
        header_bytes: web.header_bytes,
        handshake_timeout: Duration::from_millis(web.request_ms),
        idle_timeout: Duration::from_millis(web.idle_ms),
        stop: part.stop.clone(),
    };
    part.tasks.spawn(server.accept(listener, connection_limits(web), part.tasks.clone()));
    info!(%url, "serving the REST API and the console");
    Ok(())
}

/// How many descriptors the listener's connections may need.
pub(super) fn descriptors(web: &Web) -> usize {
    web.listen.map_or(0, |_| web.connections)
}

fn connection_limits(web: &Web) -> KeyedSemaphore<IpAddr> {
    let limit = |setting, most| PermitLimit { setting, most };
    KeyedSemaphore::new(
        limit("web.connections", web.connections),
        limit("web.connections_per_address", web.connections_per_address),
    )
}

#[derive(Clone)]
struct Server {
    router: Router,
    tls: Option<TlsAcceptor>,
    header_bytes: usize,
    handshake_timeout: Duration,
    idle_timeout: Duration,
    stop: CancellationToken,
}

impl Server {
    async fn accept(self, listener: TcpListener, limits: KeyedSemaphore<IpAddr>, tasks: TaskTracker) {
        while let Some(accepted) = self.stop.run_until_cancelled(listener.accept()).await {
            let (tcp, address) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!(%error, "cannot accept a web connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            match limits.take(network(address.ip())) {
                Ok(permit) => {
                    let server = self.clone();
                    tasks.spawn(async move {
                        if let Err(error) = server.connect(tcp, address).await {
                            debug!(%address, %error, "a web connection failed");
                        }
                        drop(permit);
                    });
                }
                Err(limit) => debug!(%address, limit = limit.setting, "refused a web connection"),
            }
        }
    }

    async fn connect(&self, tcp: TcpStream, address: SocketAddr) -> anyhow::Result<()> {
        tcp.set_nodelay(true)?;
        let socket = Socket::new(tcp, self.idle_timeout);
        let Some(tls) = &self.tls else {
            return self.serve_requests(socket, address).await;
        };
        let handshake = tokio::time::timeout(self.handshake_timeout, tls.accept(socket));
        let Some(stream) = self.stop.run_until_cancelled(handshake).await else {
            return Ok(());
        };
        let stream = stream??;
        self.serve_requests(stream, address).await
    }

    /// Serves one connection. At shutdown, answers the request in progress before it closes the connection.
    async fn serve_requests<S>(&self, stream: S, address: SocketAddr) -> anyhow::Result<()>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let router = TowerToHyperService::new(self.router.clone());
        let service = service_fn(move |mut request: hyper::Request<Incoming>| {
            request.extensions_mut().insert(ConnectInfo(address));
            router.call(request)
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(self.idle_timeout)
            .max_header_size(self.header_bytes)
            .max_buf_size(self.header_bytes.max(BUFFER_BYTES))
            .serve_connection(TokioIo::new(stream), service);
        tokio::pin!(connection);
        tokio::select! {
            ended = connection.as_mut() => return Ok(ended?),
            () = self.stop.cancelled() => {}
        }
        connection.as_mut().graceful_shutdown();
        Ok(connection.await?)
    }
}
