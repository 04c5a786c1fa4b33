//! Creates, checks and removes a move's publication, and the replica identities that it needs.
//!
//! PostgreSQL refuses updates and deletes in a published table that has no replica identity. A table therefore gets
//! its identity and joins the publication in the same transaction. For the same reason, cleanup stops publishing
//! before it restores the original identities.
//!
//! The state is stored in the publication's comment, so that a later process can continue or clean up.

use std::time::Duration;

use reeve_domain::TenantId;
use reeve_proto::v1;
use serde::{Deserialize, Serialize};
use sqlx::PgConnection;
use tokio::time::{Instant, sleep};

use super::fingerprint::{Fingerprint, Objects};
use super::identity::{self, Candidate, Former};
use super::source::{self, Source};
use super::{slot, tables};
use crate::cdc::polling;
use crate::error::Error;
use crate::identifiers::{literal, ours, quoted};
use crate::progress::Progress;
use crate::server::Server;

/// The error code for a table that other sessions kept locked.
pub const TABLE_LOCKED: &str = "TABLE_LOCKED";

const VERSION: u32 = 1;
/// How long a request for an exclusive lock waits. It is short because other sessions queue behind the request.
/// After a timeout, the request is retried after `LOCK_PAUSE`.
const LOCK_TIMEOUT: &str = "100ms";
const LOCK_PAUSE: Duration = Duration::from_secs(1);
/// How long to wait for a lock that autovacuum may hold. PostgreSQL cancels a blocking autovacuum after
/// `deadlock_timeout`, so this is longer than that setting's default.
const VACUUM_TIMEOUT: &str = "2s";
/// `create` and `remove` give up if they cannot lock any of the remaining tables for this long.
const CREATE_TIMEOUT: Duration = Duration::from_secs(600);
const REMOVE_TIMEOUT: Duration = Duration::from_secs(15);
const LOCK_NOT_AVAILABLE: &str = "55P03";

/// Takes a session-level advisory lock. Every attempt takes this lock, so a new attempt waits if an abandoned attempt
/// is still running a statement. The two keys spell "reev" and "move" in ASCII.
const EXCLUDE_OTHERS: &str = "SET lock_timeout = '10s'; SELECT pg_advisory_lock(1919247734, 1836021349)";
/// Lists the publications of moves. A tenant could also create a publication named `reeve_move_…`, so the query
/// requires the owner to be `$1`. On a server that Reeve does not manage, `$1` is NULL and any owner counts.
const PUBLICATIONS: &str = "SELECT pubname::text, obj_description(oid, 'pg_publication') FROM pg_publication \
    WHERE starts_with(pubname, 'reeve_move_') AND coalesce(pg_get_userbyid(pubowner) = $1, true) ORDER BY 1";
/// Lists the databases in which a move or a change stream has a publication. The query reads the shared catalog
/// `pg_shdepend`, so it needs no connection to any tenant's database.
const DATABASES: &str = "SELECT d.datname::text, array_agg(s.objid::bigint ORDER BY s.objid) \
    FROM pg_shdepend s JOIN pg_database d ON d.oid = s.dbid \
    WHERE s.classid = 'pg_publication'::regclass AND s.refobjid = to_regrole({owner}) AND d.datallowconn GROUP BY 1";
/// The system identifier and the timeline, which change if the source is replaced or fails over. The timeline is left
/// out on Aurora, which has no WAL files.
const HISTORY: &str = "SELECT concat_ws(' ', system_identifier, CASE WHEN pg_is_in_recovery() THEN 'standby' \
    WHEN to_regproc('aurora_version') IS NULL THEN left(pg_walfile_name(pg_current_wal_lsn()), 8) END) \
    FROM pg_control_system()";
const PUBLISHES_GENERATED: &str = "SELECT current_setting('server_version_num')::integer >= 180000";
/// Lists the tables among `$1` that still have `REPLICA IDENTITY FULL`. `$2` names each table's former identity index.
/// Each row has the table's OID, its name, and whether that index still exists.
const STILL_FULL: &str = "SELECT c.oid::bigint, format('%I.%I', n.nspname, c.relname), EXISTS ( \
        SELECT FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid WHERE i.indrelid = c.oid AND x.relname = index) \
    FROM unnest($1::bigint[], $2::text[]) AS former (id, index) JOIN pg_class c ON c.oid = id::oid \
    JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.relreplident = 'f'";
const IS_LISTED: &str = "SELECT EXISTS (SELECT FROM pg_publication_rel m JOIN pg_publication p ON p.oid = m.prpubid \
    WHERE m.prrelid = $1::bigint::oid AND p.pubname = $2)";

/// Whether the publication `$1` publishes the updates of a table that has no replica identity. PostgreSQL refuses such
/// updates.
const IS_UNFIT: &str = "SELECT EXISTS (SELECT FROM pg_publication p JOIN pg_publication_rel m ON m.prpubid = p.oid \
    JOIN pg_class c ON c.oid = m.prrelid WHERE p.pubname = $1 AND p.pubupdate AND c.relreplident <> 'f' \
    AND NOT EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indisvalid AND i.indimmediate \
        AND CASE c.relreplident WHEN 'i' THEN i.indisreplident WHEN 'd' THEN i.indisprimary END))";

/// The publication's comment. `cdc/tables.sql` reads it too, and expects `version` to be the first field.
#[derive(Default, Serialize, Deserialize)]
struct Record {
    version: u32,
    /// The original replica identities, stored before any of them is changed.
    identities: Vec<Former>,
    /// Set once all tables are published.
    baseline: Option<Baseline>,
}

#[derive(Serialize, Deserialize)]
struct Baseline {
    history: String,
    fingerprint: Fingerprint,
    /// `None` if there are too many objects, or release 0.3 wrote the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    objects: Option<Objects>,
}

/// Creates the move's publication, adds the tables, and records the schema's fingerprint. Safe to repeat. Returns the
/// original replica identities of the tables that were changed to `FULL`.
pub async fn create(source: &Source, progress: &Progress) -> Result<Vec<v1::ReplicaIdentity>, Error> {
    let name = source.checked_name()?;
    let mut session = source.admin().await?;
    execute(&mut session, EXCLUDE_OTHERS.to_owned()).await?;
    // Refuse if another move has a publication. That move's cleanup would reset replica identities that this move
    // relies on.
    let existing = list(source, &mut session).await?;
    if let Some((other, _)) = existing.iter().find(|(other, _)| other != name) {
        let why =
            format!("another move or import has the publication {other} on the source, and must end first");
        return Err(Error::permanent("PUBLICATION", why));
    }
    let mut record = match read(source, &mut session).await? {
        Some(record) => record,
        None => create_empty(source, &mut session).await?,
    };
    while record.baseline.is_none() {
        // Check the tables and take the fingerprint in one snapshot, so that a table created in between is not missed.
        execute(&mut session, "BEGIN ISOLATION LEVEL REPEATABLE READ".to_owned()).await?;
        let missing = unpublished(&mut session, name).await?;
        if missing.is_empty() {
            record.baseline = Some(Baseline {
                history: sqlx::query_scalar(HISTORY).fetch_one(&mut session).await?,
                fingerprint: Fingerprint::read(&mut session, name).await?,
                objects: Objects::read(&mut session, name).await?,
            });
        }
        for former in missing.iter().filter_map(|one| one.former.as_ref()) {
            if record.identities.iter().all(|known| known.oid != former.oid) {
                record.identities.push(former.clone());
            }
        }
        execute(&mut session, format!("{}; COMMIT", comment(name, &record)?)).await?;
        publish(&mut session, name, missing, progress).await?;
    }
    Ok(record.identities.into_iter().map(to_wire).collect())
}

/// The replica identities that [`create`] has replaced. They must be restored in the copy too.
pub async fn identities(source: &Source) -> Result<Vec<v1::ReplicaIdentity>, Error> {
    let record = read(source, &mut source.admin().await?).await?;
    Ok(record.ok_or_else(gone)?.identities.into_iter().map(to_wire).collect())
}

/// The statements that restore the replica identities in a copy of the source, given the publication's comment. Empty
/// if the comment is not a record that this release can read.
pub fn restoring_statements(comment: &str) -> Vec<String> {
    let record = serde_json::from_str::<Record>(comment).ok().filter(|record| record.version == VERSION);
    let identities = record.into_iter().flat_map(|record| record.identities);
    identities.map(|former| super::finish::put_back(&to_wire(former))).collect()
}

/// Fails if the source has failed over or run DDL since [`create`]. Never waits for a table lock.
pub async fn check(source: &Source, session: &mut PgConnection) -> Result<(), Error> {
    let record = read(source, session).await?;
    let baseline = record.and_then(|record| record.baseline).ok_or_else(gone)?;
    let history: String = sqlx::query_scalar(HISTORY).fetch_one(&mut *session).await?;
    if history != baseline.history {
        let why = "the source has failed over or was replaced since the copy began; start again";
        return Err(Error::permanent(slot::GAP, why));
    }
    baseline.fingerprint.check(baseline.objects.as_ref(), session, source.name()).await
}

/// Stops publishing if DDL has removed a table's replica identity, so that PostgreSQL accepts updates to that table
/// again. [`check`] fails from then on. Returns whether publishing was stopped.
pub async fn stop_if_unfit(source: &Source) -> Result<bool, Error> {
    let name = source.checked_name()?;
    let mut session = source.admin().await?;
    let is_unfit = sqlx::query_scalar(IS_UNFIT).bind(name);
    let is_unfit: bool = is_unfit.fetch_one(&mut session).await?;
    if is_unfit {
        execute(&mut session, publish_nothing(name)).await?;
    }
    Ok(is_unfit)
}

/// Drops the slot and the publication, and restores the replica identities. Safe to repeat. If this fails with
/// [`TABLE_LOCKED`], the slot is gone and nothing is published, but some tables still have `FULL`.
pub async fn remove(source: &Source) -> Result<(), Error> {
    slot::remove(source).await?;
    remove_in(source, &mut source.admin().await?).await
}

/// Like [`remove`], but keeps the slot. The caller passes an admin session that is already open, because the source
/// may have been closed to new connections.
///
/// This function takes an advisory lock, which `session` holds until it disconnects. Until then, other sessions cannot
/// create or remove a move's publication.
pub async fn remove_in(source: &Source, session: &mut PgConnection) -> Result<(), Error> {
    let name = source.checked_name()?;
    execute(session, EXCLUDE_OTHERS.to_owned()).await?;
    let Some(record) = read(source, session).await? else {
        return Ok(());
    };
    // The publication is dropped last, because its comment lists the replica identities to restore.
    execute(session, publish_nothing(name)).await?;
    put_back(session, &record.identities).await?;
    execute(session, format!("DROP PUBLICATION {name}")).await
}

/// The names of the other moves that have a publication or a slot in the source. They may still be running.
pub async fn leftovers(source: &Source) -> Result<Vec<String>, Error> {
    let mut session = source.admin().await?;
    let slots = "SELECT slot_name::text FROM pg_replication_slots WHERE database = current_database()";
    let mut names: Vec<String> = sqlx::query_scalar(slots).fetch_all(&mut session).await?;
    names.extend(list(source, &mut session).await?.into_iter().map(|(name, _)| name));
    names.retain(|name| source::is_name(name) && name != source.name());
    names.sort();
    names.dedup();
    Ok(names)
}

/// The tenants whose databases have any of Reeve's publications, each with the OIDs of those publications.
pub async fn publishers(server: &Server) -> Result<Vec<(TenantId, Vec<i64>)>, Error> {
    let rows: Vec<(String, Vec<i64>)> = sqlx::query_as(server.fill(DATABASES)).fetch_all(server).await?;
    let of_tenant = |(name, oids): (String, Vec<i64>)| Some((server.tenant_served_from(&name)?, oids));
    Ok(rows.into_iter().filter_map(of_tenant).collect())
}

async fn create_empty(source: &Source, session: &mut PgConnection) -> Result<Record, Error> {
    let name = source.checked_name()?;
    // PostgreSQL 18 refuses updates if the identity has a generated column that is not published.
    let options = match sqlx::query_scalar(PUBLISHES_GENERATED).fetch_one(&mut *session).await? {
        true => " WITH (publish_generated_columns = stored)",
        false => "",
    };
    let record = Record { version: VERSION, ..Record::default() };
    let mut script = format!("CREATE PUBLICATION {name}{options}; {}", comment(name, &record)?);
    if let Some(server) = source.server() {
        script += &format!("; ALTER PUBLICATION {name} OWNER TO {}", quoted(server.owner_role()));
    }
    let created = execute(session, script).await;
    created.map_err(|error| error.of(format!("cannot create the publication {name}")))?;
    Ok(record)
}

async fn unpublished(session: &mut PgConnection, name: &str) -> Result<Vec<Candidate>, Error> {
    let tables = tables::list(session).await?.published;
    let mut candidates = identity::inspect(session, &tables, name).await?;
    for Candidate { table, obstacle, .. } in &candidates {
        if let Some(why) = obstacle {
            return Err(Error::permanent("PUBLICATION", format!("table {table} {why}")));
        }
    }
    candidates.retain(|one| !one.is_published || one.former.is_some());
    Ok(candidates)
}

/// Adds the tables to the publication. Each table gets its own transaction. The session thus never holds one table's
/// lock while it waits for another's, which could deadlock.
async fn publish(
    session: &mut PgConnection,
    name: &str,
    mut missing: Vec<Candidate>,
    progress: &Progress,
) -> Result<(), Error> {
    progress.begin("publishing the tables", missing.len() as u64, "tables");
    let mut advanced = Instant::now();
    while !missing.is_empty() {
        let mut locked = Vec::new();
        for candidate in missing {
            let table = candidate.table.quoted();
            let mut script = String::new();
            if candidate.former.is_some() {
                script += &format!("ALTER TABLE ONLY {table} REPLICA IDENTITY FULL; ");
            }
            if !candidate.is_published {
                script += &format!("ALTER PUBLICATION {name} ADD TABLE ONLY {table}; ");
            }
            let published = try_locking(session, &table, &format!("{script} COMMIT")).await;
            if published.map_err(|error| error.of(format!("cannot publish table {}", candidate.table)))? {
                progress.advance(1);
                advanced = Instant::now();
            } else {
                progress.note(&format!("waiting for a lock on table {}", candidate.table));
                progress.keep_alive();
                locked.push(candidate);
            }
        }
        if let Some(first) = locked.first() {
            if advanced.elapsed() > CREATE_TIMEOUT {
                return Err(still_locked(&first.table.to_string(), CREATE_TIMEOUT).for_good());
            }
            sleep(LOCK_PAUSE).await;
        }
        missing = locked;
    }
    Ok(())
}

async fn put_back(session: &mut PgConnection, identities: &[Former]) -> Result<(), Error> {
    let (oids, indexes): (Vec<i64>, Vec<String>) =
        identities.iter().map(|one| (one.oid, one.index.clone())).unzip();
    let mut advanced = Instant::now();
    loop {
        let query = sqlx::query_as(STILL_FULL).bind(&oids).bind(&indexes);
        let left: Vec<(i64, String, bool)> = query.fetch_all(&mut *session).await?;
        let mut locked = None;
        for (oid, table, has_index) in left {
            let Some(former) = identities.iter().find(|one| one.oid == oid) else {
                continue;
            };
            let identity = match (has_index, former.kind.as_str()) {
                (true, _) => format!("USING INDEX {}", quoted(&former.index)),
                (false, "nothing") => "NOTHING".to_owned(),
                (false, _) => "DEFAULT".to_owned(),
            };
            let alter = format!("ALTER TABLE ONLY {table} REPLICA IDENTITY {identity}");
            if try_locking(session, &table, &alter).await? {
                leave_polled_stream(session, oid, &table).await?;
                execute(session, "COMMIT".to_owned()).await?;
                advanced = Instant::now();
            } else if advanced.elapsed() > REMOVE_TIMEOUT {
                return Err(still_locked(&table, REMOVE_TIMEOUT));
            } else {
                locked = Some(table);
            }
        }
        match locked {
            Some(_) => sleep(LOCK_PAUSE).await,
            None => return Ok(()),
        }
    }
}

/// Removes a table from the publication of a polling change stream. The stream may have added the table while the
/// table had `REPLICA IDENTITY FULL` for the move. If the table stayed published after losing that identity, its
/// updates would fail until the stream's next poll.
async fn leave_polled_stream(session: &mut PgConnection, oid: i64, table: &str) -> Result<(), Error> {
    let publication = polling::PUBLICATION;
    let is_listed = sqlx::query_scalar(IS_LISTED).bind(oid).bind(publication);
    match is_listed.fetch_one(&mut *session).await? {
        true => execute(session, format!("ALTER PUBLICATION {publication} DROP TABLE ONLY {table}")).await,
        false => Ok(()),
    }
}

/// Begins a transaction and runs `script`, which locks `table`. If another session holds a conflicting lock, rolls
/// back and returns false.
async fn try_locking(session: &mut PgConnection, table: &str, script: &str) -> Result<bool, Error> {
    // An asynchronous commit is enough, because a later commit flushes the WAL.
    let begin =
        |timeout| format!("BEGIN; SET LOCAL synchronous_commit = off; SET LOCAL lock_timeout = '{timeout}'");
    let attempt = format!("{}; {script}", begin(LOCK_TIMEOUT));
    if run_unless_locked(session, attempt.clone()).await? {
        return Ok(true);
    }
    // The blocker may be autovacuum. PostgreSQL cancels an autovacuum that has blocked a lock request for
    // `deadlock_timeout`. To trigger that, request a `SHARE UPDATE EXCLUSIVE` lock, which blocks no reads or writes.
    // Release the lock before retrying the script, because upgrading a lock can deadlock.
    let cancel_vacuum =
        format!("{}; LOCK TABLE ONLY {table} IN SHARE UPDATE EXCLUSIVE MODE; COMMIT", begin(VACUUM_TIMEOUT));
    Ok(run_unless_locked(session, cancel_vacuum).await? && run_unless_locked(session, attempt).await?)
}

async fn run_unless_locked(session: &mut PgConnection, script: String) -> Result<bool, Error> {
    match execute(session, script).await {
        Err(error) if error.code() == LOCK_NOT_AVAILABLE => {
            execute(session, "ROLLBACK".to_owned()).await.map(|()| false)
        }
        done => done.map(|()| true),
    }
}

/// The moves' publications, and their comments.
async fn list(source: &Source, session: &mut PgConnection) -> Result<Vec<(String, Option<String>)>, Error> {
    let owner = source.server().map(Server::owner_role);
    let mut all: Vec<(String, Option<String>)> =
        sqlx::query_as(PUBLICATIONS).bind(owner).fetch_all(session).await?;
    all.retain(|(name, _)| source::is_name(name));
    Ok(all)
}

async fn read(source: &Source, session: &mut PgConnection) -> Result<Option<Record>, Error> {
    let all = list(source, session).await?;
    let Some((name, comment)) = all.into_iter().find(|(name, _)| name == source.name()) else {
        return Ok(None);
    };
    let record = serde_json::from_str::<Record>(&comment.unwrap_or_default()).ok();
    let unreadable = || {
        let why = format!(
            "this release cannot read the comment on the publication {name}; use the release that created it, or drop \
             the publication and check the tables' replica identities"
        );
        Error::permanent("PUBLICATION", why)
    };
    record.filter(|it| it.version == VERSION).map(Some).ok_or_else(unreadable)
}

/// A statement that stops all publishing. It locks no table.
fn publish_nothing(name: &str) -> String {
    format!("ALTER PUBLICATION {name} SET (publish = '')")
}

fn comment(name: &str, record: &Record) -> Result<String, Error> {
    let text = serde_json::to_string(record).map_err(|error| Error::permanent("PUBLICATION", error))?;
    Ok(format!("COMMENT ON PUBLICATION {name} IS {}", literal(&text)))
}

fn to_wire(former: Former) -> v1::ReplicaIdentity {
    v1::ReplicaIdentity {
        schema: former.schema,
        table: former.table,
        former: former.kind,
        former_index: former.index,
    }
}

fn gone() -> Error {
    Error::permanent(slot::GAP, "the source has lost the move's publication; start again")
}

fn still_locked(table: &str, limit: Duration) -> Error {
    let why = format!(
        "other sessions kept table {table} locked for {} s; let their transactions or the running backup end",
        limit.as_secs()
    );
    Error::retry(TABLE_LOCKED, why)
}

async fn execute(session: &mut PgConnection, script: String) -> Result<(), Error> {
    sqlx::raw_sql(ours(script)).execute(session).await?;
    Ok(())
}
