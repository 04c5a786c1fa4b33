//! Passes a dump directly between the agent and the client that asked for an import or an export.
//!
//! The framing is described at `Transfer` in `backup_step.proto`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::select_all;
use futures::stream::{self, FuturesUnordered};
use reeve_database::backup::archive::Chunks;
use reeve_database::backup::dump::{self, QUOTE_ALL, dump_failed};
use reeve_database::progress::Progress;
use reeve_database::{Error, roles};
use reeve_host::TlsFiles;
use reeve_host::installation::listen;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_pki::Certificate;
use reeve_proto::v1::Transfer;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::{Services, profile};
use crate::steps::Context;

const FRAME_BYTES_MAX: usize = 1 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HANDSHAKES_MAX: usize = 32;

/// If `transfer.port` is set, only one transfer at a time can listen on it. That transfer holds this lock until its
/// client connects.
static FIXED_PORT: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// The step `export_database`. The client cannot receive the dump twice, so the step is never retried after a failure.
pub(super) async fn export(services: &Services, context: &Context<'_>, order: &Transfer) -> StepResult {
    let warnings = left_to_do(context).await?;
    let bytes = send(services, context, order).await.map_err(Error::for_good)?;
    Ok(Outcome::Done(Proof::of(format!("sent a dump of {bytes} bytes")).with_warnings(&warnings)))
}

/// Warnings that list what the user must do when restoring the export. For example, `pg_restore` applies the database's
/// settings only with `--create`.
pub(super) async fn left_to_do(context: &Context<'_>) -> Result<Vec<String>, Error> {
    let tenant = context.tenant;
    let mut warnings = Box::pin(profile::export_hints(context)).await?;
    let query = "SELECT string_agg(DISTINCT role::regrole::text, ', ') FROM pg_policy, unnest(polroles) AS role WHERE role <> 0";
    let server = context.hosting.server();
    let mut session = server.control(&server.database(&tenant.id)).await?;
    let roles: Option<String> = sqlx::query_scalar(query).fetch_one(&mut session).await?;
    warnings.extend(
        roles.map(|roles| {
            format!("policies name these roles, which must exist before pg_restore runs: {roles}")
        }),
    );
    Ok(warnings)
}

async fn send(services: &Services, context: &Context<'_>, order: &Transfer) -> Result<u64, Error> {
    let hosting = context.hosting;
    let database = &hosting.server().database(&context.tenant.id);
    roles::admit_dump(hosting.server(), database).await?;
    let mut client = Sender::new(accept(services, context, order).await?, context.progress);
    // Leave out the privileges. They refer to Reeve's roles, which do not exist on another server.
    let (pg_dump, stdout) =
        dump::start_with_publications(hosting.server(), database, &["--no-privileges", QUOTE_ALL])?;
    let mut archive = match dump::portable(stdout).await {
        Ok(archive) => archive,
        // The output may have ended early because pg_dump failed. If so, report pg_dump's error instead.
        Err(error) => return pg_dump.wait().await.map_err(dump_failed).and(Err(error)),
    };
    let mut frame = vec![0; FRAME_BYTES_MAX];
    while let length @ 1.. = archive.read(&mut frame).await? {
        client.send(&frame[..length]).await?;
    }
    pg_dump.wait().await.map_err(dump_failed)?;
    client.finish().await
}

/// Sends bytes to the client in frames.
pub(super) struct Sender<'a> {
    client: TlsStream<TcpStream>,
    progress: &'a Progress,
    sent: u64,
}

impl<'a> Sender<'a> {
    pub(super) fn new(client: TlsStream<TcpStream>, progress: &'a Progress) -> Sender<'a> {
        progress.begin("sending", 0, "bytes");
        Sender { client, progress, sent: 0 }
    }

    pub(super) async fn send(&mut self, bytes: &[u8]) -> Result<(), Error> {
        for frame in bytes.chunks(FRAME_BYTES_MAX) {
            self.client.write_u32(frame.len() as u32).await.map_err(cut)?;
            self.client.write_all(frame).await.map_err(cut)?;
            self.progress.advance(frame.len() as u64);
            self.sent += frame.len() as u64;
        }
        Ok(())
    }

    /// Sends the end marker, and returns the total number of bytes sent.
    pub(super) async fn finish(mut self) -> Result<u64, Error> {
        self.client.write_u32(0).await.map_err(cut)?;
        self.client.shutdown().await.map_err(cut)?;
        Ok(self.sent)
    }
}

/// Waits for the client, and returns its upload as a stream of chunks.
pub(super) async fn receive(
    services: &Services,
    context: &Context<'_>,
    order: &Transfer,
) -> Result<Chunks<'static>, Error> {
    let frames = stream::try_unfold(accept(services, context, order).await?, next_frame);
    Ok(frames.fuse().boxed())
}

async fn next_frame(
    mut client: TlsStream<TcpStream>,
) -> Result<Option<(Bytes, TlsStream<TcpStream>)>, Error> {
    let length = client.read_u32().await.map_err(cut)? as usize;
    if length > FRAME_BYTES_MAX {
        return Err(failed(format!("the client sent a frame of {length} bytes")));
    }
    if length == 0 {
        // The whole dump has arrived, so ignore an error from closing the connection.
        let _ = client.shutdown().await;
        return Ok(None);
    }
    let mut frame = vec![0; length];
    client.read_exact(&mut frame).await.map_err(cut)?;
    Ok(Some((frame.into(), client)))
}

/// Opens the transfer port, and waits up to a minute for the client to connect.
pub(crate) async fn accept(
    services: &Services,
    context: &Context<'_>,
    order: &Transfer,
) -> Result<TlsStream<TcpStream>, Error> {
    let settings = &services.transfer;
    let acceptor = acceptor(&settings.tls).map_err(|error| failed(format!("cannot set up TLS: {error}")))?;
    context.progress.note("waiting for the client");
    let _port = match settings.port {
        0 => None,
        _ => Some(FIXED_PORT.lock().await),
    };
    let listeners = bind(&settings.listen, settings.port).await;
    let (listeners, port) =
        listeners.map_err(|error| failed(format!("cannot listen on transfer.port: {error}")))?;
    context.progress.set_transfer_port(port);
    let client = tokio::time::timeout(CONNECT_TIMEOUT, wait_for(&order.client, &listeners, &acceptor)).await;
    context.progress.set_transfer_port(0);
    client.map_err(|_| {
        failed(format!(
            "the client did not connect to port {port} within a minute; if a firewall is in between, set transfer.port \
             in the agent's configuration and open that port"
        ))
    })
}

/// Listens on each of these addresses, using the same port for all.
async fn bind(addresses: &str, mut port: u16) -> io::Result<(Vec<TcpListener>, u16)> {
    let addresses = listen::addresses(addresses).replace('*', "::,0.0.0.0");
    let mut listeners = Vec::new();
    let mut failure = io::Error::other("postgres.listen is empty");
    for address in addresses.split(',') {
        // Some binds may fail: "::" may already cover the IPv4 addresses, or the host may lack IPv6. One listener is
        // enough.
        match TcpListener::bind((address, port)).await {
            Ok(listener) => {
                port = listener.local_addr()?.port();
                listeners.push(listener);
            }
            Err(error) => failure = error,
        }
    }
    if listeners.is_empty() { Err(failure) } else { Ok((listeners, port)) }
}

/// Returns the first connection whose certificate has the SPIFFE ID given in `client`. Drops all other connections.
async fn wait_for(client: &str, listeners: &[TcpListener], acceptor: &TlsAcceptor) -> TlsStream<TcpStream> {
    let mut handshakes = FuturesUnordered::new();
    loop {
        let next = select_all(listeners.iter().map(|listener| Box::pin(listener.accept())));
        tokio::select! {
            (accepted, ..) = next, if handshakes.len() < HANDSHAKES_MAX => match accepted {
                Ok((socket, _)) => handshakes.push(tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(socket))),
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            },
            Some(handshake) = handshakes.next() => {
                if let Ok(Ok(stream)) = handshake
                    && identity(&stream).as_deref() == Some(client)
                {
                    return stream;
                }
            }
        }
    }
}

fn identity(stream: &TlsStream<TcpStream>) -> Option<String> {
    let certificate = stream.get_ref().1.peer_certificates()?.first()?;
    Some(Certificate::read(certificate).ok()?.spiffe().ok()?.to_string())
}

/// Builds a TLS acceptor that presents PostgreSQL's certificate. It requires a client certificate from the cluster's
/// CA.
fn acceptor(files: &TlsFiles) -> anyhow::Result<TlsAcceptor> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_file_iter(&files.ca)?.flatten());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone()).build()?;
    let chain = CertificateDer::pem_file_iter(&files.cert)?.collect::<Result<_, _>>()?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(&files.key)?)?;
    // Send no session tickets. An uploading client never reads them, and closing a socket that has unread data resets
    // the connection.
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config).into())
}

fn cut(error: io::Error) -> Error {
    failed(format!("the connection to the client ended before the dump was complete: {error}"))
}

fn failed(why: String) -> Error {
    Error::permanent("TRANSFER", why)
}
