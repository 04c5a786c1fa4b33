//! A proxy that terminates TLS for a PostgreSQL server on the loopback address. It is for servers that have no TLS or
//! no verifiable certificate.
//!
//! The connection from the proxy to the server is never encrypted. If it used TLS, the server would offer SCRAM with
//! channel binding, which fails through a proxy.
//!
//! The proxy also forwards clients that do not ask for TLS, for two reasons. First, cancel requests arrive without
//! TLS. Second, the agent tries an unencrypted connection to check whether the server itself accepts one.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ServerConfig, crypto};

use super::{HOST, certificate, kept_port};

/// PostgreSQL's SSLRequest and GSSENCRequest messages: the length 8, then the code 80877103 or 80877104.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
const GSS_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 48];
/// The delay after `accept` fails, for example because the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A running proxy on 127.0.0.1. Dropping it closes the listener and all connections.
pub struct TlsForwarder {
    port: u16,
    ca_file: PathBuf,
    task: JoinHandle<()>,
}

impl TlsForwarder {
    /// Starts a proxy in front of `server`. The proxy saves its certificate and port in `dir`, and reuses them at the
    /// next start.
    pub async fn start(dir: &Path, server: SocketAddr) -> Result<TlsForwarder> {
        ensure!(
            server.ip().is_loopback(),
            "{server} is not on this machine, so connections to it must be encrypted"
        );
        let acceptor = acceptor(&certificate::ensure(dir)?)?;
        let port = kept_port(&dir.join("forwarder.port"))?;
        let listener = TcpListener::bind((HOST, port)).await;
        let listener = listener.with_context(|| format!("listening at {HOST}:{port}"))?;
        Ok(TlsForwarder {
            port,
            ca_file: dir.join(certificate::CA_FILE),
            task: tokio::spawn(serve(listener, acceptor, server)),
        })
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// The CA file that clients use to verify the proxy's certificate.
    pub fn ca_file(&self) -> &Path {
        &self.ca_file
    }
}

impl Drop for TlsForwarder {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn acceptor(files: &certificate::Files) -> Result<TlsAcceptor> {
    let chain = CertificateDer::pem_file_iter(&files.chain)?.collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_file(&files.key)?;
    let provider = Arc::new(crypto::aws_lc_rs::default_provider());
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let config = builder.with_no_client_auth().with_single_cert(chain, key)?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}

async fn serve(listener: TcpListener, acceptor: TlsAcceptor, server: SocketAddr) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((client, _)) => {
                    connections.spawn(forward(client, acceptor.clone(), server));
                }
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
            Some(ended) = connections.join_next() => {
                if let Ok(Err(error)) = ended {
                    tracing::debug!(%error, "a forwarded connection ended");
                }
            }
        }
    }
}

async fn forward(mut client: TcpStream, acceptor: TlsAcceptor, server: SocketAddr) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut first = [0; 8];
    client.read_exact(&mut first).await?;
    if first == GSS_REQUEST {
        client.write_all(b"N").await?;
        client.read_exact(&mut first).await?;
    }
    let mut upstream = TcpStream::connect(server).await?;
    upstream.set_nodelay(true)?;
    if first == SSL_REQUEST {
        client.write_all(b"S").await?;
        return copy(acceptor.accept(client).await?, upstream).await;
    }
    upstream.write_all(&first).await?;
    copy(client, upstream).await
}

async fn copy(mut client: impl AsyncRead + AsyncWrite + Unpin, mut upstream: TcpStream) -> io::Result<()> {
    tokio::io::copy_bidirectional(&mut client, &mut upstream).await.map(drop)
}
