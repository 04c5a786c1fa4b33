//! Sends a startup packet to test whether the HBA rules admit a connection.
//!
//! No password is sent: PostgreSQL applies the rules before it asks for one.

use std::net::IpAddr;
use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;
use reeve_database::Error;
use reeve_database::identifiers::{Ident, RoleSuffix};
use reeve_domain::TenantId;
use reeve_pki::server_ca::Verify;
use reeve_pki::server_tls;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::audit_log::probes;
use crate::installation::settings::HostSettings;

/// The parameters of one connection probe.
#[derive(Clone, Debug)]
pub struct HbaProbe {
    pub host: String,
    pub port: u16,
    pub ca: std::path::PathBuf,
    pub verify: Verify,
    /// The name to expect in the server's certificate, if it is not `host`.
    pub certified_name: Option<String>,
    pub user: String,
    pub database: String,
    pub replication: Option<&'static str>,
    pub tls: bool,
}

/// How PostgreSQL responded to the probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HbaProbeResult {
    /// The rules admit the connection, and PostgreSQL asks for a password.
    AsksForPassword,
    /// The rules admit the connection without a password.
    Admitted,
    /// PostgreSQL rejects the connection with this SQLSTATE.
    Refused(String),
}

const TIMEOUT: Duration = Duration::from_secs(5);
const TLS_ALERT: u8 = 21;
const ANSWER_BYTES_MAX: usize = 64 << 10;

impl HbaProbe {
    /// A probe that connects to the tenant's database as the tenant's role `_a`, over TLS. `HbaRules::probe` also
    /// suits a taken-over server.
    pub fn at(settings: &HostSettings, tenant: &TenantId) -> HbaProbe {
        HbaProbe {
            host: settings.own_host().to_owned(),
            port: settings.port,
            ca: settings.tls.ca.clone(),
            verify: Verify::Full,
            certified_name: None,
            user: Ident::role(tenant, RoleSuffix::A).as_str().to_owned(),
            database: Ident::of(tenant).as_str().to_owned(),
            replication: None,
            tls: true,
        }
    }

    /// Runs the probe once.
    pub async fn go(&self) -> Result<HbaProbeResult, Error> {
        let closed = || Error::retry("KNOCK", "PostgreSQL closed the connection");
        self.response().await?.ok_or_else(closed)
    }

    /// Like [`HbaProbe::go`], but returns `None` if the connection was closed without an answer.
    pub async fn response(&self) -> Result<Option<HbaProbeResult>, Error> {
        match tokio::time::timeout(TIMEOUT, self.connect()).await {
            Ok(response) => response,
            Err(_) => Err(Error::retry("KNOCK", "PostgreSQL did not answer the connection probe")),
        }
    }

    async fn connect(&self) -> Result<Option<HbaProbeResult>, Error> {
        let mut socket = TcpStream::connect((self.host.as_str(), self.port)).await?;
        probes::note_probe(socket.local_addr()?);
        // The messages are tiny, and Nagle's algorithm would add 40 ms to each probe.
        socket.set_nodelay(true)?;
        if !self.tls {
            return self.send_startup(socket).await;
        }
        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        socket.write_all(&request).await?;
        if socket.read_u8().await? != b'S' {
            return Err(Error::permanent("TLS", "the server offers no TLS"));
        }
        let host = self.certified_name.as_ref().unwrap_or(&self.host);
        let name = match host.parse::<IpAddr>() {
            Ok(address) => ServerName::from(address),
            Err(_) => ServerName::try_from(host.clone())
                .map_err(|_| Error::permanent("TLS", "postgres.listen is not a valid host name"))?,
        };
        let connector = std::fs::read(&self.ca)
            .and_then(|pem| server_tls::connector(&pem, self.verify))
            .map_err(|error| Error::permanent("TLS", format!("cannot load the root certificate: {error}")))?;
        self.send_startup(connector.connect(name, socket).await?).await
    }

    async fn send_startup<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        mut socket: S,
    ) -> Result<Option<HbaProbeResult>, Error> {
        let mut parameters = vec![("user", self.user.as_str()), ("database", self.database.as_str())];
        parameters.extend(self.replication.map(|kind| ("replication", kind)));
        let mut hello = BytesMut::new();
        frontend::startup_message(parameters, &mut hello)?;
        socket.write_all(&hello).await?;
        let mut received = BytesMut::new();
        loop {
            let read = match socket.read_buf(&mut received).await {
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => 0,
                read => read?,
            };
            // A TLS listener responds to plain text with a TLS alert, which is not a PostgreSQL message.
            if read == 0 || received.len() > ANSWER_BYTES_MAX || received.first() == Some(&TLS_ALERT) {
                return Ok(None);
            }
            match Message::parse(&mut received)? {
                None => {}
                Some(Message::AuthenticationOk) => return Ok(Some(HbaProbeResult::Admitted)),
                Some(Message::ErrorResponse(body)) => {
                    return Ok(Some(HbaProbeResult::Refused(sqlstate(&body))));
                }
                Some(_) => {
                    // Close cleanly, so that PostgreSQL logs no broken connection. The result is already known.
                    let _ = socket.shutdown().await;
                    return Ok(Some(HbaProbeResult::AsksForPassword));
                }
            }
        }
    }
}

fn sqlstate(body: &postgres_protocol::message::backend::ErrorResponseBody) -> String {
    use fallible_iterator::FallibleIterator;
    let mut fields = body.fields();
    while let Ok(Some(field)) = fields.next() {
        if field.type_() == b'C' {
            return String::from_utf8_lossy(field.value_bytes()).into_owned();
        }
    }
    String::new()
}
