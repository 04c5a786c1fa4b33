//! The applier's database session. It sends a batch's values, runs the batch's script, and checks how many rows each
//! statement affected.

use bytes::BufMut;
use futures::TryStreamExt;
use reeve_proto::v1::ReplicaIdentity;
use sqlx::postgres::PgConnectOptions;
use sqlx::{Either, PgConnection};

use super::batch::Part;
use super::catalog::Catalog;
use super::statements::CHANGES;
use super::triggers::{Suspended, Triggers};
use super::{diverged, out_of_order};
use crate::backup::restore::search_path::SearchPath;
use crate::error::Error;
use crate::identifiers::ours;
use crate::online::login::{self, run};
use crate::online::position::Token;
use crate::server::capabilities::Capability;

const APPLICATION_NAME: &str = "reeve-apply";
/// Ends the session of an earlier applier. That session can outlive its broken connection, and still hold the lock on
/// the row that stores the position.
const END_EARLIER: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = session_user \
    AND application_name = current_setting('application_name') AND pid <> pg_backend_pid()";
const IS_REPLICA: &str = "SELECT current_setting('session_replication_role') = 'replica'";

/// Sequential scans are disabled, so that rows are found by index even if the statistics show the table as empty.
const PREPARE: &str = "SET temp_buffers = '32MB'; SET enable_seqscan = off; SET enable_bitmapscan = off; \
    CREATE TEMPORARY TABLE _reeve_changes (part integer, old text[], new text[], kept integer[]) ON COMMIT DELETE ROWS; \
    ALTER TABLE _reeve_changes ALTER old SET STORAGE EXTERNAL, ALTER new SET STORAGE EXTERNAL; \
    CREATE INDEX ON _reeve_changes (part)";

/// The header of `COPY`'s binary format: the signature, the flags and the length of the header extension.
const COPY_HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
const SEND_BYTES: usize = 256 << 10;
const TEXT_OID: u32 = 25;
const INTEGER_OID: u32 = 23;

pub(super) struct Writer {
    session: PgConnection,
    token: Token,
    path: SearchPath,
    triggers: Triggers,
    state: State,
    /// The source LSN that this writer stored in its last commit.
    pub position: u64,
}

enum State {
    Idle,
    /// A transaction is open, and holds uncommitted changes from the source.
    Applying(Suspended),
    /// A transaction is open, and the caller of [`Writer::lend`] is using it.
    Lent,
}

impl Writer {
    pub(super) async fn open(options: PgConnectOptions) -> Result<(Writer, Catalog), Error> {
        let mut session = login::connect_in_time_zone(&options.application_name(APPLICATION_NAME)).await?;
        let is_replica: bool = sqlx::query_scalar(IS_REPLICA).fetch_one(&mut session).await?;
        if !is_replica {
            return Err(Capability::ReplicationRole.missing("applying changes without firing triggers"));
        }
        run(&mut session, END_EARLIER.to_owned()).await?;
        let (token, position) = Token::take(&mut session).await?;
        let catalog = Catalog::read(&mut session).await?;
        let triggers = Triggers::read(&mut session).await?;
        let path = SearchPath::of_database(&mut session).await?;
        run(&mut session, PREPARE.to_owned()).await?;
        let writer = Writer { session, token, path, triggers, state: State::Idle, position };
        Ok((writer, catalog))
    }

    /// Runs the statements in `parts`. If `commit_at` is set, also stores that LSN and commits. The writer must not be
    /// used after an error.
    pub(super) async fn write(&mut self, parts: Vec<Part>, commit_at: Option<u64>) -> Result<(), Error> {
        let mut suspended = match (std::mem::replace(&mut self.state, State::Idle), commit_at) {
            (State::Lent, _) => return Err(out_of_order()),
            (State::Idle, Some(lsn)) if parts.is_empty() => {
                self.token.advance(&mut self.session, lsn).await?;
                self.position = lsn;
                return Ok(());
            }
            (State::Idle, _) => {
                self.token.begin(&mut self.session).await?;
                Suspended::default()
            }
            (State::Applying(suspended), _) => suspended,
        };
        if !parts.is_empty() {
            self.send_values(&parts).await?;
            self.run_script(&parts, &mut suspended, commit_at.is_none()).await?;
        }
        let Some(lsn) = commit_at else {
            self.state = State::Applying(suspended);
            return Ok(());
        };
        let commit = format!("{}; {}; COMMIT", suspended.into_script(), self.token.set_lsn(lsn));
        run(&mut self.session, commit).await?;
        self.position = lsn;
        Ok(())
    }

    pub(super) async fn lend(&mut self) -> Result<&mut PgConnection, Error> {
        if !matches!(self.state, State::Idle) {
            return Err(out_of_order());
        }
        self.state = State::Lent;
        self.token.begin(&mut self.session).await?;
        Ok(&mut self.session)
    }

    pub(super) async fn complete(&mut self, identities: &[ReplicaIdentity]) -> Result<(), Error> {
        if !matches!(self.state, State::Lent) {
            return Err(out_of_order());
        }
        self.token.complete(&mut self.session, identities).await?;
        self.state = State::Idle;
        Ok(())
    }

    pub(super) async fn commit(&mut self) -> Result<(), Error> {
        if !matches!(self.state, State::Lent) {
            return Err(out_of_order());
        }
        run(&mut self.session, "COMMIT".to_owned()).await?;
        self.state = State::Idle;
        Ok(())
    }

    pub(super) async fn roll_back(&mut self) -> Result<(), Error> {
        if matches!(self.state, State::Lent) {
            run(&mut self.session, "ROLLBACK".to_owned()).await?;
            self.state = State::Idle;
        }
        Ok(())
    }

    async fn send_values(&mut self, parts: &[Part]) -> Result<(), Error> {
        let statement = format!("COPY {CHANGES} FROM STDIN (FORMAT binary)");
        let mut copy = self.session.copy_in_raw(&statement).await?;
        let mut buffer = COPY_HEADER.to_vec();
        for (number, part) in parts.iter().enumerate() {
            let (keys, columns) = (part.table.key_fields.len(), part.table.columns.len());
            for change in &part.changes {
                // Write the number of fields, and then the length and value of the first field, `part`.
                buffer.put_i16(4);
                buffer.put_i32(4);
                buffer.put_i32(number as i32);
                for (values, count) in [(&change.old, keys), (&change.new, columns)] {
                    let Some(values) = values else {
                        buffer.put_i32(-1);
                        continue;
                    };
                    start_array(&mut buffer, TEXT_OID, count, values.0.len());
                    // Send the values in pieces, so that a large value does not make the buffer grow.
                    for piece in values.0.chunks(SEND_BYTES) {
                        buffer.put_slice(piece);
                        if buffer.len() >= SEND_BYTES {
                            copy.send(buffer.as_slice()).await?;
                            buffer.clear();
                        }
                    }
                }
                start_array(&mut buffer, INTEGER_OID, change.kept.len(), change.kept.len() * 8);
                for place in &change.kept {
                    buffer.put_i32(4);
                    buffer.put_i32(*place as i32);
                }
            }
        }
        buffer.put_i16(-1);
        copy.send(buffer.as_slice()).await?;
        copy.finish().await?;
        Ok(())
    }

    async fn run_script(
        &mut self,
        parts: &[Part],
        suspended: &mut Suspended,
        has_more: bool,
    ) -> Result<(), Error> {
        let (mut script, mut owners) = (String::new(), Vec::new());
        let mut schema = None;
        for part in parts {
            let table = &part.table.definition;
            let mut before = self.triggers.suspend(table.oid, suspended);
            if schema.replace(&table.schema) != Some(&table.schema) {
                before.push(self.path.set_for(&table.schema));
            }
            owners.extend(before.iter().map(|_| (&table.label, 0)));
            owners.push((&table.label, part.changes.len() as u64));
            for statement in before.iter().chain([&part.sql]) {
                script.push_str(statement);
                script.push_str(";\n");
            }
        }
        if has_more {
            script.push_str(&format!("TRUNCATE {CHANGES}"));
        }
        let mut results = sqlx::raw_sql(ours(script)).fetch_many(&mut self.session);
        for (table, expected) in owners {
            let hit = loop {
                match results.try_next().await.map_err(|error| rejected(table, error))? {
                    Some(Either::Left(result)) => break result.rows_affected(),
                    Some(Either::Right(_)) => {}
                    None => return Err(out_of_order()),
                }
            };
            if expected > 0 && hit != expected {
                let why =
                    format!("{expected} changes should have matched one row each, but matched {hit} rows");
                return Err(diverged(table, why));
            }
        }
        while results.try_next().await?.is_some() {}
        Ok(())
    }
}

/// Writes a field's length, and the header of a one-dimensional array whose elements take `bytes` in total.
fn start_array(buffer: &mut Vec<u8>, element_type: u32, count: usize, bytes: usize) {
    // In order: field length, number of dimensions, flags, element type, element count, lower bound.
    for number in [20 + bytes as u32, 1, 0, element_type, count as u32, 1] {
        buffer.put_u32(number);
    }
}

/// Converts an error from applying changes. PostgreSQL's own message is left out, because it may quote a value.
fn rejected(table: &str, error: sqlx::Error) -> Error {
    match Error::from(error) {
        error if error.code().starts_with("23") => {
            let code = error.code();
            diverged(table, format!("a constraint rejects a change (SQLSTATE {code})"))
        }
        error => error.of(format!("applying changes to table {table}")),
    }
}
