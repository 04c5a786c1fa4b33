//! Logs in over a raw byte stream, for the sessions that sqlx cannot open.

use std::collections::BTreeMap;
use std::io;

use bytes::BytesMut;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use zeroize::Zeroizing;

use super::own_sessions;
use super::stream::Stream;

const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// The type codes of the server's authentication messages.
const AUTHENTICATED: u32 = 0;
const CLEAR_TEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// The user, password and database of a connection.
pub(crate) struct Login<'a> {
    pub user: &'a str,
    pub database: &'a str,
    pub application_name: &'a str,
    pub options: &'a str,
    pub password: Option<Zeroizing<String>>,
    /// If true, the password is never sent in clear text or as an MD5 hash.
    pub needs_scram: bool,
}

/// A session that is ready for its first query.
pub(crate) struct Started {
    pub socket: Box<dyn Stream>,
    /// The settings that the server has reported by itself, such as `TimeZone`.
    pub reported: BTreeMap<String, String>,
}

/// Why a login failed.
pub(crate) enum Failure {
    Io(io::Error),
    /// The fields of the server's error message.
    Refused(Vec<u8>),
    /// The server asks for a method of authentication that the login cannot use.
    Method,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Io(error)
    }
}

/// Logs in. With `replicates`, the session is one for logical replication.
pub(crate) async fn log_in(
    socket: Box<dyn Stream>,
    login: &Login<'_>,
    replicates: bool,
) -> Result<Started, Failure> {
    let mut parameters = vec![
        ("user", login.user),
        ("database", login.database),
        ("application_name", login.application_name),
        ("options", login.options),
    ];
    if replicates {
        parameters.push(("replication", "database"));
    }
    let (mut session, mut startup) = (Started { socket, reported: BTreeMap::new() }, BytesMut::new());
    frontend::startup_message(parameters, &mut startup)?;
    session.send(&startup).await?;
    match (session.authentication().await?, &login.password) {
        ((AUTHENTICATED, _), _) => {}
        ((SASL, _), Some(password)) => session.prove_password(password).await?,
        ((CLEAR_TEXT, _), Some(password)) if !login.needs_scram => session.send_password(password).await?,
        ((MD5, salt), Some(password)) if !login.needs_scram => {
            let salt = *salt.first_chunk::<4>().ok_or_else(malformed)?;
            session.send_password(&md5_hash(login.user.as_bytes(), password.as_bytes(), salt)).await?;
        }
        _ => return Err(Failure::Method),
    }
    session.read_until(b'Z').await?;
    // PostgreSQL does not count replication sessions.
    if !replicates {
        own_sessions::note(login.database);
    }
    Ok(session)
}

/// One field of an error message, such as `b'C'` for the SQLSTATE. Empty if the message lacks it.
pub(crate) fn field(fields: &[u8], tag: u8) -> String {
    let found = fields.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[tag]));
    String::from_utf8_lossy(found.unwrap_or_default()).into_owned()
}

impl Started {
    /// Ends the session, and waits until the server has closed the connection. The session's slot is free by then.
    pub(super) async fn end(&mut self) -> io::Result<()> {
        let mut message = BytesMut::new();
        frontend::terminate(&mut message);
        self.send(&message).await?;
        self.socket.read_to_end(&mut Vec::new()).await.map(drop)
    }

    async fn send_password(&mut self, password: &str) -> Result<(), Failure> {
        let mut message = BytesMut::new();
        frontend::password_message(password.as_bytes(), &mut message)?;
        self.send(&message).await?;
        self.expect(AUTHENTICATED).await.map(drop)
    }

    /// Runs the SCRAM-SHA-256 exchange, in which the server also proves that it knows the password.
    async fn prove_password(&mut self, password: &str) -> Result<(), Failure> {
        let mut scram = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
        let mut message = BytesMut::new();
        frontend::sasl_initial_response(SCRAM_SHA_256, scram.message(), &mut message)?;
        self.send(&message.split()).await?;
        scram.update(&self.expect(SASL_CONTINUE).await?)?;
        frontend::sasl_response(scram.message(), &mut message)?;
        self.send(&message).await?;
        scram.finish(&self.expect(SASL_FINAL).await?)?;
        self.expect(AUTHENTICATED).await.map(drop)
    }

    async fn expect(&mut self, kind: u32) -> Result<Vec<u8>, Failure> {
        match self.authentication().await? {
            (found, data) if found == kind => Ok(data),
            _ => Err(malformed()),
        }
    }

    /// Reads the next authentication message, and returns its type code and its data.
    async fn authentication(&mut self) -> Result<(u32, Vec<u8>), Failure> {
        let body = self.read_until(b'R').await?;
        let (kind, data) = body.split_first_chunk::<4>().ok_or_else(malformed)?;
        Ok((u32::from_be_bytes(*kind), data.to_vec()))
    }

    /// Returns the next message with the tag `wanted`. Reads no byte that follows it.
    async fn read_until(&mut self, wanted: u8) -> Result<Vec<u8>, Failure> {
        loop {
            let (tag, length) = (self.socket.read_u8().await?, self.socket.read_u32().await? as usize);
            if !(4..=MESSAGE_BYTES_MAX).contains(&length) {
                return Err(malformed());
            }
            let mut body = vec![0; length - 4];
            self.socket.read_exact(&mut body).await?;
            match tag {
                b'E' => return Err(Failure::Refused(body)),
                b'S' => {
                    let mut texts =
                        body.split(|byte| *byte == 0).map(|text| String::from_utf8_lossy(text).into_owned());
                    self.reported.extend(texts.next().zip(texts.next()));
                }
                _ if tag == wanted => return Ok(body),
                _ => {}
            }
        }
    }

    async fn send(&mut self, message: &[u8]) -> io::Result<()> {
        self.socket.write_all(message).await?;
        self.socket.flush().await
    }
}

fn malformed() -> Failure {
    Failure::Io(io::Error::new(io::ErrorKind::InvalidData, "the server does not answer as PostgreSQL does"))
}
