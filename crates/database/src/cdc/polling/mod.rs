//! Detects changes to a database's tables by polling its catalogs. Polling is used on servers where the admin account
//! cannot create event triggers.
//!
//! ```text
//! poll ─► journal, in the publication's comment ─► a marker in the WAL for each change ─► schema_change, and a resend
//! ```
//! A poll detects a schema change only some time after it happened, so rows written in between must be checked. The
//! stream polls at each `Relation` message, and the journal decides whether the following rows are sent. If they are
//! skipped, the whole table is sent again later.
//!
//! The only object that polling creates is a publication. A table is added to the publication just before the stream
//! takes a snapshot of the table. A table is removed if being published could make a statement on it fail; see
//! `migration`. Nothing here runs a tenant's code.

mod journal;
pub mod migration;

use std::collections::BTreeMap;
use std::time::Duration;

use sqlx::PgConnection;
use tokio::time::{Instant, sleep};
use tracing::debug;

pub(super) use self::journal::{Journal, Verdict};
use self::journal::{Record, VERSION};
use super::Stop;
use super::changes::Changes;
use super::pgoutput::Malformed;
use super::selection::Selection;
use super::table::{TABLES, Table};
use crate::error::Error;
use crate::identifiers::{literal, ours, quoted};
use crate::server::Server;
use crate::server::capabilities::Capability;

pub(crate) const PUBLICATION: &str = "reeve_cdc_tables";
/// The message prefix of markers. A marker is a logical decoding message that contains the ID of a changed table.
pub(super) const MARKER: &str = "reeve_cdc";

const POLL_EVERY: Duration = Duration::from_secs(2);
/// The pause after a poll is at least this many times the poll's duration, which limits the load with many tables.
const PAUSE_FACTOR: u32 = 20;
/// The pause before polling again when a decoded transaction is not yet visible to the poll. This can happen while the
/// commit waits for a synchronous standby: the commit can already be decoded, but other sessions cannot see it yet.
const VISIBLE_POLL: Duration = Duration::from_millis(100);
const DUPLICATE_OBJECT: &str = "42710";
/// The SQLSTATEs for a table, a schema or a publication membership that no longer exists.
const UNDEFINED: [&str; 3] = ["42P01", "3F000", "42704"];

const RECORDS: &str = include_str!("records.sql");
/// Takes an advisory lock, so that only one transaction at a time changes the journal or the publication. The lock's
/// two keys spell "reev" and "ecdc" in ASCII.
const LOCK: &str = "SET LOCAL lock_timeout = '20s'; SELECT pg_advisory_xact_lock(1919247734, 1701012579)";
const JOURNAL: &str = "SELECT description FROM pg_publication p \
    JOIN pg_description ON (classoid, objoid) = (p.tableoid, p.oid) WHERE pubname = 'reeve_cdc_tables'";
/// Checks the publication's owner, because a tenant can create a publication too.
const IS_OURS: &str =
    "SELECT pg_get_userbyid(pubowner) = $1 FROM pg_publication WHERE pubname = 'reeve_cdc_tables'";
const SNAPSHOT: &str = "SELECT pg_snapshot_xmax(s)::text::bigint, \
    ARRAY(SELECT pg_snapshot_xip(s)::text::bigint) FROM pg_current_snapshot() AS s";
const SLOTS: &str = "SELECT slot_name::text, (restart_lsn - '0/0')::bigint FROM pg_replication_slots \
    WHERE database = current_database()";
const WRITE_MARKERS: &str = "SELECT pg_current_xact_id()::text::bigint, count(pg_logical_emit_message(true, $1, id)) \
    FROM unnest($2::text[]) AS id";
const END_OF_WAL: &str = "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint";
/// Whether the server has a bug that was fixed in 15.13, 16.9 and 17.5. With the bug, decoding can miss later changes
/// to a table that was added to a publication while another transaction was open.
const NEEDS_WRITERS_GONE: &str = "SELECT version % 10000 < CASE version / 10000 WHEN 15 THEN 13 WHEN 16 THEN 9 \
    WHEN 17 THEN 5 ELSE 0 END FROM CAST(current_setting('server_version_num') AS integer) AS version";

/// Whether streams poll on this server. They always poll on a shared server, even if the admin account is a superuser.
/// On a shared server the account's privileges may change, and a running stream cannot switch between event triggers
/// and polling.
pub fn is_used(server: &Server) -> bool {
    server.is_shared() || !server.capabilities().has(Capability::EventTriggers)
}

/// Polls one database on behalf of a stream. The session is opened on first use.
pub struct Poller<'a> {
    server: &'a Server,
    database: &'a str,
    session: Option<PgConnection>,
    last: Option<Poll>,
    due: Instant,
}

/// The journal after a poll, and the MVCC snapshot that the poll used.
struct Poll {
    journal: Journal,
    next_xid: u32,
    open_xids: Vec<u32>,
}

/// Extra information that a poll writes to the journal.
#[derive(Clone, Copy)]
enum Note<'a> {
    Nothing,
    /// The ID of a table for which the journal returned [`Verdict::Unknown`].
    Unknown(u32),
    Timeline {
        slot: &'a str,
        timeline: &'a str,
    },
}

impl<'a> Poller<'a> {
    pub fn new(server: &'a Server, database: &'a str) -> Poller<'a> {
        Poller { server, database, session: None, last: None, due: Instant::now() + POLL_EVERY }
    }

    /// When [`Poller::poll`] should be called next. `None` if the server uses event triggers instead of polling.
    pub fn due(&self) -> Option<Instant> {
        is_used(self.server).then_some(self.due)
    }

    /// Finds the tables that have changed, and reports them to all streams of the database.
    pub async fn poll(&mut self) -> Result<(), Error> {
        self.poll_and(Note::Nothing).await
    }

    /// Gives the journal to the decoder if the decoder is waiting for it; see [`Changes::needs_journal`].
    pub async fn answer(&mut self, changes: &mut Changes<'_>) -> Result<(), Stop> {
        let mut has_polled = false;
        while let Some(xid) = changes.needs_journal() {
            let note = match self.last.as_ref().filter(|last| last.has_seen(xid)) {
                Some(last) => match changes.consult(&last.journal)? {
                    Some(table) => Note::Unknown(table),
                    None => break,
                },
                None => Note::Nothing,
            };
            if std::mem::replace(&mut has_polled, true) {
                sleep(VISIBLE_POLL).await;
            }
            self.poll_and(note).await?;
        }
        Ok(())
    }

    async fn poll_and(&mut self, note: Note<'_>) -> Result<(), Error> {
        // Move the session out of `self`, so that it is closed on an error. After an error it may still be in a
        // transaction.
        let mut session = match self.session.take() {
            Some(session) => session,
            None => self.server.control(self.database).await?,
        };
        let began = Instant::now();
        self.last = Some(poll(self.server, &mut session, note).await?);
        self.due = Instant::now() + POLL_EVERY.max(began.elapsed() * PAUSE_FACTOR);
        self.session = Some(session);
        Ok(())
    }
}

impl Poll {
    /// Whether the poll's snapshot includes this transaction. The comparison allows for transaction ID wraparound.
    fn has_seen(&self, xid: u32) -> bool {
        xid.wrapping_sub(self.next_xid).cast_signed() < 0 && !self.open_xids.contains(&xid)
    }
}

/// The timeline from which the stream with this slot last sent events.
pub async fn timeline(session: &mut PgConnection, slot: &str) -> Result<Option<String>, Error> {
    Ok(read_journal(session).await?.timelines.remove(slot))
}

/// Records the stream's timeline. Call it before the stream sends events from that timeline. The slot must exist.
pub async fn set_timeline(
    server: &Server,
    session: &mut PgConnection,
    slot: &str,
    timeline: &str,
) -> Result<(), Error> {
    let note = Note::Timeline { slot, timeline };
    poll(server, session, note).await.map(drop)
}

/// Creates the publication, and adds the selected tables to it. Returns false if a table could not be added because a
/// migration is running.
pub(super) async fn install(
    server: &Server,
    session: &mut PgConnection,
    selection: &Selection,
) -> Result<bool, Error> {
    create_publication(server, session).await?;
    let journal = poll(server, session, Note::Nothing).await?.journal;
    let mut missing: Vec<Record> = journal.tables.into_values().collect();
    missing.retain(|record| record.membership.is_none() && record.is_wanted(selection));
    if missing.is_empty() {
        return Ok(true);
    }
    let query = sqlx::query_scalar(NEEDS_WRITERS_GONE);
    let needs_writers_gone = query.fetch_one(&mut *session).await?;
    for Record { table, .. } in &missing {
        let published = publish(server, session, table, needs_writers_gone).await;
        if !published.map_err(|error| error.of(format!("cannot publish table {}", table.name)))? {
            return Ok(false);
        }
    }
    poll(server, session, Note::Nothing).await?;
    Ok(true)
}

/// Creates the publication without tables, unless it exists.
pub(super) async fn create_publication(server: &Server, session: &mut PgConnection) -> Result<(), Error> {
    begin(session).await?;
    let owner = server.owner_role();
    let is_ours = sqlx::query_scalar(IS_OURS).bind(owner);
    let create = match is_ours.fetch_optional(&mut *session).await? {
        Some(true) => String::new(),
        Some(false) => {
            let why = format!("the publication {PUBLICATION} belongs to another role; drop or rename it");
            return Err(Error::permanent("PUBLICATION", why));
        }
        None => format!(
            "CREATE PUBLICATION {PUBLICATION}; ALTER PUBLICATION {PUBLICATION} OWNER TO {};",
            quoted(owner)
        ),
    };
    execute(session, format!("{create} COMMIT")).await
}

pub(super) async fn uninstall(session: &mut PgConnection) -> Result<(), Error> {
    begin(session).await?;
    execute(session, format!("DROP PUBLICATION IF EXISTS {PUBLICATION}; COMMIT")).await
}

/// The tables' current descriptions.
pub(super) async fn describe(server: &Server, session: &mut PgConnection) -> Result<Vec<Table>, Error> {
    let records = read_records(server, session, "true").await?;
    Ok(records.into_values().map(|record| record.table).collect())
}

/// Each table's description as of its last marker.
pub(super) async fn recorded(session: &mut PgConnection) -> Result<Vec<Table>, Error> {
    let records = read_journal(session).await?.tables;
    Ok(records.into_values().map(|record| record.table).collect())
}

/// Returns the selected tables that must not be snapshotted yet, because they are not published or their record in the
/// journal is stale. Call this function in the snapshot's transaction.
pub(super) async fn unfollowed(
    server: &Server,
    session: &mut PgConnection,
    selection: &Selection,
) -> Result<Vec<Table>, Error> {
    let live = read_records(server, session, "true").await?;
    Ok(read_journal(session).await?.unfollowed(&live, selection))
}

async fn poll(server: &Server, session: &mut PgConnection, note: Note<'_>) -> Result<Poll, Error> {
    begin(session).await?;
    let (next_xid, open_xids): (i64, Vec<i64>) = sqlx::query_as(SNAPSHOT).fetch_one(&mut *session).await?;
    let mut journal = read_journal(session).await?;
    let (known, live) = (journal.entries.len(), read_records(server, session, "true").await?);
    let mut is_changed = match note {
        Note::Nothing => journal.update(live, None),
        Note::Unknown(table) => journal.update(live, Some(table)),
        Note::Timeline { slot, timeline } => {
            let former = journal.timelines.insert(slot.to_owned(), timeline.to_owned());
            journal.update(live, None) || former.as_deref() != Some(timeline)
        }
    };
    let added = &mut journal.entries[known..];
    if !added.is_empty() {
        let tables: Vec<String> = added.iter().map(|entry| entry.table.to_string()).collect();
        let write = sqlx::query_as(WRITE_MARKERS).bind(MARKER).bind(tables);
        let (xid, _): (i64, i64) = write.fetch_one(&mut *session).await?;
        added.iter_mut().for_each(|entry| entry.xid = xid as u32);
        commit(session, &mut journal).await?;
        begin(session).await?;
        (journal, is_changed) = (read_journal(session).await?, false);
    }
    // Set the LSN of every entry that lacks one, including entries that an interrupted poll has left.
    if journal.entries.iter().any(|entry| entry.lsn.is_none()) {
        let end: i64 = sqlx::query_scalar(END_OF_WAL).fetch_one(&mut *session).await?;
        for entry in &mut journal.entries {
            entry.lsn.get_or_insert(end.unsigned_abs());
        }
        is_changed = true;
    }
    match is_changed {
        true => commit(session, &mut journal).await?,
        false => execute(session, "COMMIT".to_owned()).await?,
    }

    let is_unfit = |record: &&Record| record.membership.is_some() && record.table.problem.is_some();
    for record in journal.tables.values().filter(is_unfit) {
        if let Err(error) = unpublish(session, &record.table.name.quoted(), "200ms").await {
            debug!(%error, "cannot take a table out of the publication yet");
        }
    }
    Ok(Poll {
        journal,
        next_xid: next_xid as u32,
        open_xids: open_xids.into_iter().map(|xid| xid as u32).collect(),
    })
}

/// Stores the journal, after removing the entries that no slot needs any more.
async fn commit(session: &mut PgConnection, journal: &mut Journal) -> Result<(), Error> {
    let slots: Vec<(String, Option<i64>)> = sqlx::query_as(SLOTS).fetch_all(&mut *session).await?;
    let oldest = slots.iter().filter_map(|(_, lsn)| *lsn).min();
    let oldest = oldest.map_or(u64::MAX, i64::unsigned_abs);
    journal.entries.retain(|entry| entry.lsn.is_none_or(|lsn| lsn >= oldest));
    journal.timelines.retain(|slot, _| slots.iter().any(|(name, _)| name == slot));
    journal.version = VERSION;
    let text = literal(&serde_json::to_string(journal).map_err(|_| Malformed)?);
    execute(session, format!("COMMENT ON PUBLICATION {PUBLICATION} IS {text}; COMMIT")).await
}

/// Adds a table to the publication. Returns false if a migration is running.
///
/// The table is skipped if it was dropped or became unfit for streaming since the last poll. The stream notices that
/// later, when it takes its snapshot.
///
/// With `needs_writers_gone`, the table is locked in `SHARE` mode first. The timeout for that lock is shorter than
/// `deadlock_timeout`, so in a deadlock this session fails and the tenant's session continues.
async fn publish(
    server: &Server,
    session: &mut PgConnection,
    table: &Table,
    needs_writers_gone: bool,
) -> Result<bool, Error> {
    if migration::is_running(session).await? {
        return Ok(false);
    }
    let name = table.name.quoted();
    let lock = match needs_writers_gone {
        true => format!("SET LOCAL lock_timeout = '200ms'; LOCK TABLE ONLY {name} IN SHARE MODE"),
        false => "SET LOCAL lock_timeout = '3s'".to_owned(),
    };
    // An asynchronous commit is enough, because the next poll's commit flushes the WAL.
    let add = format!(
        "BEGIN; SET LOCAL synchronous_commit = off; {lock}; ALTER PUBLICATION {PUBLICATION} ADD TABLE ONLY {name}; {LOCK}"
    );
    if let Err(error) = execute(session, add).await {
        execute(session, "ROLLBACK".to_owned()).await?;
        return match error.code() == DUPLICATE_OBJECT || UNDEFINED.contains(&error.code()) {
            true => Ok(true),
            false => Err(error),
        };
    }
    let is_migrating = migration::is_running(session).await?;
    let live = read_records(server, session, &format!("c.oid = {}", table.id)).await?;
    let is_fit = |record: &Record| record.membership.is_some() && record.table.problem.is_none();
    let end = match !is_migrating && live.values().any(is_fit) {
        true => "COMMIT",
        false => "ROLLBACK",
    };
    execute(session, end.to_owned()).await?;
    Ok(!is_migrating)
}

/// Removes a table from the publication. The next poll marks the table as outdated. `name` must already be quoted.
async fn unpublish(session: &mut PgConnection, name: &str, lock_timeout: &str) -> Result<(), Error> {
    let remove = format!(
        "SET LOCAL lock_timeout = '{lock_timeout}'; ALTER PUBLICATION {PUBLICATION} DROP TABLE ONLY {name}"
    );
    match execute(session, remove).await {
        Err(error) if UNDEFINED.contains(&error.code()) => Ok(()),
        result => result,
    }
}

async fn read_journal(session: &mut PgConnection) -> Result<Journal, Error> {
    let text: Option<String> = sqlx::query_scalar(JOURNAL).fetch_optional(session).await?;
    let Some(text) = text else {
        return Ok(Journal::default());
    };
    let journal = serde_json::from_str::<Journal>(&text).ok();
    journal.filter(|it| it.version == VERSION).ok_or_else(|| {
        let why = format!(
            "this agent cannot read the comment on the publication {PUBLICATION}; upgrade the agent, or remove the \
             tenant's streams and create them again"
        );
        Error::permanent("PUBLICATION", why)
    })
}

/// Reads the records of the tables that match `condition`, keyed by table ID. In the SQL of `condition`, `c` is the
/// table's row in `pg_class`.
async fn read_records(
    server: &Server,
    session: &mut PgConnection,
    condition: &str,
) -> Result<BTreeMap<u32, Record>, Error> {
    let query = RECORDS.replace("{tables}", &format!("{TABLES} AND {condition}"));
    let rows: Vec<String> = sqlx::query_scalar(server.fill(&query)).fetch_all(session).await?;
    let parse = |text: &String| {
        let record: Record = serde_json::from_str(text).map_err(|_| Malformed)?;
        Ok((record.table.id, record))
    };
    rows.iter().map(parse).collect()
}

async fn begin(session: &mut PgConnection) -> Result<(), Error> {
    execute(session, format!("BEGIN; {LOCK}")).await
}

async fn execute(session: &mut PgConnection, script: String) -> Result<(), Error> {
    sqlx::raw_sql(ours(script)).execute(session).await?;
    Ok(())
}
