//! The TLS client: dials a node, verifies its identity, and builds lazy gRPC channels.

use std::{
    future::Future,
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use hyper_util::rt::TokioIo;
use rustls::{
    ClientConfig, SignatureScheme,
    client::{ResolvesClientCert, Resumption},
    pki_types::ServerName,
    sign::CertifiedKey,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::{
    codegen::http::Uri,
    transport::{Channel, Endpoint},
};

use super::certificate::SpkiPin;
use super::credentials::{self, Credentials};
use super::provider;
use super::verify::{NodeVerifier, Trust};

/// Which node the server must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedNode {
    AnyNode,
    Node(u64),
}

/// The timeouts and HTTP/2 window sizes of a channel.
#[derive(Clone, Debug)]
pub struct Tuning {
    /// The timeout for the TCP connect and the TLS handshake together. Each time an attempt times out, the next
    /// attempt gets twice as long, up to four times this value.
    pub connect_patience: Duration,
    /// The interval between pings on an idle connection.
    pub ping_every: Duration,
    /// How long a ping may stay unanswered before the connection counts as dead.
    pub ping_patience: Duration,
    pub stream_window_bytes: u32,
    pub connection_window_bytes: u32,
}

impl Default for Tuning {
    fn default() -> Tuning {
        Tuning {
            connect_patience: Duration::from_secs(2),
            ping_every: Duration::from_secs(5),
            ping_patience: Duration::from_secs(5),
            stream_window_bytes: 4 << 20,
            connection_window_bytes: 8 << 20,
        }
    }
}

/// The largest gRPC message that a client or a server accepts. Set it on the generated clients and servers.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const DOUBLINGS_MAX: u32 = 2;

/// A connector that presents this process's certificate. The server must chain to a trusted root, and be the expected
/// node of this cluster. Host names are not checked, because the SPIFFE id identifies a node at any address.
pub fn connector(credentials: &Credentials, expect: ExpectedNode) -> Result<Connector, rustls::Error> {
    let verifier = NodeVerifier::new(Trust::Root(credentials.clone()), expect);
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(Connector::new(builder.with_client_cert_resolver(Arc::new(OwnCertificate(credentials.clone())))))
}

/// A connector for joining a cluster, without a client certificate. The server must chain to a self-signed root that
/// has the pinned key.
pub fn pinned(pin: SpkiPin) -> Result<Connector, rustls::Error> {
    anonymous(Trust::Pin(pin))
}

/// A connector without a client certificate. The node must chain to one of these roots.
pub fn trusting(roots_pem: &str) -> Result<Connector, credentials::Error> {
    Ok(anonymous(Trust::Roots(credentials::read_roots(roots_pem)?))?)
}

fn anonymous(trust: Trust) -> Result<Connector, rustls::Error> {
    let verifier = NodeVerifier::new(trust, ExpectedNode::AnyNode);
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(Connector::new(builder.with_no_client_auth()))
}

/// A channel to `host:port` that connects on first use, and reconnects as needed.
pub fn channel(
    addr: &str,
    connector: Connector,
    tuning: &Tuning,
) -> Result<Channel, tonic::transport::Error> {
    // tonic needs a URI scheme. The connector uses TLS even though the scheme is `http`.
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))?
        .http2_keep_alive_interval(tuning.ping_every)
        .keep_alive_timeout(tuning.ping_patience)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(tuning.stream_window_bytes)
        .initial_connection_window_size(tuning.connection_window_bytes);
    Ok(endpoint.connect_with_connector_lazy(Connector {
        timeout: tuning.connect_patience,
        doublings: Arc::default(),
        ..connector
    }))
}

/// A `tower::Service<Uri>` for tonic's `connect_with_connector_lazy`.
#[derive(Clone)]
pub struct Connector {
    tls: TlsConnector,
    timeout: Duration,
    /// How many times the timeout has doubled. A short first timeout detects a dead node quickly, and the longer ones
    /// leave time to reach a distant node.
    doublings: Arc<AtomicU32>,
}

impl Connector {
    fn new(mut config: ClientConfig) -> Connector {
        config.alpn_protocols = vec![b"h2".to_vec()];
        config.resumption = Resumption::disabled();
        Connector {
            tls: TlsConnector::from(Arc::new(config)),
            timeout: CONNECT_TIMEOUT,
            doublings: Arc::default(),
        }
    }

    /// Opens a TLS connection to one address without using tonic. The server is verified in the same way as for a
    /// channel.
    pub async fn dial(&self, host: &str, port: u16) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(|_| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("{host:?} is not a valid host name"))
        })?;
        let dialing = async {
            let tcp = TcpStream::connect((host, port)).await?;
            tcp.set_nodelay(true)?;
            self.tls.connect(name, tcp).await
        };
        let doublings = self.doublings.load(Ordering::Relaxed);
        let dialed = tokio::time::timeout(self.timeout.saturating_mul(1 << doublings), dialing).await;
        let next = if dialed.is_ok() { 0 } else { doublings + 1 };
        self.doublings.store(next.min(DOUBLINGS_MAX), Ordering::Relaxed);
        dialed?
    }
}

type DialFuture = Pin<Box<dyn Future<Output = io::Result<TokioIo<TlsStream<TcpStream>>>> + Send>>;

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = DialFuture;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> DialFuture {
        let connector = self.clone();
        Box::pin(async move {
            let (Some(host), Some(port)) = (uri.host(), uri.port_u16()) else {
                let story = format!("address {uri} must be host:port");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, story));
            };
            let host = host.trim_start_matches('[').trim_end_matches(']');
            Ok(TokioIo::new(connector.dial(host, port).await?))
        })
    }
}

#[derive(Debug)]
struct OwnCertificate(Credentials);

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.held().key.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
