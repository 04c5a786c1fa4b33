//! Connects a move to a taken-over server that still serves its own certificate.
//!
//! sqlx always trusts the public CAs too, so without a check of the host name it would accept almost any server. The
//! usual relay verifies the server correctly, but cannot present the agent's certificate, because every local user can
//! connect to it. This relay serves only the agent's own process.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use reeve_database::server::stream::offers_tls;
use reeve_host::TlsFiles;
use reeve_pki::server_ca::Verify;
use reeve_pki::server_tls;
use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tracing::debug;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after `accept` fails, for example because the process has run out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Dropping it closes the relay and its connections.
pub(super) struct PrivateRelay {
    /// An abstract socket's name begins with this, so that no file is left behind.
    folder: String,
    port: u16,
    _task: JoinSet<()>,
}

struct Target {
    host: String,
    port: u16,
    ca_pem: String,
    tls: TlsFiles,
}

/// Whether a group's CA text has none of the cluster's own roots.
pub(super) fn is_kept(ca_pem: &str, own_roots: &[u8]) -> bool {
    let own: Vec<CertificateDer<'_>> =
        CertificateDer::pem_slice_iter(own_roots).map_while(Result::ok).collect();
    !CertificateDer::pem_slice_iter(ca_pem.as_bytes()).map_while(Result::ok).any(|one| own.contains(&one))
}

impl PrivateRelay {
    /// Fails if the server cannot be reached or verified.
    pub(super) async fn open(
        host: &str,
        port: u16,
        ca_pem: &str,
        tls: &TlsFiles,
    ) -> io::Result<PrivateRelay> {
        let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_owned();
        let target = Arc::new(Target { host, port, ca_pem: ca_pem.to_owned(), tls: tls.clone() });
        // A driver would see only that its connection was closed, and not why.
        target.connect().await?;
        let folder = format!("\0reeve-move-{:032x}", rand::random::<u128>());
        let listener = UnixListener::bind(format!("{folder}/.s.PGSQL.{port}"))?;
        let mut task = JoinSet::new();
        task.spawn(accept(listener, target));
        Ok(PrivateRelay { folder, port, _task: task })
    }

    /// Makes sqlx connect through this relay.
    pub(super) fn added_to(&self, options: PgConnectOptions) -> PgConnectOptions {
        options.socket(&self.folder).port(self.port).ssl_mode(PgSslMode::Disable)
    }
}

async fn accept(listener: UnixListener, target: Arc<Target>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((driver, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let peer = driver.peer_cred().ok().and_then(|peer| peer.pid());
        if peer == Some(std::process::id().cast_signed()) {
            connections.spawn(carry(driver, target.clone()));
        }
    }
}

async fn carry(mut driver: UnixStream, target: Arc<Target>) {
    match target.connect().await {
        // The driver notices a failure by itself.
        Ok(mut server) => drop(copy_bidirectional(&mut driver, &mut server).await),
        Err(error) => debug!(%error, "cannot connect to the target of a move"),
    }
}

impl Target {
    async fn connect(&self) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
        let connector = self.connector()?;
        let connecting = async {
            let mut socket = TcpStream::connect((self.host.as_str(), self.port)).await?;
            socket.set_nodelay(true)?;
            match offers_tls(&mut socket).await? {
                true => connector.connect(name, socket).await,
                false => Err(io::Error::other("the server offers no TLS")),
            }
        };
        timeout(CONNECT_TIMEOUT, connecting).await?
    }

    /// Reads the agent's certificate each time, because it may be renewed during a long move.
    fn connector(&self) -> io::Result<TlsConnector> {
        let chain = CertificateDer::pem_file_iter(&self.tls.agent_cert).map_err(io::Error::other)?;
        let chain = chain.collect::<Result<Vec<_>, _>>().map_err(io::Error::other)?;
        let key = PrivateKeyDer::from_pem_file(&self.tls.agent_key).map_err(io::Error::other)?;
        let own =
            CertifiedKey::from_der(chain, key, &aws_lc_rs::default_provider()).map_err(io::Error::other)?;
        let anonymous = server_tls::connector(self.ca_pem.as_bytes(), Verify::of(&self.ca_pem))?;
        let mut config = ClientConfig::clone(anonymous.config());
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(own));
        Ok(TlsConnector::from(Arc::new(config)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use reeve_pki::ca;
    use reeve_pki::server_ca::CA_ONLY_LINE;

    use super::*;

    #[test]
    fn a_ca_text_without_one_of_the_clusters_roots_is_of_a_kept_certificate() {
        let [own, next, other] =
            ["own", "next", "other"].map(|name| ca::root(name, SystemTime::now()).unwrap().cert_pem);
        for (ca_pem, expected) in [
            (own.clone(), false),
            (format!("{next}{own}"), false),
            (other.clone(), true),
            (format!("{other}{CA_ONLY_LINE}"), true),
        ] {
            assert_eq!(is_kept(&ca_pem, own.as_bytes()), expected, "{ca_pem}");
        }
    }
}
