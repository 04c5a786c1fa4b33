//! Opens a raw byte stream to a server. The replication protocol needs such a stream, because sqlx does not support
//! that protocol.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

use super::TIMEOUT;
use super::connector::{Connector, Transport};

/// A Unix socket, or TLS over TCP. Flush it after writing.
pub trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for S {}

/// Connects, and returns a stream that is ready for the startup message.
pub async fn open(connector: &Connector) -> io::Result<Box<dyn Stream>> {
    match &connector.transport {
        Transport::Socket(folder) => {
            let path = folder.join(format!(".s.PGSQL.{}", connector.port));
            Ok(Box::new(UnixStream::connect(path).await?))
        }
        Transport::Tls { host, ca, .. } => {
            tokio::time::timeout(TIMEOUT, open_tls(host, connector.port, tls_connector(ca)?)).await?
        }
    }
}

/// Connects and completes the TLS handshake, without a time limit.
pub async fn open_tls(host: &str, port: u16, tls: TlsConnector) -> io::Result<Box<dyn Stream>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let mut socket = TcpStream::connect((host, port)).await?;
    socket.set_nodelay(true)?;
    if !offers_tls(&mut socket).await? {
        return Err(io::Error::other("the server offers no TLS"));
    }
    Ok(Box::new(tls.connect(name, socket).await?))
}

/// Asks the server for TLS. If the server agrees, the caller must start the TLS handshake next.
pub(super) async fn offers_tls(socket: &mut TcpStream) -> io::Result<bool> {
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await?;
    Ok(socket.read_u8().await? == b'S')
}

/// A TLS client that trusts only the roots in this PEM file.
pub fn tls_connector(ca: &Path) -> io::Result<TlsConnector> {
    trusting(CertificateDer::pem_file_iter(ca).map_err(io::Error::other)?)
}

/// Like [`tls_connector`], but takes the contents of the PEM file.
pub fn tls_connector_of(pem: &[u8]) -> io::Result<TlsConnector> {
    trusting(CertificateDer::pem_slice_iter(pem))
}

fn trusting(
    certificates: impl Iterator<Item = Result<CertificateDer<'static>, pem::Error>>,
) -> io::Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        let certificate = certificate.map_err(io::Error::other)?;
        roots.add(certificate).map_err(io::Error::other)?;
    }
    let provider = Arc::new(crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(io::Error::other)?.with_root_certificates(roots);
    Ok(TlsConnector::from(Arc::new(builder.with_no_client_auth())))
}
