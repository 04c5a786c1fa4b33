//! Reads a database as of one snapshot: its dump, its row counts and its schema version.
//!
//! A tenant's tables are read with `COPY` instead of a query, because planning a query could run a tenant's function
//! that an index uses. See [`super::contents::relations`].

use std::io::Cursor;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt, TryStreamExt, stream};
use reeve_proto::backoff::Backoff;
use reeve_storage::backup::Table;
use sha2::{Digest, Sha256};
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, PgConnection};
use tokio::io::{AsyncReadExt, Chain};
use tokio::process::ChildStdout;
use tokio::time::{Instant, sleep};

use super::archive::{self, Archive, Entry};
use super::left_out::LeftOut;
use super::program::{self, Failure, Program};
use crate::error::Error;
use crate::progress::Progress;
use crate::roles::DUMP_ROLE;
use crate::server::capabilities::Capability;
use crate::server::own_sessions;
use crate::server::settings::SessionSettings;
use crate::server::{BULK_LOCK_TIMEOUT, Server, bugs, connect};

/// The first and the longest interval between deadlock checks. `pg_dump` takes all its locks at the start, so later
/// checks can be rare.
const POLL: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(5)];

const LEDGER: &str = "_reeve.schema_migrations";

/// Lists the tables that a dump includes. Each result row has a table's name, its narrowest column, and a sorted list
/// of its columns. `$1`: the OIDs of the tables to leave out.
const TABLES: &str = "
    SELECT format('%I.%I', n.nspname, c.relname) COLLATE \"C\",
        (SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
            AND attgenerated = '' ORDER BY attlen < 0, attlen, attnum LIMIT 1),
        (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attname) FROM pg_attribute
            WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '')
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.relkind = 'r' AND n.nspname <> 'information_schema' AND NOT starts_with(n.nspname, 'pg_')
      AND c.oid::bigint <> ALL ($1)
      AND NOT EXISTS (
        SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e')
    ORDER BY 1";

const FACTS: &str =
    "SELECT pg_database_size(current_database()), EXISTS (SELECT FROM pg_class WHERE relpersistence = 'u')";

/// Finds a table whose row-level security policies apply to the session's role, and so may hide rows from it.
const HAS_HIDDEN_ROWS: &str = "SELECT min(oid::regclass::text) FROM pg_class \
    WHERE relrowsecurity AND relpersistence <> 't' AND oid::bigint <> ALL ($1) AND row_security_active(oid)";

/// Fails if row-level security hides rows from the dump role. `session` must be a session of that role.
pub(super) async fn check_row_security(
    server: &Server,
    session: &mut PgConnection,
    left_out: &[i64],
) -> Result<(), Error> {
    if server.capabilities().has(Capability::BypassRls) {
        return Ok(());
    }
    let table: Option<String> = sqlx::query_scalar(HAS_HIDDEN_ROWS).bind(left_out).fetch_one(session).await?;
    match table {
        Some(table) => Err(Capability::BypassRls
            .missing(format!("reading table {table}, whose row-level security applies to its owner too,"))),
        None => Ok(()),
    }
}

/// Fails if the dump role cannot read a table. On an external server that role has only the tenant's privileges, so it may
/// be unable to read a table that an administrator created.
async fn check_readable(server: &Server, session: &mut PgConnection, left_out: &[i64]) -> Result<(), Error> {
    if !server.is_external() {
        return Ok(());
    }
    let query = "SELECT c.oid::regclass::text, c.relowner::regrole::text, {this_tenant} FROM pg_class c \
        WHERE c.relkind = 'r' AND c.oid >= 16384 AND c.relpersistence <> 't' AND c.oid::bigint <> ALL ($1) \
        AND NOT (has_schema_privilege(c.relnamespace, 'USAGE') AND has_table_privilege(c.oid, 'SELECT')) \
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e')) LIMIT 1";
    let found: Option<(String, String, String)> =
        sqlx::query_as(server.fill(query)).bind(left_out).fetch_optional(session).await?;
    let Some((table, owner, tenant)) = found else {
        return Ok(());
    };
    let why = format!(
        "the tenant cannot read table {table}, which {owner} owns; drop it, or make {tenant}_ddl the owner of it and its schema"
    );
    Err(Error::permanent("DUMP_FAILED", why))
}

/// Starts `pg_dump`, which writes an archive in the custom format to the returned pipe. It has no publications, because
/// a backup has the tenant's in its profile.
pub fn start(server: &Server, database: &str, args: &[&str]) -> Result<(Program, ChildStdout), Error> {
    start_with_publications(server, database, &[args, &["--no-publications"][..]].concat())
}

/// Like [`start`], for a dump that comes without a profile. [`portable`] removes the publications of Reeve's streams and
/// moves.
pub fn start_with_publications(
    server: &Server,
    database: &str,
    args: &[&str],
) -> Result<(Program, ChildStdout), Error> {
    let mut command = program::command(server, "pg_dump");
    let (role, password) = (server.dump_role(database), server.dump_password(database));
    server.connector().add_login(&mut command, &role, password);
    command.args(["--dbname", &conninfo_of(database), "--no-password"]);
    command.args(["--format=custom", "--encoding=UTF8", "--lock-wait-timeout", BULK_LOCK_TIMEOUT]).args(args);
    let settings = server.with_optional(SessionSettings::unprivileged(server.connector().major));
    command.env("PGOPTIONS", settings.text());
    let (program, _, stdout) = Program::spawn(&mut command, server.names().clone())?;
    own_sessions::note(database);
    Ok((program, stdout))
}

/// A connection string that names the database. libpq would misread a bare name that has `=` or begins like a URL.
fn conninfo_of(database: &str) -> String {
    format!("dbname='{}'", database.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// The output of `pg_dump`, after [`portable`].
pub type Output = Chain<Cursor<Vec<u8>>, ChildStdout>;

/// Removes what another server could not load from an archive's table of contents: the agent's freeze and quota
/// triggers, its publications, and PostgreSQL's internal column options. `pg_dump` has no option to omit them.
pub async fn portable(mut dump: ChildStdout) -> Result<Output, Error> {
    let (start, entries) = read_entries(&mut dump).await?;
    Ok(Cursor::new(archive::edited(&start, &entries, &[])).chain(dump))
}

/// Reads an archive's table of contents. Also returns all bytes that were read, which may go beyond it.
pub(super) async fn read_entries(dump: &mut ChildStdout) -> Result<(Vec<u8>, Vec<Entry>), Error> {
    let mut start = Vec::new();
    let chunks = stream::try_unfold((dump, &mut start), keep_chunk);
    let entries = Archive::open(chunks.boxed()).await?.entries;
    Ok((start, entries))
}

type Reading<'a> = (&'a mut ChildStdout, &'a mut Vec<u8>);

async fn keep_chunk((dump, kept): Reading<'_>) -> Result<Option<(Bytes, Reading<'_>)>, Error> {
    let mut chunk = BytesMut::with_capacity(64 << 10);
    if dump.read_buf(&mut chunk).await? == 0 {
        return Ok(None);
    }
    kept.extend_from_slice(&chunk);
    Ok(Some((chunk.freeze(), (dump, kept))))
}

/// Makes `pg_dump` quote every name. A later major version of PostgreSQL may reserve more keywords, and would reject
/// an unquoted name that has become a keyword.
pub const QUOTE_ALL: &str = "--quote-all-identifiers";

/// The error for a `pg_dump` that has failed.
pub fn dump_failed(failure: Failure) -> Error {
    Error::retry("DUMP_FAILED", format!("pg_dump failed: {failure}"))
}

/// The code of the error that [`deadlock`] returns. After this error, the dump can start over at once.
pub const TABLE_LOCKED: &str = "TABLE_LOCKED";

/// Watches for a deadlock, and returns only if it finds one.
///
/// In this deadlock, `pg_dump` waits for a tenant's statement such as `TRUNCATE`. That statement waits for the session
/// `pid`, which holds the snapshot. The agent keeps that session open until `pg_dump` ends. PostgreSQL does not know
/// that the agent is waiting for `pg_dump`, so it does not detect the deadlock. Meanwhile, the tenant's other
/// statements queue up.
pub async fn deadlock(server: &Server, database: &str, pid: i32) -> Error {
    let query = "SELECT EXISTS (SELECT FROM pg_stat_activity a, unnest(pg_blocking_pids(a.pid)) AS ahead \
        WHERE datname = $1 AND usename = $2 AND wait_event_type = 'Lock' AND $3 = ANY (pg_blocking_pids(ahead)))";
    let (role, mut backoff) = (server.dump_role(database), Backoff::between(POLL[0], POLL[1]));
    loop {
        sleep(backoff.note(Instant::now())).await;
        let found = sqlx::query_scalar(query).bind(database).bind(&role).bind(pid);
        if let Ok(true) = found.fetch_one(server).await {
            let why = "a table was truncated or locked just as the dump began; pause the job that does so";
            return Error::retry(TABLE_LOCKED, why);
        }
    }
}

/// An open transaction of the dump role. Its locks keep other sessions from dropping or rewriting any table.
pub struct Snapshot {
    pub session: PgConnection,
    /// A session outside the snapshot, once one was needed.
    current: Option<PgConnection>,
    pub(super) options: PgConnectOptions,
    /// How many sessions may read a large table.
    pub(super) jobs: usize,
    tables: Vec<(String, Option<String>, Option<String>)>,
    /// For `pg_dump --snapshot`.
    pub id: String,
    pub postgres_version: String,
    pub database_bytes: u64,
    pub has_unlogged_tables: bool,
    pub left_out: LeftOut,
}

impl Snapshot {
    pub async fn open(server: &Server, database: &str) -> Result<Snapshot, Error> {
        Snapshot::open_with(server, database, false).await
    }

    /// With `may_leave_out`, the snapshot lacks what [`LeftOut`] finds. Without it, an unreadable table is an error.
    pub async fn open_with(server: &Server, database: &str, may_leave_out: bool) -> Result<Snapshot, Error> {
        let options = server.bulk_options(DUMP_ROLE, database);
        let mut session = connect(&options).await.map_err(Error::of_login)?;
        let left_out = if may_leave_out { LeftOut::find(&mut session).await? } else { LeftOut::default() };
        check_row_security(server, &mut session, &left_out.oids).await?;
        check_readable(server, &mut session, &left_out.oids).await?;
        let names: Vec<String> =
            sqlx::query_scalar(TABLES).bind(&left_out.oids).fetch_all(&mut session).await?;
        // Lock the tables before taking the snapshot. Otherwise a table could be truncated or rewritten after the
        // snapshot was taken, and would then look empty to this transaction.
        let locks = names.iter().map(|name| format!("; LOCK TABLE ONLY {name} IN ACCESS SHARE MODE"));
        let begin = format!("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY{}", locks.collect::<String>());
        let locked = sqlx::raw_sql(AssertSqlSafe(begin)).execute(&mut session).await;
        locked.map_err(|error| {
            let why = format!(
                "cannot lock the tables for reading within {BULK_LOCK_TIMEOUT}: {}",
                Error::from(error)
            );
            Error::retry("DUMP_FAILED", why)
        })?;
        Snapshot::describe(server, session, options, left_out).await
    }

    /// Takes over an open transaction of the dump role. The transaction must already hold its snapshot and its locks.
    pub async fn adopt(
        server: &Server,
        database: &str,
        mut session: PgConnection,
    ) -> Result<Snapshot, Error> {
        check_row_security(server, &mut session, &[]).await?;
        check_readable(server, &mut session, &[]).await?;
        Snapshot::describe(server, session, server.bulk_options(DUMP_ROLE, database), LeftOut::default())
            .await
    }

    async fn describe(
        server: &Server,
        mut session: PgConnection,
        options: PgConnectOptions,
        left_out: LeftOut,
    ) -> Result<Snapshot, Error> {
        let id = bugs::export_snapshot(&mut session).await?;
        let postgres_version = bugs::version(&mut session).await?;
        let (bytes, has_unlogged_tables): (i64, _) = sqlx::query_as(FACTS).fetch_one(&mut session).await?;
        Ok(Snapshot {
            tables: sqlx::query_as(TABLES).bind(&left_out.oids).fetch_all(&mut session).await?,
            session,
            current: None,
            options,
            jobs: server.jobs(),
            id,
            postgres_version,
            database_bytes: bytes.unsigned_abs(),
            has_unlogged_tables,
            left_out,
        })
    }

    /// The snapshot's session, and a session of the dump role in the same database that is outside the snapshot.
    pub(super) async fn sessions(&mut self) -> Result<(&mut PgConnection, &mut PgConnection), Error> {
        let current = match &mut self.current {
            Some(session) => session,
            none => none.insert(connect(&self.options).await?),
        };
        Ok((&mut self.session, current))
    }

    /// Counts each table's rows. With `hash_rows` it reads all columns, and hashes them as release 0.1 does.
    pub async fn tables(&mut self, hash_rows: bool, progress: &Progress) -> Result<Vec<Table>, Error> {
        let mut tables = Vec::new();
        for (name, narrowest, all) in &self.tables {
            let columns = if hash_rows { all } else { narrowest };
            let columns = columns.as_ref().map(|list| format!("({list})")).unwrap_or_default();
            let mut copy = self.session.copy_out_raw(&format!("COPY {name} {columns} TO STDOUT")).await?;
            let (mut rows, mut sum) = (0u64, 0u128);
            // PostgreSQL sends one message for each row.
            while let Some(row) = copy.try_next().await? {
                if hash_rows {
                    let hash = Sha256::digest(&row);
                    sum = sum.wrapping_add(hash.first_chunk().copied().map_or(0, u128::from_be_bytes));
                }
                if rows.is_multiple_of(1_024) {
                    progress.keep_alive();
                }
                rows += 1;
            }
            tables.push(Table { name: name.clone(), rows, hash: hash_rows.then(|| format!("{sum:032x}")) });
        }
        Ok(tables)
    }

    /// The number of applied migrations, and the checksum of their files.
    pub async fn schema(&mut self) -> Result<(u32, String), Error> {
        let mut versions: Vec<(u32, String)> = Vec::new();
        if self.tables.iter().any(|(name, ..)| name == LEDGER) {
            let copy = format!("COPY {LEDGER} (kind, number, checksum) TO STDOUT");
            let mut rows = self.session.copy_out_raw(&copy).await?;
            while let Some(row) = rows.try_next().await? {
                let row = String::from_utf8_lossy(&row);
                let fields = row.trim_end().strip_prefix("version\t").and_then(|rest| rest.split_once('\t'));
                versions
                    .extend(fields.and_then(|(number, sum)| Some((number.parse().ok()?, sum.to_owned()))));
            }
        }
        versions.sort();
        // If the migration history has a gap, ignore all versions after the gap.
        let unbroken = (1..).zip(&versions).take_while(|(place, (number, _))| place == number).count();
        versions.truncate(unbroken);
        let sum = versions.iter().fold(Sha256::new(), |sum, (_, file)| sum.chain_update(file));
        Ok((versions.last().map_or(0, |(number, _)| *number), hex::encode(sum.finalize())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_name_cannot_add_a_connection_parameter() {
        assert_eq!(conninfo_of("host=a"), "dbname='host=a'");
        assert_eq!(conninfo_of(r"it's \' host=a"), r"dbname='it\'s \\\' host=a'");
    }
}
