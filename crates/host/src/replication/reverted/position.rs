//! Reads a primary's WAL position from PostgreSQL.

use reeve_database::Error;
use reeve_domain::group::replication::Lsn;
use reeve_domain::group::reverted::WalPosition;

use crate::handle::Host;

const PAGE_BYTES: u64 = 8_192;

const AT_START: &str = "SELECT system_identifier, timeline_id::int8, (checkpoint_lsn - '0/0')::int8 \
    FROM pg_control_system(), pg_control_checkpoint()";
/// Fails on a standby.
const FLUSHED: &str = "SELECT system_identifier, ('x' || left(pg_walfile_name(lsn), 8))::bit(32)::int8, \
    (lsn - '0/0')::int8 FROM pg_control_system(), pg_current_wal_flush_lsn() AS lsn";
const ROW_CHANGES: &str =
    "SELECT coalesce(sum(tup_inserted + tup_updated + tup_deleted), 0)::int8 FROM pg_stat_database";

/// Where the WAL ended when PostgreSQL started. This reads the position of the last checkpoint, so call it right after
/// the start. The last checkpoint is then still the shutdown checkpoint or the end-of-recovery checkpoint. The result
/// therefore excludes WAL that PostgreSQL has written since its start.
pub(super) async fn at_start(host: &Host) -> Result<WalPosition, Error> {
    read(host, AT_START).await
}

/// The position up to which the WAL is flushed to disk. It excludes asynchronous commits that a crash could still lose.
pub(super) async fn flushed(host: &Host) -> Result<WalPosition, Error> {
    read(host, FLUSHED).await
}

/// Whether a flushed position is known to be the end of a record. A position at a page boundary may be in the middle
/// of a record, because PostgreSQL also flushes page by page. Crash recovery would then end before that record.
pub(super) fn ends_record(position: &WalPosition) -> bool {
    !position.lsn.0.is_multiple_of(PAGE_BYTES)
}

/// A number that changes when rows are written. The agent's heartbeats and its switches of WAL segments do not
/// change it.
pub(super) async fn row_changes(host: &Host) -> Result<i64, Error> {
    Ok(sqlx::query_scalar(ROW_CHANGES).fetch_one(host.server()).await?)
}

async fn read(host: &Host, query: &'static str) -> Result<WalPosition, Error> {
    let (identifier, timeline, lsn): (i64, i64, i64) = sqlx::query_as(query).fetch_one(host.server()).await?;
    Ok(WalPosition {
        system_identifier: identifier.cast_unsigned(),
        timeline: timeline as u32,
        lsn: Lsn(lsn.cast_unsigned()),
    })
}
