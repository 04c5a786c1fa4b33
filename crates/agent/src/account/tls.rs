//! Verifies a server's certificate, and explains any failure. Only the provider's CA is trusted, because clients will
//! also trust only that CA.

use std::io;
use std::path::Path;
use std::time::Duration;

use reeve_database::Error;
use reeve_database::server::stream::tls_connector;
use rustls::CertificateError;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::address;

const TIMEOUT: Duration = Duration::from_secs(10);
/// PostgreSQL's SSLRequest message.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// Completes a TLS handshake. It sends no user name and no password.
pub(super) async fn verify(host: &str, port: u16, ca: &Path) -> Result<(), Error> {
    let why = match tokio::time::timeout(TIMEOUT, handshake(host, port, ca)).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => explain(&error, host),
        Err(_) => {
            format!("no answer within {TIMEOUT:?}; check that the provider's firewall admits this machine")
        }
    };
    let message = format!("cannot connect to {}: {why}", address(host, port));
    Err(Error::retry("CONNECTION", message))
}

async fn handshake(host: &str, port: u16, ca: &Path) -> io::Result<()> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let connector = tls_connector(ca)?;
    let mut socket = TcpStream::connect((host, port)).await?;
    socket.write_all(&SSL_REQUEST).await?;
    match socket.read_u8().await? {
        b'S' => {}
        b'N' => {
            return Err(io::Error::other(
                "the server offers no TLS, which Reeve needs; set `ssl = on` on the server",
            ));
        }
        _ => {
            return Err(io::Error::other("it does not answer as PostgreSQL does; check the port"));
        }
    }
    // The handshake has verified the certificate, so a failure to shut down does not matter.
    let _ = connector.connect(name, socket).await?.shutdown().await;
    Ok(())
}

fn explain(error: &io::Error, host: &str) -> String {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    let Some(rustls::Error::InvalidCertificate(fault)) = tls else {
        return error.to_string();
    };
    match fault {
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => format!(
            "its certificate does not match the host name {host} ({fault}). Use a name that is among the \
             certificate's subject alternative names, such as the endpoint in the provider's console"
        ),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate was not issued by a CA in external.ca_file (--server-ca); download the provider's \
             current CA bundle for this server"
                .to_owned()
        }
        CertificateError::Other(_) => format!(
            "its certificate cannot be used ({fault}). It must have X.509 version 3 and a subject alternative \
             name, and must not be a CA's own certificate"
        ),
        _ => format!("its certificate cannot be used: {fault}"),
    }
}
