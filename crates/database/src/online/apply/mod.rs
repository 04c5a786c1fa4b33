//! Applies a source's changes to the copy (a move's target database), a batch at a time.
//!
//! ```text
//! pgoutput ─► batch (merges the changes of each row: changes) ─► writer ─► COPY into a temporary table
//!                                                                       └► one script (statements) for all tables
//! ```
//! Writing a batch takes a few round trips, regardless of the number of tables. Meanwhile, the next batch is filled.
//! Values travel only as `COPY` data, so they never appear in a statement log.

mod batch;
mod catalog;
mod changes;
mod statements;
mod triggers;
mod writer;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use reeve_proto::v1::ReplicaIdentity;
use sqlx::PgConnection;
use sqlx::postgres::PgConnectOptions;
use tokio::task::JoinSet;

use self::batch::Batch;
use self::catalog::{Catalog, Table};
pub use self::triggers::{Suspended, suspend_triggers};
use self::writer::Writer;
use super::login::run;
use super::position::SCHEMA;
use crate::cdc::pgoutput::{self, Malformed, Message};
use crate::error::Error;

/// The error code for a change that cannot be applied because the copy's rows differ from the source's.
pub const DIVERGED: &str = "COPY_DIVERGED";

/// A batch is written once it takes this much memory. One batch fills while another is being written.
const BATCH_BYTES: usize = 16 << 20;

/// Applies the source's changes to a copy. Only one applier can write to a copy at a time. After an error, open a new
/// applier.
pub struct Applier {
    catalog: Catalog,
    /// The tables, by their OID on the source.
    tables: HashMap<u32, Arc<Table>>,
    batch: Batch,
    /// `None` while a batch is being written, and after an error.
    writer: Option<Writer>,
    writing: JoinSet<Result<Writer, Error>>,
    source: Transaction,
    /// The end LSN of the last transaction that was pushed.
    received: u64,
    stored: u64,
    rows: u64,
}

/// How the applier treats the source transaction that it is currently receiving.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Transaction {
    None,
    Applied,
    /// The copy already has this transaction.
    Skipped,
}

impl Applier {
    /// Opens the copy for writing, and locks out any earlier applier. If the copy was marked as complete, that mark is
    /// removed.
    pub async fn open(options: PgConnectOptions) -> Result<Applier, Error> {
        let (writer, catalog) = Writer::open(options).await?;
        Ok(Applier {
            catalog,
            tables: HashMap::new(),
            batch: Batch::default(),
            received: writer.position,
            stored: writer.position,
            writer: Some(writer),
            writing: JoinSet::new(),
            source: Transaction::None,
            rows: 0,
        })
    }

    /// The source's LSN up to which changes are durably stored in the copy.
    pub fn position(&self) -> u64 {
        self.stored
    }

    /// The number of inserts, updates and deletes that this applier has received.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    pub fn is_between_transactions(&self) -> bool {
        self.source == Transaction::None
    }

    /// Accepts one `pgoutput` message. If the call is cancelled while it waits, the message is still applied.
    pub async fn push(&mut self, message: Bytes) -> Result<(), Error> {
        let taken = self.take(&message);
        drop(message);
        taken.inspect_err(|_| {
            self.writer = None;
            self.writing = JoinSet::new();
        })?;
        let bytes = self.batch.bytes();
        if bytes >= BATCH_BYTES {
            self.start_writing(None).await?;
        }
        // The batch has a very large row. Wait until it is written, because the next message may be as large.
        if bytes >= BATCH_BYTES * 3 / 2 {
            self.idle_writer().await?;
        }
        Ok(())
    }

    /// Commits the pushed changes, and returns the stored position. Does nothing in the middle of a source transaction.
    ///
    /// The caller must have pushed every transaction that committed before `reached_lsn`. Cancelling the call loses
    /// nothing.
    pub async fn flush(&mut self, reached_lsn: u64) -> Result<u64, Error> {
        if self.is_between_transactions() {
            self.received = self.received.max(reached_lsn);
            if self.received > self.stored {
                self.start_writing(Some(self.received)).await?;
                self.idle_writer().await?;
            }
        }
        Ok(self.stored)
    }

    /// Flushes, and then opens a transaction for data that logical decoding omits, such as sequences. The caller must
    /// end the transaction with [`Applier::complete`], [`Applier::commit`] or [`Applier::roll_back`].
    pub async fn begin(&mut self) -> Result<&mut PgConnection, Error> {
        if !self.is_between_transactions() {
            return Err(out_of_order());
        }
        self.flush(0).await?;
        self.idle_writer().await?.lend().await
    }

    /// Marks the copy as complete, and commits. `identities` are the original replica identities of the tables whose
    /// identity the move changed. They are saved in the copy, so that they can be restored before the copy is used.
    pub async fn complete(&mut self, identities: &[ReplicaIdentity]) -> Result<(), Error> {
        self.idle_writer().await?.complete(identities).await
    }

    /// Commits the transaction that [`Applier::begin`] opened. The copy stays incomplete.
    pub async fn commit(&mut self) -> Result<(), Error> {
        self.idle_writer().await?.commit().await
    }

    /// Rolls back the transaction that [`Applier::begin`] opened, if there is one.
    pub async fn roll_back(&mut self) -> Result<(), Error> {
        self.idle_writer().await?.roll_back().await
    }

    fn take(&mut self, message: &[u8]) -> Result<(), Error> {
        let table = |id: u32| self.tables.get(&id).ok_or(Malformed);
        match (pgoutput::decode(message)?, self.source) {
            (Message::Marker(_) | Message::Other, _) => {}
            (Message::Relation(relation), _) => {
                let described = self.catalog.table(&relation)?;
                self.batch.close_table(relation.id);
                self.tables.insert(relation.id, Arc::new(described));
            }
            (Message::Begin { commit_lsn, .. }, Transaction::None) => {
                self.source = match commit_lsn < self.received {
                    true => Transaction::Skipped,
                    false => Transaction::Applied,
                };
            }
            (Message::Begin { .. }, _) | (_, Transaction::None) => return Err(out_of_order()),
            (Message::Commit { end_lsn }, _) => {
                self.source = Transaction::None;
                self.received = self.received.max(end_lsn);
            }
            (_, Transaction::Skipped) => {}
            (Message::Truncate(ids), _) => {
                let tables: Result<Vec<_>, _> = ids.into_iter().map(table).collect();
                self.batch.truncate(&tables?);
            }
            (Message::Insert { relation, new }, _) => {
                self.batch.change(table(relation)?, None, Some(&new))?;
                self.rows += 1;
            }
            (Message::Update { relation, old, new }, _) => {
                let old = old.as_ref().unwrap_or(&new);
                self.batch.change(table(relation)?, Some(old), Some(&new))?;
                self.rows += 1;
            }
            (Message::Delete { relation, old }, _) => {
                self.batch.change(table(relation)?, Some(&old), None)?;
                self.rows += 1;
            }
        }
        Ok(())
    }

    /// Waits until the writer is idle, and hands it the batch. If `commit_at` is set, the writer also commits.
    async fn start_writing(&mut self, commit_at: Option<u64>) -> Result<(), Error> {
        self.idle_writer().await?;
        let mut writer = self.writer.take().ok_or_else(stopped)?;
        let script = std::mem::take(&mut self.batch).into_script();
        self.writing.spawn(async move { writer.write(script, commit_at).await.map(|()| writer) });
        Ok(())
    }

    async fn idle_writer(&mut self) -> Result<&mut Writer, Error> {
        if let Some(written) = self.writing.join_next().await {
            let writer = written.map_err(|_| stopped())??;
            self.stored = writer.position;
            self.writer = Some(writer);
        }
        self.writer.as_mut().ok_or_else(stopped)
    }
}

/// Creates an empty staging table for a materialized view's rows, and returns its name. The view is filled from that
/// table before the copy is used. `view` must be schema-qualified and quoted.
pub async fn stage_view(session: &mut PgConnection, view: &str) -> Result<String, Error> {
    let oid =
        sqlx::query_scalar("SELECT $1::pg_catalog.regclass::pg_catalog.oid::pg_catalog.int8").bind(view);
    let oid: i64 = oid.fetch_one(&mut *session).await?;
    let table = format!("{SCHEMA}.view_{oid}");
    run(session, format!("DROP TABLE IF EXISTS {table}; CREATE TABLE {table} (LIKE {view})")).await?;
    Ok(table)
}

fn out_of_order() -> Error {
    Error::retry("CONNECTION", "only part of a transaction arrived from the source")
}

fn stopped() -> Error {
    Error::retry("CONNECTION", "applying changes has stopped after an error")
}

fn diverged(table: &str, why: impl std::fmt::Display) -> Error {
    let message = format!("the copy of table {table} differs from the source: {why}");
    Error::permanent(DIVERGED, message)
}
