//! Creates a stream's slot, and reads the tables as they were at the point where the slot begins.
//!
//! It reads as the dump role, and with `COPY`: planning a query could run a function from a tenant's index.

use std::borrow::Cow;
use std::convert::Infallible;
use std::time::Duration;

use futures::TryStreamExt;
use serde_json::json;
use sqlx::{AssertSqlSafe, PgConnection};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::connection::{Connection, ROW_BYTES_MAX, row_too_large};
use super::envelope::{self, Batch, Change, Commit, RowWriter};
use super::pgoutput::{Malformed, Tuple};
use super::stream::Stream;
use super::table::{self, Table};
use super::value::SETTINGS;
use super::{APPLICATION_NAME, Stop};
use crate::backup::dump::Server;
use crate::backup::roles::DUMP_ROLE;
use crate::postgres::identifiers::{literal, quoted};
use crate::postgres::{Error, Instance, connect};

const BLOCKING_POLL: Duration = Duration::from_millis(100);
const IS_BLOCKING: &str =
    "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND $1 = ANY (pg_blocking_pids(pid)))";

/// Small tables first, since those are the ones that applications truncate.
const BY_SIZE: &str = "SELECT oid::bigint FROM pg_class WHERE relkind = 'r' ORDER BY relpages, oid";
/// The snapshot shows `pg_class` as it was, and the functions as it is. A rewritten table would look empty.
const IS_UNCHANGED: &str = "SELECT coalesce(oid = to_regclass($2) AND relfilenode = pg_relation_filenode(oid), false) \
    FROM pg_class WHERE oid = $1::oid";

/// Queues the whole snapshot. Its last batch has the slot's position.
pub(super) async fn read(stream: &Stream, batches: mpsc::Sender<Batch>) -> Result<(), Stop> {
    let mut exporter = Connection::open(stream.host(), stream.database()).await?;
    let (lsn, name) = exporter.create_slot(&stream.slot).await?;

    let options = Server::live(stream.host()).options(DUMP_ROLE, stream.database());
    let mut session = connect(&options.application_name(APPLICATION_NAME)).await?;
    // A policy that applied after all would then raise an error, and not hide rows.
    let mut begin = format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT {}; SET row_security = off",
        literal(&name)
    );
    for (name, value) in SETTINGS {
        begin += &format!("; SELECT set_config('{name}', '{value}', false)");
    }
    sqlx::raw_sql(AssertSqlSafe(begin)).execute(&mut session).await?;
    drop(exporter);
    let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()")
        .fetch_one(&mut session)
        .await?;

    let mut reader = Reader {
        stream,
        // The first transaction can commit at the slot's own LSN.
        commit: stream.origin.commit(lsn - 1, envelope::now(), None),
        number: 0,
        batch: Batch::default(),
        batches,
    };
    tokio::select! {
        read = reader.tables(&mut session) => read?,
        Err(error) = give_way(stream.host(), pid) => return Err(error.into()),
    }
    drop(session);
    reader.batch.position = lsn;
    reader.flush().await;
    Ok(())
}

/// Fails as soon as a migration, or anything else, waits for the snapshot's session. The application's writes would
/// queue after it.
async fn give_way(host: &Instance, pid: i32) -> Result<Infallible, Error> {
    loop {
        sleep(BLOCKING_POLL).await;
        let is_blocking: bool = sqlx::query_scalar(IS_BLOCKING).bind(pid).fetch_one(host).await?;
        if is_blocking {
            return Err(begins_again("a statement needed a lock that it held"));
        }
    }
}

fn begins_again(why: &str) -> Error {
    Error::retry("SNAPSHOT", format!("the snapshot begins again, because {why}"))
}

struct Reader<'a> {
    stream: &'a Stream,
    commit: Commit,
    number: u64,
    batch: Batch,
    batches: mpsc::Sender<Batch>,
}

impl Reader<'_> {
    async fn tables(&mut self, session: &mut PgConnection) -> Result<(), Error> {
        let stream = self.stream;
        let (order, selection) = (&stream.order, &stream.selection);
        let mut tables = Vec::new();
        for (table, is_published) in table::describe(session).await? {
            // Its transaction began before the event triggers existed.
            if is_published != table.problem.is_none() {
                return Err(begins_again(&format!("table {} was just created", table.name)));
            }
            tables.extend(selection.includes(&table).then_some(table));
        }
        let mut readable = Vec::new();
        for table in tables.iter().filter(|table| table.problem.is_none()) {
            readable.push((table, RowWriter::new(table, false, selection)?));
        }
        let by_size: Vec<i64> = sqlx::query_scalar(BY_SIZE).fetch_all(&mut *session).await?;
        readable.sort_by_cached_key(|(table, _)| by_size.iter().position(|id| *id == i64::from(table.id)));

        if order.generation > 1 {
            // Every attempt sends it, under one ID.
            let gap = stream.origin.commit(0, envelope::now(), None);
            self.batch.announce(&gap, 0, "gap", &json!({"reason": order.gap}));
        }
        self.announce(
            "snapshot_begin",
            &json!({"missing": selection.missing(tables.iter())}),
        );
        for table in &tables {
            self.announce("table", &json!({"table": table.to_json()}));
            if self.batch.is_full() {
                self.flush().await;
            }
        }
        let before = self.number;
        for (table, writer) in &readable {
            self.rows(session, table, writer).await?;
        }
        let rows = self.number - before;
        self.announce("snapshot_end", &json!({"rows": rows}));
        Ok(())
    }

    async fn rows(
        &mut self,
        session: &mut PgConnection,
        table: &Table,
        writer: &RowWriter,
    ) -> Result<(), Error> {
        let name = format!("{}.{}", quoted(&table.name.schema), quoted(&table.name.table));
        let lock = format!("SAVEPOINT one; LOCK TABLE ONLY {name} IN ACCESS SHARE MODE");
        let changed = || begins_again(&format!("table {} was altered or truncated", table.name));
        let locked = sqlx::raw_sql(AssertSqlSafe(lock)).execute(&mut *session).await;
        locked.map_err(|error| changed().of(Error::from(error)))?;
        let check = sqlx::query_scalar(IS_UNCHANGED)
            .bind(i64::from(table.id))
            .bind(&name);
        let is_unchanged: bool = check.fetch_one(&mut *session).await?;
        if !is_unchanged {
            return Err(changed());
        }

        let columns: Vec<String> = table.columns.iter().map(|column| quoted(&column.name)).collect();
        let copy = match columns.is_empty() {
            true => format!("COPY {name} TO STDOUT"),
            false => format!("COPY {name} ({}) TO STDOUT", columns.join(", ")),
        };
        let mut lines = session.copy_out_raw(&copy).await?;
        // PostgreSQL sends one message for each row.
        while let Some(line) = lines.try_next().await? {
            self.row(&line, columns.len(), writer)?;
            if self.batch.is_full() {
                self.flush().await;
            }
        }
        drop(lines);
        // Releases the table's lock.
        sqlx::raw_sql("ROLLBACK TO one; RELEASE one")
            .execute(&mut *session)
            .await?;
        Ok(())
    }

    fn row(&mut self, line: &[u8], columns: usize, writer: &RowWriter) -> Result<(), Error> {
        if line.len() > ROW_BYTES_MAX {
            return Err(row_too_large());
        }
        let line = str::from_utf8(line).ok().and_then(|line| line.strip_suffix('\n'));
        let fields: Vec<_> = line
            .ok_or(Malformed)?
            .split('\t')
            .take(columns)
            .map(unescape)
            .collect();
        let row = Tuple {
            values: fields.iter().map(Option::as_deref).collect(),
            unchanged: Vec::new(),
        };
        let change = Change {
            op: "r",
            after: Some(&row),
            ..Change::default()
        };
        self.number += 1;
        self.batch.add(&self.commit, self.number, writer, change)
    }

    fn announce(&mut self, event: &str, details: &serde_json::Value) {
        self.number += 1;
        self.batch.announce(&self.commit, self.number, event, details);
    }

    async fn flush(&mut self) {
        // The queue closes only when this is cancelled.
        let _ = self.batches.send(std::mem::take(&mut self.batch)).await;
    }
}

/// A field of `COPY`'s text format. `None` is NULL.
fn unescape(field: &str) -> Option<Cow<'_, str>> {
    if !field.contains('\\') {
        return Some(Cow::Borrowed(field));
    }
    let (mut text, mut characters) = (String::with_capacity(field.len()), field.chars());
    while let Some(character) = characters.next() {
        text.push(match character {
            '\\' => match characters.next()? {
                'N' => return None,
                'b' => '\x08',
                'f' => '\x0c',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'v' => '\x0b',
                other => other,
            },
            other => other,
        });
    }
    Some(Cow::Owned(text))
}
