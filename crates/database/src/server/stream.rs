//! Opens a raw byte stream to a server. The replication protocol needs such a stream, because sqlx does not support
//! that protocol.

use std::io;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

use super::TIMEOUT;
use super::connector::{Connector, Transport, target};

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
        Transport::Tls { host, ca, verify, .. } => {
            let target = target(host, connector.port, ca, *verify);
            Ok(Box::new(tokio::time::timeout(TIMEOUT, target.connect()).await??))
        }
    }
}

/// Asks the server for TLS. If the server agrees, the caller must start the TLS handshake next.
pub async fn offers_tls(socket: &mut TcpStream) -> io::Result<bool> {
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await?;
    Ok(socket.read_u8().await? == b'S')
}
