//! Checks whether a database can be copied while it takes writes, and estimates how long the switch will pause its
//! clients. The check is read-only.

use reeve_proto::v1::MovePlan;
use sqlx::PgConnection;

use super::identity::{self, Candidate};
use super::source::Source;
use super::tables::{self, Table, Tables};
use crate::error::Error;

const OLDEST_MAJOR: i32 = 13;
/// The maximum number of tables that one sentence names.
const NAMES_MAX: usize = 3;

/// Constants for estimating the pause. `FIXED_MS` is the time to pause the clients, close the source and swap the
/// databases. The other constants estimate the checks and the copying during the pause.
const FIXED_MS: u64 = 500;
const TABLES_PER_MS: u64 = 5;
const SEQUENCES_PER_MS: u64 = 5;
const MS_PER_COPIED_RELATION: u64 = 10;
const BYTES_PER_MS: u64 = 10_000;

const MAJOR: &str = "SELECT current_setting('server_version_num')::integer / 10000";
/// The reasons why the source cannot be moved online, in the order in which to fix them. Two free slots and WAL senders
/// are needed, because the comparison uses its own slot and WAL sender.
const OBSTACLES: &str = "SELECT what FROM pg_roles, LATERAL (VALUES
        (pg_is_in_recovery(), 'the source is a standby; use its primary'),
        (current_setting('wal_level') <> 'logical', 'the source does not run with wal_level = logical; ' || $1),
        (NOT (rolsuper OR rolreplication OR coalesce(pg_has_role(to_regrole('rds_replication')::oid, 'MEMBER'), false)),
            format('the login %I lacks REPLICATION (on RDS and Aurora: the role rds_replication)', rolname)),
        (NOT has_database_privilege(current_database(), 'CREATE'),
            format('the login %I lacks CREATE on the database, which a publication needs', rolname)),
        (current_setting('max_replication_slots')::integer - (SELECT count(*) FROM pg_replication_slots) < 2,
            'the source has fewer than two free replication slots; raise max_replication_slots'),
        (current_setting('max_wal_senders')::integer - (SELECT count(*) FROM pg_stat_replication) < 2,
            'the source has fewer than two free WAL senders; raise max_wal_senders'),
        (to_regnamespace('_reeve_move') IS NOT NULL, 'the schema _reeve_move is reserved for Reeve; rename yours')
    ) AS checks (is_obstacle, what) WHERE rolname = current_user AND is_obstacle";
/// Returns the size of the database, and the size of the data that is copied during the pause. If a relation is locked
/// exclusively, the query uses the planner's size estimate, because reading the real size would block.
const SIZES: &str = "SELECT pg_database_size(current_database()), (
    SELECT coalesce(sum(CASE WHEN oid IN (SELECT relation FROM pg_locks WHERE mode = 'AccessExclusiveLock')
        THEN relpages::bigint * current_setting('block_size')::bigint ELSE pg_total_relation_size(oid) END), 0)::bigint
    FROM pg_class WHERE oid = ANY ($1::bigint[]::oid[]) OR $2 AND oid = 'pg_largeobject'::regclass)";
const NOTES: &str = "SELECT what FROM (VALUES
        (strpos(current_setting('synchronous_standby_names'), '*') > 0,
            'synchronous_standby_names has *, so the source could take the copy for a synchronous standby; name the standbys'),
        (EXISTS (SELECT FROM pg_prepared_xacts), 'the copy begins only after the prepared transactions have ended')
    ) AS checks (applies, what) WHERE applies";

/// Plans a move. The plan lists obstacles if the source's changes cannot be followed.
pub async fn inspect(source: &Source) -> Result<MovePlan, Error> {
    let mut session = source.admin().await?;
    let major: i32 = sqlx::query_scalar(MAJOR).fetch_one(&mut session).await?;
    if major < OLDEST_MAJOR {
        let why = format!("the source runs PostgreSQL {major}, and {OLDEST_MAJOR} or later is needed");
        return Ok(MovePlan { obstacles: vec![why], ..MovePlan::default() });
    }
    let remedy = match source.server().is_some_and(|server| !server.is_external()) {
        true => "run `reeve group config set GROUP wal_level=logical`, then `reeve group restart GROUP`",
        false => {
            "set it and restart the server (on RDS and Aurora: rds.logical_replication = 1; on Cloud SQL: \
             cloudsql.logical_decoding = on)"
        }
    };
    let obstacles = sqlx::query_scalar(OBSTACLES).bind(remedy);
    let mut plan = MovePlan {
        obstacles: obstacles.fetch_all(&mut session).await?,
        notes: sqlx::query_scalar(NOTES).fetch_all(&mut session).await?,
        ..MovePlan::default()
    };
    let tables = tables::list(&mut session).await?;
    let candidates = identity::inspect(&mut session, &tables.published, source.name()).await?;
    describe_identities(&candidates, &mut plan);
    estimate(&mut session, &tables, &mut plan).await?;
    Ok(plan)
}

/// The tables that get `REPLICA IDENTITY FULL` while they are published.
pub async fn keyless(
    source: &Source,
    session: &mut PgConnection,
    tables: &Tables,
) -> Result<Vec<Table>, Error> {
    let candidates = identity::inspect(session, &tables.published, source.name()).await?;
    let keyless = candidates.into_iter().filter(|one| one.former.is_some());
    Ok(keyless.map(|one| one.table).collect())
}

fn describe_identities(candidates: &[Candidate], plan: &mut MovePlan) {
    let mut reasons: Vec<&str> = candidates.iter().filter_map(|one| one.obstacle).collect();
    reasons.sort_unstable();
    reasons.dedup();
    for why in reasons {
        let mut tables = candidates.iter().filter(|one| one.obstacle == Some(why));
        let first = tables.next().map(|one| one.table.to_string()).unwrap_or_default();
        plan.obstacles.push(match tables.count() {
            0 => format!("table {first} {why}"),
            more => format!("table {first} (and {more} more) {why}"),
        });
    }
    let keyless = candidates.iter().filter(|one| one.former.is_some());
    if let Some(names) = names(keyless.map(|one| one.table.to_string()).collect()) {
        plan.notes.push(format!(
            "tables without a usable key get REPLICA IDENTITY FULL during the copy, and their updates and deletes are \
             slow to apply: {names}"
        ));
    }
}

async fn estimate(session: &mut PgConnection, tables: &Tables, plan: &mut MovePlan) -> Result<(), Error> {
    // Skip extension tables that have a dump condition. The condition excludes the rows that came with the extension,
    // so little of such a table is copied.
    let configuration = tables.extension_tables.iter().filter(|one| one.condition.is_empty());
    let copied: Vec<_> = tables.unlogged.iter().chain(&tables.views).chain(configuration).collect();
    let oids: Vec<i64> = copied.iter().map(|table| table.oid).collect();
    let sizes = sqlx::query_as(SIZES).bind(oids).bind(tables.has_large_objects);
    let (database_bytes, pause_bytes): (i64, i64) = sizes.fetch_one(session).await?;
    (plan.database_bytes, plan.pause_bytes) = (database_bytes.unsigned_abs(), pause_bytes.unsigned_abs());
    plan.expected_pause_ms = FIXED_MS
        + tables.published.len() as u64 / TABLES_PER_MS
        + tables.sequences.len() as u64 / SEQUENCES_PER_MS
        + copied.len() as u64 * MS_PER_COPIED_RELATION
        + plan.pause_bytes / BYTES_PER_MS;

    let large_objects = tables.has_large_objects.then(|| "large objects".to_owned());
    let copied = large_objects.into_iter().chain(copied.iter().map(ToString::to_string));
    if let Some(names) = names(copied.collect()) {
        plan.notes.push(format!("data that logical decoding omits is copied during the pause: {names}"));
    }
    Ok(())
}

fn names(all: Vec<String>) -> Option<String> {
    match all.len() {
        0 => None,
        1..=NAMES_MAX => Some(all.join(", ")),
        count => Some(format!("{} and {} more", all[..NAMES_MAX].join(", "), count - NAMES_MAX)),
    }
}
