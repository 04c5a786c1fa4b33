//! Estimates the WAL that imports write on their source's server, when the new tenants are on that same server.
//!
//! The import's slot retains that WAL too, but `--max-retained-wal` limits only what the source's clients write.

use std::collections::BTreeMap;

use sqlx::PgConnection;

use super::FollowError;
use super::queue::RUNNING;
use super::source::refused;

/// Loading a database writes each table and index to the WAL once. The factor leaves a margin for record headers.
const WAL_PER_BYTE: u64 = 2;
/// If the server has a database of the tenant `$1`, lists the size of each database that is being imported, except
/// those in `$3`.
const SIZES: &str = "SELECT oid::bigint, pg_database_size(oid) FROM pg_database \
    WHERE EXISTS (SELECT FROM pg_database WHERE starts_with(datname, $1)) \
        AND oid IN (SELECT database FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 2 AND classid::bigint = $2) \
        AND oid::bigint <> ALL ($3) AND has_database_privilege(oid, 'CONNECT')";

/// The size of each database that was imported at some time during this import, by OID.
#[derive(Default)]
pub(super) struct OwnWal(BTreeMap<i64, u64>);

impl OwnWal {
    /// Returns the estimate in bytes, which is 0 if `tenant` is on another server.
    pub(super) async fn update(
        &mut self,
        session: &mut PgConnection,
        tenant: &str,
    ) -> Result<u64, FollowError> {
        let known: Vec<i64> = self.0.keys().copied().collect();
        let query = sqlx::query_as(SIZES).bind(tenant).bind(RUNNING).bind(known);
        let sizes: Vec<(i64, i64)> = query.fetch_all(session).await.map_err(refused)?;
        self.0.extend(sizes.into_iter().map(|(oid, size)| (oid, size.unsigned_abs())));
        Ok(WAL_PER_BYTE * self.0.values().sum::<u64>())
    }
}
