//! A logical replication connection, either to the agent's own server (as the admin account) or to another server. The
//! connection never runs a tenant's code.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use postgres_protocol::message::frontend;
use reeve_domain::group::replication::Lsn;
use reeve_storage::backup::wal::parse_lsn;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::APPLICATION_NAME;
use super::objects::PUBLICATIONS;
use super::pgoutput::{Input, Malformed};
use super::polling;
use super::value::SETTINGS;
use crate::error::Error;
use crate::marks;
use crate::server::Server;
use crate::server::capabilities::Capability;
pub(crate) use crate::server::startup::Login;
use crate::server::startup::{self, Failure};
use crate::server::stream::{self, Stream};

/// The maximum size of a row in text form. The limit bounds the agent's memory use.
pub const ROW_BYTES_MAX: usize = 64 << 20;
const READ_BYTES: usize = 128 << 10;
/// The size of the header before each message of `pgoutput`. The header holds a tag, two LSNs and a timestamp.
const DATA_HEADER: usize = 25;

/// A replication connection to one database.
pub struct Connection {
    socket: Box<dyn Stream>,
    buffer: BytesMut,
    /// How many bytes of an oversized message are still to be skipped.
    to_skip: usize,
    /// Whether the server supports failover slots, which PostgreSQL copies to the standbys.
    has_failover_slots: bool,
    /// The options for `pgoutput` that follow the protocol version.
    publications: String,
    /// The LSN of the last [`Connection::confirm`].
    confirmed: u64,
}

/// A message from the WAL sender.
pub enum Received {
    /// A message of `pgoutput`.
    Data(Bytes),
    /// Every transaction that committed before this LSN has been sent.
    Keepalive(u64),
    /// A row change in this relation was larger than [`ROW_BYTES_MAX`], and was skipped.
    TooLarge(u32),
}

impl Connection {
    /// Opens a connection for a change stream.
    pub async fn open(server: &Server, database: &str) -> Result<Connection, Error> {
        let mut connection = Connection::as_account(server, database).await?;
        connection.has_failover_slots = server.capabilities().has(Capability::FailoverSlots);
        connection.publications = match polling::is_used(server) {
            true => format!("publication_names '{}', messages 'true'", polling::PUBLICATION),
            false => format!("publication_names '{}'", PUBLICATIONS.join(",")),
        };
        Ok(connection)
    }

    /// Connects as the admin account, without choosing a publication.
    pub(crate) async fn as_account(server: &Server, database: &str) -> Result<Connection, Error> {
        let connector = server.connector();
        server.capabilities().require(Capability::Replication, "logical decoding")?;
        let socket = stream::open(connector).await.map_err(lost)?;
        let options = server
            .admin_settings()
            .with(SETTINGS)
            // A slow sink must not end the session.
            .with([("wal_sender_timeout", "0")])
            .text();
        let login = Login {
            user: &connector.account,
            database,
            application_name: &marks::marked(APPLICATION_NAME),
            options: &options,
            password: connector.password_of(&connector.account),
            // A provider's `md5` rule asks for an MD5 hash if the account's password is stored as one. The agent's
            // other sessions answer that request too, over the same verified TLS.
            needs_scram: !server.is_external(),
        };
        Connection::log_in(socket, login).await
    }

    /// Runs a query in an ordinary session of the admin account, and returns its last row. The session overrides none
    /// of the server's formats.
    pub(crate) async fn query_once(server: &Server, sql: &str) -> Result<Vec<String>, Error> {
        let connector = server.connector();
        let socket = stream::open(connector).await.map_err(lost)?;
        let login = Login {
            user: &connector.account,
            database: "postgres",
            application_name: "reeve-query",
            options: "-c statement_timeout=0 -c idle_session_timeout=0",
            password: connector.password_of(&connector.account),
            needs_scram: !server.is_external(),
        };
        Connection::last_row(socket, login, sql).await
    }

    /// Like [`Connection::query_once`], with any login.
    pub(crate) async fn last_row(
        socket: Box<dyn Stream>,
        login: Login<'_>,
        sql: &str,
    ) -> Result<Vec<String>, Error> {
        let mut connection = Connection::start_up(socket, login, false).await?;
        let row = connection.query(sql, b'Z').await?;
        connection.terminate().await?;
        let values = Input(&row).row()?;
        Ok(values.into_iter().map(|value| value.unwrap_or_default().to_owned()).collect())
    }

    async fn terminate(&mut self) -> Result<(), Error> {
        let mut message = BytesMut::new();
        frontend::terminate(&mut message);
        self.send(&message).await
    }

    pub(crate) async fn log_in(socket: Box<dyn Stream>, login: Login<'_>) -> Result<Connection, Error> {
        Connection::start_up(socket, login, true).await
    }

    async fn start_up(
        socket: Box<dyn Stream>,
        login: Login<'_>,
        replicates: bool,
    ) -> Result<Connection, Error> {
        let started = startup::log_in(socket, &login, replicates).await.map_err(|failure| match failure {
            Failure::Io(error) => lost(error),
            Failure::Refused(fields) => refusal(&fields),
            Failure::Method => wrong_method(login.needs_scram),
        })?;
        Ok(Connection {
            socket: started.socket,
            buffer: BytesMut::new(),
            to_skip: 0,
            has_failover_slots: false,
            publications: String::new(),
            confirmed: 0,
        })
    }

    /// Makes [`Connection::start`] read from `publication`, which was created for a tenant move.
    ///
    /// A move waits for a transaction that holds only a logical decoding message. PostgreSQL 15 and later skip such a
    /// transaction unless they are asked for messages. PostgreSQL 13 has no such option.
    pub(crate) async fn use_for_move(&mut self, publication: &str) -> Result<(), Error> {
        let row = self.query("SHOW server_version_num", b'Z').await?;
        let [Some(version)] = Input(&row).row()?[..] else {
            return Err(Malformed.into());
        };
        let messages = match version.parse::<u32>().map_err(|_| Malformed)? {
            ..150_000 => "",
            _ => ", messages 'true'",
        };
        self.publications = format!("publication_names '{publication}'{messages}");
        Ok(())
    }

    /// Runs a statement or a replication command, and discards its rows.
    pub(crate) async fn execute(&mut self, sql: &str) -> Result<(), Error> {
        self.query(sql, b'Z').await.map(drop)
    }

    /// Creates a slot. Returns its start LSN, and the name of a snapshot at that LSN. The snapshot can be imported only
    /// until this connection's next command.
    ///
    /// Before creating the slot, PostgreSQL waits for every open transaction that has written data to end. A temporary
    /// slot is dropped when the connection closes.
    pub async fn create_slot(&mut self, slot: &str, is_temporary: bool) -> Result<(u64, String), Error> {
        // Versions before 15 do not accept options in parentheses.
        let (kind, options) = match (is_temporary, self.has_failover_slots) {
            (true, _) => ("TEMPORARY", "EXPORT_SNAPSHOT"),
            (false, true) => ("", "(SNAPSHOT 'export', FAILOVER)"),
            (false, false) => ("", "EXPORT_SNAPSHOT"),
        };
        let create = format!("CREATE_REPLICATION_SLOT \"{slot}\" {kind} LOGICAL pgoutput {options}");
        let row = self.query(&create, b'Z').await?;
        match Input(&row).row()?[..] {
            [_, Some(lsn), Some(snapshot), _] => Ok((parse_lsn(lsn).ok_or(Malformed)?, snapshot.to_owned())),
            _ => Err(Malformed.into()),
        }
    }

    /// Lets standbys copy a slot that was created by release 0.2. Does nothing if the server has no failover slots.
    pub async fn enable_failover(&mut self, slot: &str) -> Result<(), Error> {
        if self.has_failover_slots {
            let alter = format!("ALTER_REPLICATION_SLOT \"{slot}\" (FAILOVER)");
            self.query(&alter, b'Z').await?;
        }
        Ok(())
    }

    /// The server's system identifier and timeline. A promotion begins another timeline.
    pub async fn identify(&mut self) -> Result<(String, u32), Error> {
        let row = self.query("IDENTIFY_SYSTEM", b'Z').await?;
        match Input(&row).row()?[..] {
            [Some(system), Some(timeline), ..] => {
                Ok((system.to_owned(), timeline.parse().map_err(|_| Malformed)?))
            }
            _ => Err(Malformed.into()),
        }
    }

    /// The LSN at which `timeline` diverged from the `earlier` timeline. `None` if `timeline` does not descend from
    /// `earlier`.
    pub async fn fork(&mut self, timeline: u32, earlier: u32) -> Result<Option<u64>, Error> {
        let row = self.query(&format!("TIMELINE_HISTORY {timeline}"), b'Z').await?;
        let [_, Some(history)] = Input(&row).row()?[..] else {
            return Err(Malformed.into());
        };
        let start = format!("{earlier}\t");
        let line = history.lines().find_map(|line| line.strip_prefix(&start));
        Ok(line.and_then(|rest| parse_lsn(rest.split('\t').next()?)))
    }

    /// Asks for the transactions that commit at or after `lsn`.
    pub async fn start(&mut self, slot: &str, lsn: u64) -> Result<(), Error> {
        let start = format!(
            "START_REPLICATION SLOT \"{slot}\" LOGICAL {} (proto_version '1', {})",
            Lsn(lsn),
            self.publications
        );
        self.query(&start, b'W').await.map(drop)
    }

    /// Takes the next message from the buffer that [`Connection::read`] fills. Does not wait.
    pub fn buffered(&mut self) -> Result<Option<Received>, Error> {
        loop {
            let skipped = self.to_skip.min(self.buffer.len());
            self.buffer.advance(skipped);
            self.to_skip -= skipped;
            if let Some(length) = self.next_length().filter(|length| *length > ROW_BYTES_MAX) {
                // Only a logical decoding message (tag `M`) or a row change can be this large. In a row change, the
                // relation's OID follows the tag.
                let start = self.buffer.get(5 + DATA_HEADER..);
                let Some(&[tag, relation @ ..]) = start.and_then(<[u8]>::first_chunk::<5>) else {
                    return Ok(None);
                };
                self.to_skip = 5 + length;
                if tag == b'M' {
                    continue;
                }
                return Ok(Some(Received::TooLarge(u32::from_be_bytes(relation))));
            }
            let Some((tag, body)) = self.frame()? else {
                return Ok(None);
            };
            match (tag, body.first()) {
                (b'd', Some(b'w')) if body.len() > DATA_HEADER => {
                    return Ok(Some(Received::Data(body.slice(DATA_HEADER..))));
                }
                (b'd', Some(b'k')) => return Ok(Some(Received::Keepalive(Input(&body[1..]).u64()?))),
                // A notice, or a setting's new value.
                (b'N' | b'S', _) => {}
                (b'c' | b'C', _) => return Err(lost(io::ErrorKind::UnexpectedEof.into())),
                _ => return Err(Malformed.into()),
            }
        }
    }

    /// Waits for more bytes. No bytes are lost if the future is cancelled.
    pub async fn read(&mut self) -> Result<(), Error> {
        self.buffer.reserve(READ_BYTES);
        match self.socket.read_buf(&mut self.buffer).await.map_err(lost)? {
            0 => Err(lost(io::ErrorKind::UnexpectedEof.into())),
            _ => Ok(()),
        }
    }

    /// Lets the slot release the WAL before `lsn`.
    pub async fn confirm(&mut self, lsn: u64) -> Result<(), Error> {
        self.confirmed = lsn;
        self.send_status(false).await
    }

    /// Asks the server to send a [`Received::Keepalive`] at once. The request does not advance the confirmed LSN.
    pub async fn request_keepalive(&mut self) -> Result<(), Error> {
        self.send_status(true).await
    }

    async fn send_status(&mut self, wants_reply: bool) -> Result<(), Error> {
        let (lsn, reply) = (self.confirmed.to_be_bytes(), [u8::from(wants_reply)]);
        // The written, flushed and applied LSNs, and a zero timestamp.
        let parts: [&[u8]; 6] = [b"d\0\0\0\x26r", &lsn, &lsn, &lsn, &[0; 8], &reply];
        self.send(&parts.concat()).await
    }

    async fn query(&mut self, sql: &str, until: u8) -> Result<Bytes, Error> {
        let mut query = BytesMut::new();
        frontend::query(sql, &mut query).map_err(lost)?;
        self.send(&query).await?;
        self.read_until(until).await
    }

    async fn send(&mut self, message: &[u8]) -> Result<(), Error> {
        self.socket.write_all(message).await.map_err(lost)?;
        self.socket.flush().await.map_err(lost)
    }

    /// Reads up to the message with the tag `until`, and returns the last row before it.
    async fn read_until(&mut self, until: u8) -> Result<Bytes, Error> {
        let mut row = Bytes::new();
        loop {
            match self.frame()? {
                Some((tag, _)) if tag == until => return Ok(row),
                Some((b'D', body)) => row = body,
                Some(_) => {}
                None => self.read().await?,
            }
        }
    }

    /// The length of the next message's body, which follows a tag and a four-byte length.
    fn next_length(&self) -> Option<usize> {
        let [_, length @ ..] = self.buffer.first_chunk::<5>()?;
        Some((u32::from_be_bytes(*length) as usize).saturating_sub(4))
    }

    fn frame(&mut self) -> Result<Option<(u8, Bytes)>, Error> {
        let Some(length) = self.next_length().filter(|length| self.buffer.len() >= 5 + length) else {
            return Ok(None);
        };
        let tag = self.buffer[0];
        self.buffer.advance(5);
        let body = self.buffer.split_to(length).freeze();
        match tag {
            b'E' => Err(refusal(&body)),
            _ => Ok(Some((tag, body))),
        }
    }
}

pub fn row_too_large() -> Error {
    let why = format!(
        "a row is larger than {} MiB as text; shorten it and run `reeve cdc resnapshot`",
        ROW_BYTES_MAX >> 20
    );
    Error::permanent("ROW_TOO_LARGE", why)
}

/// Converts a server error. Only the SQLSTATE is kept, because the server's message may quote a value from a row.
fn refusal(fields: &[u8]) -> Error {
    let code = startup::field(fields, b'C');
    let advice = match code.as_str() {
        "53400" => "it has no free replication slot; raise max_replication_slots",
        "53300" => "it has no free connection; raise max_wal_senders, or the database's connection limit",
        _ => "see its log",
    };
    let why = format!("PostgreSQL ended the replication session with SQLSTATE {code}: {advice}");
    Error::retry(&code, why)
}

fn wrong_method(needs_scram: bool) -> Error {
    let methods = match needs_scram {
        true => "peer or scram-sha-256",
        false => "trust, peer, a certificate or the given password",
    };
    let why = format!(
        "a replication connection can authenticate only with {methods}, but the server asks for another method; change \
         its pg_hba.conf"
    );
    Error::permanent("CONNECTION", why)
}

fn lost(error: io::Error) -> Error {
    Error::retry("CONNECTION", format!("the replication connection to PostgreSQL failed: {error}"))
}

impl From<Malformed> for Error {
    fn from(malformed: Malformed) -> Error {
        Error::permanent("PROTOCOL", malformed)
    }
}
