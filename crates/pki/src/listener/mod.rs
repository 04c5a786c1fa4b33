//! The TLS listener: accepts connections, runs the handshake and identifies the peer.
//!
//! ```text
//! listener ─ accept ─► permit ─► hello ─► handshake (queued, 3 s in total) ─► TlsConn {Peer} ─► tonic
//! ```

pub(crate) mod connection;
pub(crate) mod limiter;

use std::{
    future::Future,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use futures::Stream;
use rustls::{
    ServerConfig,
    server::{Acceptor, ClientHello, NoServerSessionStorage, ResolvesServerCert},
    sign::CertifiedKey,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    time::Sleep,
};
use tokio_rustls::{LazyConfigAcceptor, server::TlsStream};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;
use tracing::{debug, warn};

use self::connection::ConnectionHandle;
use self::limiter::{ConnectionLimiter, ConnectionLimits, ConnectionPermits};
use super::certificate::Certificate;
use super::credentials::Credentials;
use super::spiffe::SpiffeId;
use super::verify::ClientVerifier;
use super::{ca, provider};
use crate::keyed_semaphore::LimitReached;

/// An over-limit connection is closed after this long. Until then, its calls are rejected with the reason.
const REJECTING_FOR: Duration = Duration::from_secs(2);
const READY_CONNECTIONS_MAX: usize = 64;
/// The pause after a failed accept, such as when the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Whether a client must present a certificate in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    Required,
    /// The client must present a node's certificate. Used by the listener for traffic between nodes.
    NodesOnly,
    /// The client may omit its certificate, and `Peer::spiffe` is then `None`. Used by the listener through which
    /// clients join the cluster.
    Optional,
}

/// The client of a connection. Handlers find it in a request's extensions.
#[derive(Clone, Debug)]
pub struct Peer {
    pub spiffe: Option<SpiffeId>,
    pub cert_sha256: Option<[u8; 32]>,
    /// When the client's certificate was signed.
    pub issued: Option<SystemTime>,
    pub addr: SocketAddr,
    /// The limit that this connection exceeded. If this field is set, the connection's calls must be rejected.
    pub excess: Option<LimitReached>,
    pub line: ConnectionHandle,
}

/// Builds a listener's TLS configuration. The certificate, roots and revocations are read from `credentials` at each
/// handshake. Session tickets and the session store are disabled, because a resumed session would skip the revocation
/// check.
pub fn server_config(
    credentials: &Credentials,
    auth: ClientAuth,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let verifier = ClientVerifier { credentials: credentials.clone(), auth };
    let resolver = OwnCertificate(credentials.clone());
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![b"h2".to_vec()];
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(Arc::new(config))
}

/// A stream of accepted and identified connections, for tonic's `serve_with_incoming`. Dropping the stream closes the
/// listener. Pass the same `credentials` that `config` was built from. If a client's certificate is later revoked in
/// `credentials`, the client's open connections fail at their next read or write.
pub fn incoming(
    listener: TcpListener,
    config: Arc<ServerConfig>,
    credentials: &Credentials,
    bounds: ConnectionLimits,
) -> impl Stream<Item = io::Result<TlsConn>> + Send + use<> {
    let (ready, connections) = mpsc::channel(READY_CONNECTIONS_MAX);
    tokio::spawn(accept_loop(listener, config, credentials.clone(), ConnectionLimiter::new(bounds), ready));
    ReceiverStream::new(connections)
}

type ConnectionSender = mpsc::Sender<io::Result<TlsConn>>;

async fn accept_loop(
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    credentials: Credentials,
    limiter: ConnectionLimiter,
    ready: ConnectionSender,
) {
    loop {
        let accepted = tokio::select! {
            () = ready.closed() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((tcp, addr)) => {
                let Some(held) = limiter.admit(addr.ip()) else {
                    continue;
                };
                let (tls, credentials) = (tls.clone(), credentials.clone());
                let (limiter, ready) = (limiter.clone(), ready.clone());
                tokio::spawn(async move {
                    match handshake(tcp, addr, held, tls, credentials, &limiter).await {
                        // Sending fails only if the server has stopped, and the connection is then dropped.
                        Ok(connection) => drop(ready.send(Ok(connection)).await),
                        Err(error) => debug!(%addr, %error, "handshake refused"),
                    }
                });
            }
            Err(error) => {
                warn!(%error, "no new connection can be accepted");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn handshake(
    tcp: TcpStream,
    addr: SocketAddr,
    held: ConnectionPermits,
    tls: Arc<ServerConfig>,
    credentials: Credentials,
    limiter: &ConnectionLimiter,
) -> io::Result<TlsConn> {
    tcp.set_nodelay(true)?;
    let hello = LazyConfigAcceptor::new(Acceptor::default(), tcp);
    let stream = limiter.shake(addr.ip(), hello, |hello| hello.into_stream(tls)).await?;
    let leaf = match stream.get_ref().1.peer_certificates() {
        Some([leaf, ..]) => Some(Certificate::read(leaf).map_err(io::Error::other)?),
        _ => None,
    };
    let spiffe = leaf.as_ref().map(Certificate::spiffe).transpose().map_err(io::Error::other)?;
    let held = limiter.recognise(held, addr.ip(), spiffe.as_ref());
    let held = held.ok_or_else(|| io::Error::other("the connection limit is reached"))?;
    let peer = Peer {
        spiffe,
        cert_sha256: leaf.as_ref().map(|l| l.sha256),
        issued: leaf.as_ref().map(|l| l.not_before + ca::SKEW),
        addr,
        excess: held.excess,
        line: ConnectionHandle::default(),
    };
    let until = peer.excess.map(|_| Box::pin(tokio::time::sleep(REJECTING_FOR)));
    Ok(TlsConn { stream, peer, serial: leaf.map(|l| l.serial), credentials, until, _held: held })
}

/// One connection after its handshake.
pub struct TlsConn {
    stream: TlsStream<TcpStream>,
    peer: Peer,
    serial: Option<Vec<u8>>,
    credentials: Credentials,
    /// The deadline at which an over-limit connection is closed.
    until: Option<Pin<Box<Sleep>>>,
    _held: ConnectionPermits,
}

impl TlsConn {
    pub fn peer(&self) -> &Peer {
        &self.peer
    }

    fn still_welcome(&self) -> io::Result<()> {
        match &self.serial {
            Some(serial) if self.credentials.is_revoked(serial) => {
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the caller's certificate was revoked"))
            }
            _ => Ok(()),
        }
    }

    fn check_rejection_deadline(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let until = self.until.as_mut();
        match until.is_some_and(|until| until.as_mut().poll(cx).is_ready()) {
            true => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the connection limit is reached")),
            false => Ok(()),
        }
    }
}

impl Connected for TlsConn {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for TlsConn {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.still_welcome()?;
        self.check_rejection_deadline(cx)?;
        self.peer.line.check(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for TlsConn {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.still_welcome()?;
        self.peer.line.check(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    /// Vectored writes are off on purpose. With them, h2 flushes each response over 256 bytes separately. Without them,
    /// h2 buffers responses of up to 1 KiB, so that one TLS record and one system call carry many responses. Vectored
    /// writes would not save a copy, because TLS copies the buffers into a record anyway.
    fn is_write_vectored(&self) -> bool {
        false
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // If the client has stopped reading, the connection waits in this flush. So the flush must also check whether
        // `ConnectionHandle::cut` has been called.
        self.peer.line.check(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[derive(Debug)]
struct OwnCertificate(Credentials);

impl ResolvesServerCert for OwnCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.held().key.clone())
    }
}
