//! Creates a slot, and reads a stream's tables as they were at the point where the slot begins.
//!
//! The tables are read as the dump role, with `COPY` rather than `SELECT`. An index may use a tenant's function, and
//! planning a `SELECT` could run that function.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use reeve_database::cdc::connection::{Connection, ROW_BYTES_MAX, row_too_large};
use reeve_database::cdc::envelope::{self, Batch, Change, Commit, EditStage, RowWriter};
use reeve_database::cdc::pgoutput::{Malformed, Tuple};
use reeve_database::cdc::table::Table;
use reeve_database::cdc::value::SETTINGS;
use reeve_database::cdc::{APPLICATION_NAME, Stop, objects, polling, slots};
use reeve_database::identifiers::{literal, quoted};
use reeve_database::roles::{DUMP_ROLE, admit_dump_in};
use reeve_database::server::connect;
use reeve_database::{Error, Server};
use reeve_host::streams::FirstSnapshot;
use serde_json::json;
use sqlx::{AssertSqlSafe, PgConnection};
use tokio::sync::{SemaphorePermit, mpsc};
use tokio::time::sleep;

use super::runner::SNAPSHOTS_MAX;
use super::stream::Stream;

const BLOCKING_POLL: Duration = Duration::from_millis(100);
const MIGRATION_POLL: Duration = Duration::from_secs(1);
const IS_BLOCKING: &str =
    "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND $1 = ANY (pg_blocking_pids(pid)))";

/// Describes up to three sessions that block the session with the pid `$1`. If `$1` is NULL, the blocked session is
/// the session that holds the slot `$2`.
/// A prepared transaction has the pid 0.
const BLOCKERS: &str = "SELECT CASE pid WHEN 0 THEN 'a prepared transaction' \
        ELSE format('session %s of role %s in database %s, whose transaction has been open for %s s', \
            pid, usename, datname, extract(epoch FROM now() - xact_start)::bigint) END \
    FROM unnest(pg_blocking_pids(coalesce($1, (SELECT active_pid FROM pg_replication_slots WHERE slot_name = $2)))) AS pid \
        LEFT JOIN pg_stat_activity USING (pid) LIMIT 3";

/// Lists the tables in reading order, smallest first. Applications tend to truncate small tables, and the snapshot
/// must restart if a table is truncated before it has been read.
const BY_SIZE: &str = "SELECT oid::bigint FROM pg_class WHERE relkind = 'r' ORDER BY relpages, oid";
/// Whether a table has not been altered or rewritten since the snapshot. The query compares catalog rows, which show
/// the state at the snapshot, with the results of catalog functions, which show the current state.
///
/// A changed table must not be read. A rewritten table would look empty. A column that was given another column's name
/// would be read under the wrong masking rule.
const IS_UNCHANGED: &str = "SELECT coalesce(oid = to_regclass($2) AND relfilenode = pg_relation_filenode(oid), false) \
        AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = $1::oid AND attnum > 0 AND attname::text IS DISTINCT FROM \
            (pg_identify_object_as_address('pg_class'::regclass, attrelid, attnum)).object_names[3]) \
    FROM pg_class WHERE oid = $1::oid";

/// Queues the whole snapshot, whose last batch carries its position. Creates the stream's slot, unless a new tenant's
/// onboarding has created it and opened the snapshot `first`.
pub(super) async fn read(
    stream: &Stream,
    first: Option<Arc<FirstSnapshot>>,
    batches: mpsc::Sender<Batch>,
) -> Result<(), Stop> {
    let (mut exporter, mut session, mut reader) = match first {
        Some(first) => begin_first(stream, &first, batches).await?,
        None => begin(stream, &stream.slot, false, batches).await?,
    };
    if let Some(timelines) = stream.context.continuity.timelines() {
        let mut admin = stream.server().control(stream.database()).await?;
        let start = stream.start(&mut admin, &mut exporter);
        timelines.begin(start, reader.lsn).await?;
    }
    drop(exporter);
    let pid = reader.pid;
    tokio::select! {
        read = reader.all_tables(&mut session) => read?,
        Err(error) = give_way(stream.server(), pid) => return Err(error.into()),
    }
    drop(session);
    reader.batch.edit = EditStage::Applied;
    reader.finish().await;
    Ok(())
}

/// Like [`read`], but only for the tables whose IDs are in `reasons`, and with a temporary slot.
/// Returns the slot's connection, its position and the tables.
pub(super) async fn read_again(
    stream: &Stream,
    slot: &str,
    reasons: &BTreeMap<u32, String>,
    batches: mpsc::Sender<Batch>,
) -> Result<(Connection, u64, Vec<Table>), Error> {
    // If an earlier resend was cancelled, its session may still hold the slot while it waits for a transaction to end.
    slots::release(stream.server(), slot).await?;
    let (connection, mut session, mut reader) = begin(stream, slot, true, batches).await?;
    let (pid, lsn) = (reader.pid, reader.lsn);
    let tables = tokio::select! {
        read = reader.some_tables(&mut session, reasons) => read?,
        Err(error) = give_way(stream.server(), pid) => return Err(error),
    };
    drop(session);
    reader.finish().await;
    Ok((connection, lsn, tables))
}

/// Creates the slot. Returns the connection that created it, a session that uses the slot's snapshot, and a reader.
async fn begin<'a>(
    stream: &'a Stream,
    slot: &str,
    is_temporary: bool,
    batches: mpsc::Sender<Batch>,
) -> Result<(Connection, PgConnection, Reader<'a>), Error> {
    let (server, progress) = (stream.server(), &stream.progress);
    let others = || async { format!("other streams' snapshots (at most {SNAPSHOTS_MAX} run on a server)") };
    let permit = progress.waiting_for(others, stream.context.snapshots.acquire()).await;
    let mut session = server.control(stream.database()).await?;
    admit_dump_in(server, &mut session, stream.database()).await?;
    let install = async {
        while !objects::install(server, &mut session, &stream.selection).await? {
            sleep(MIGRATION_POLL).await;
        }
        Ok::<_, Error>(())
    };
    match polling::is_used(server) {
        true => {
            let migration =
                || async { "its tables to be published; a running migration must finish first".to_owned() };
            progress.waiting_for(migration, install).await?;
        }
        false => install.await?,
    }
    drop(session);

    let mut exporter = Connection::open(server, stream.database()).await?;
    let writers = || blockers(server, "the server's open write transactions to end", None, slot);
    let (lsn, name) = progress.waiting_for(writers, exporter.create_slot(slot, is_temporary)).await?;
    let (session, reader) = import(stream, (lsn, &name), permit.ok(), batches).await?;
    Ok((exporter, session, reader))
}

/// Like [`begin`], for a snapshot that is open already. It does not wait for other streams' snapshots, because the
/// exporter's transaction would time out.
async fn begin_first<'a>(
    stream: &'a Stream,
    first: &FirstSnapshot,
    batches: mpsc::Sender<Batch>,
) -> Result<(Connection, PgConnection, Reader<'a>), Error> {
    let (server, database) = (stream.server(), stream.database());
    admit_dump_in(server, &mut server.control(database).await?, database).await?;
    let permit = stream.context.snapshots.try_acquire().ok();
    let (session, reader) = import(stream, (first.lsn, &first.name), permit, batches).await?;
    Ok((Connection::open(server, database).await?, session, reader))
}

/// Returns a session that uses the exported snapshot `name`, and a reader.
async fn import<'a>(
    stream: &'a Stream,
    (lsn, name): (u64, &str),
    permit: Option<SemaphorePermit<'a>>,
    batches: mpsc::Sender<Batch>,
) -> Result<(PgConnection, Reader<'a>), Error> {
    let options = stream.server().bulk_options(DUMP_ROLE, stream.database());
    let mut session = connect(&options.application_name(APPLICATION_NAME)).await?;
    // Turn `row_security` off, so that a query fails if a row-level security policy would hide rows from it.
    let mut begin = format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET TRANSACTION SNAPSHOT {}; SET row_security = off",
        literal(name)
    );
    for (name, value) in SETTINGS {
        begin += &format!("; SELECT set_config('{name}', '{value}', false)");
    }
    sqlx::raw_sql(AssertSqlSafe(begin)).execute(&mut session).await?;
    let pid = sqlx::query_scalar("SELECT pg_backend_pid()");
    let reader = Reader {
        stream,
        pid: pid.fetch_one(&mut session).await?,
        lsn,
        // Give the snapshot's events an LSN just before the slot's LSN, because the first streamed transaction can
        // commit at exactly the slot's LSN.
        commit: stream.origin.commit(lsn - 1, envelope::now(), None),
        number: 0,
        batch: Batch::default(),
        batches,
        _permit: permit,
    };
    Ok((session, reader))
}

/// Builds a message from the text `what` and a list of the sessions that block either the session `pid` or the
/// creation of `slot`.
async fn blockers(server: &Server, what: &str, pid: Option<i32>, slot: &str) -> String {
    let query = sqlx::query_scalar(BLOCKERS).bind(pid).bind(slot);
    let sessions: Vec<String> = query.fetch_all(server).await.unwrap_or_default();
    match sessions.is_empty() {
        true => what.to_owned(),
        false => format!("{what}: {}; see `reeve tenant activity`", sessions.join(", and ")),
    }
}

/// Fails as soon as another session, such as a migration, waits for one of the snapshot's locks. The failure aborts
/// the snapshot. If the snapshot continued, the application's writes would queue behind the waiting session.
async fn give_way(server: &Server, pid: i32) -> Result<Infallible, Error> {
    loop {
        sleep(BLOCKING_POLL).await;
        let is_blocking: bool = sqlx::query_scalar(IS_BLOCKING).bind(pid).fetch_one(server).await?;
        if is_blocking {
            return Err(begins_again("it held a lock that another session needed"));
        }
    }
}

fn begins_again(why: &str) -> Error {
    Error::retry("SNAPSHOT", format!("the snapshot begins again, because {why}"))
}

struct Reader<'a> {
    stream: &'a Stream,
    /// The pid of the session that reads.
    pid: i32,
    /// The LSN at which the slot begins.
    lsn: u64,
    commit: Commit,
    number: u64,
    batch: Batch,
    batches: mpsc::Sender<Batch>,
    _permit: Option<SemaphorePermit<'a>>,
}

impl Reader<'_> {
    async fn all_tables(&mut self, session: &mut PgConnection) -> Result<(), Error> {
        let stream = self.stream;
        let (order, selection) = (&stream.order, &stream.selection);
        let tables = self.describe(session).await?;
        stream.progress.lock().not_streamed = selection.not_streamed(tables.iter());
        let readable = self.plan(session, &tables).await?;

        if order.generation > 1 {
            // Every attempt sends the gap event with the same ID.
            let gap = stream.origin.commit(0, envelope::now(), None);
            self.batch.announce(&gap, 0, "gap", &json!({"reason": order.gap}));
        }
        let missing = json!({"missing": selection.missing(tables.iter())});
        self.announce("snapshot_begin", &missing).await;
        for table in &tables {
            self.announce("table", &json!({"table": table.to_json()})).await;
        }
        let before = self.number;
        for (table, writer) in &readable {
            self.rows(session, table, writer).await?;
        }
        let rows = self.number - before;
        // Do not flush: this event must be in the last batch, together with the position.
        self.number += 1;
        self.batch.announce(&self.commit, self.number, "snapshot_end", &json!({"rows": rows}));
        Ok(())
    }

    async fn some_tables(
        &mut self,
        session: &mut PgConnection,
        reasons: &BTreeMap<u32, String>,
    ) -> Result<Vec<Table>, Error> {
        let mut tables = self.describe(session).await?;
        tables.retain(|table| table.problem.is_none() && reasons.contains_key(&table.id));
        if tables.len() < reasons.len() {
            return Err(begins_again("a table has changed again"));
        }
        for (table, writer) in self.plan(session, &tables).await? {
            let name = json!({"schema": table.name.schema, "table": table.name.table});
            let details = json!({"table": name, "reason": reasons[&table.id]});
            self.announce("table_snapshot_begin", &details).await;
            self.number += 1;
            self.batch.discard(&self.commit, self.number, table);
            self.rows(session, table, &writer).await?;
        }
        Ok(tables)
    }

    /// The stream's tables.
    async fn describe(&self, session: &mut PgConnection) -> Result<Vec<Table>, Error> {
        let (server, selection) = (self.stream.server(), &self.stream.selection);
        if let Some(table) = objects::unfollowed(server, session, selection).await?.first() {
            return Err(begins_again(&format!("table {} was just created or altered", table.name)));
        }
        let mut tables = objects::describe(server, session).await?;
        tables.retain(|table| selection.includes(table));
        Ok(tables)
    }

    /// The tables that can be streamed, in the order in which they are read.
    async fn plan<'t>(
        &self,
        session: &mut PgConnection,
        tables: &'t [Table],
    ) -> Result<Vec<(&'t Table, RowWriter)>, Error> {
        let mut readable = Vec::new();
        for table in tables.iter().filter(|table| table.problem.is_none()) {
            readable.push((table, RowWriter::new(table, false, &self.stream.selection)?));
        }
        let by_size: Vec<i64> = sqlx::query_scalar(BY_SIZE).fetch_all(session).await?;
        let ranks: HashMap<i64, usize> = by_size.into_iter().zip(0..).collect();
        readable.sort_by_key(|(table, _)| ranks.get(&i64::from(table.id)));
        Ok(readable)
    }

    async fn rows(
        &mut self,
        session: &mut PgConnection,
        table: &Table,
        writer: &RowWriter,
    ) -> Result<(), Error> {
        let (stream, pid, name) = (self.stream, self.pid, table.name.quoted());
        let lock = format!("SAVEPOINT one; LOCK TABLE ONLY {name} IN ACCESS SHARE MODE");
        let changed = || begins_again(&format!("table {} was altered or truncated", table.name));
        let what = format!("a lock on table {}", table.name);
        let holders = || blockers(stream.server(), &what, Some(pid), "");
        let locked = sqlx::raw_sql(AssertSqlSafe(lock)).execute(&mut *session);
        let locked = stream.progress.waiting_for(holders, locked).await;
        locked.map_err(|error| changed().of(Error::from(error)))?;
        let check = sqlx::query_scalar(IS_UNCHANGED).bind(i64::from(table.id)).bind(&name);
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
        sqlx::raw_sql("ROLLBACK TO one; RELEASE one").execute(&mut *session).await?;
        Ok(())
    }

    fn row(&mut self, line: &[u8], columns: usize, writer: &RowWriter) -> Result<(), Error> {
        if line.len() > ROW_BYTES_MAX {
            return Err(row_too_large());
        }
        let line = str::from_utf8(line).ok().and_then(|line| line.strip_suffix('\n'));
        let fields: Vec<_> = line.ok_or(Malformed)?.split('\t').take(columns).map(unescape).collect();
        let row = Tuple { values: fields.iter().map(Option::as_deref).collect(), unchanged: Vec::new() };
        let change = Change { op: "r", after: Some(&row), ..Change::default() };
        self.number += 1;
        self.batch.add(&self.commit, self.number, writer, change)
    }

    async fn announce(&mut self, event: &str, details: &serde_json::Value) {
        self.number += 1;
        self.batch.announce(&self.commit, self.number, event, details);
        if self.batch.is_full() {
            self.flush().await;
        }
    }

    /// Queues the last batch, which carries the slot's position.
    async fn finish(mut self) {
        self.batch.position = self.lsn;
        self.flush().await;
    }

    async fn flush(&mut self) {
        // `send` fails only if the receiver was dropped, and in that case this future is being dropped too.
        let _ = self.batches.send(std::mem::take(&mut self.batch)).await;
    }
}

/// Decodes a field of `COPY`'s text format. Returns `None` for NULL.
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
