//! Checks the consumers of the source's other logical slots, such as Debezium. Once the switch has closed the source,
//! only a consumer that is already streaming gets the last changes.

use reeve_database::online::source::PREFIX;
use sqlx::PgConnection;

/// A consumer that is further behind could lose its connection long before it has everything.
const LAG_BYTES_MAX: i64 = 16 << 20;

/// The logical slots of the database `$1`, except those of imports, whose names begin with `$2`. On a quiet database a
/// consumer may confirm nothing for a long time, so what was sent to it counts too.
const SLOTS: &str = "SELECT slot_name::text, r.pid IS NOT NULL, \
        coalesce(pg_current_wal_flush_lsn() - greatest(r.sent_lsn, s.confirmed_flush_lsn), 0)::bigint \
    FROM pg_replication_slots s LEFT JOIN pg_stat_replication r ON r.pid = s.active_pid \
    WHERE database = $1 AND NOT starts_with(slot_name::text, $2) AND wal_status IS DISTINCT FROM 'lost' ORDER BY 1";

/// Each slot's name, whether its consumer is streaming, and its lag in bytes.
async fn list(session: &mut PgConnection, database: &str) -> sqlx::Result<Vec<(String, bool, i64)>> {
    sqlx::query_as(SLOTS).bind(database).bind(PREFIX).fetch_all(session).await
}

/// The slots from which no consumer is streaming.
pub(super) async fn idle(session: &mut PgConnection, database: &str) -> sqlx::Result<Vec<String>> {
    let slots = list(session, database).await?.into_iter();
    Ok(slots.filter(|(_, is_streaming, _)| !is_streaming).map(|(name, ..)| name).collect())
}

/// What the switch must wait for, if anything. It does not wait for the slots in `abandoned`.
pub(super) async fn obstacle(
    session: &mut PgConnection,
    database: &str,
    abandoned: &[String],
) -> sqlx::Result<Option<String>> {
    let mut slots = list(session, database).await?.into_iter();
    let behind = slots.find(|(name, is_streaming, lag)| {
        !abandoned.contains(name) && (!is_streaming || *lag > LAG_BYTES_MAX)
    });
    Ok(behind.map(|(name, ..)| format!("the consumer of the replication slot {name} to stream and catch up")))
}
