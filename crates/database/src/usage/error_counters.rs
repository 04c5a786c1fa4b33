//! Reads PostgreSQL's own counters of failures. They stand in for the counts of errors where the agent cannot read the
//! server's log.

use reeve_convert::time;
use reeve_domain::TenantId;
use reeve_proto::v1::ErrorCounters;

use super::unsigned;
use crate::error::Error;
use crate::server::Server;

const COUNTERS: &str = "SELECT xact_rollback, deadlocks, (extract(epoch FROM stats_reset) * 1000000)::bigint \
    FROM pg_stat_database WHERE datname::text = $1";

/// Returns the counters of a tenant's database.
pub async fn read(server: &Server, tenant: &TenantId) -> Result<ErrorCounters, Error> {
    let (database, mut session) = (server.database(tenant), server.acquire("postgres").await?);
    let (rollbacks, deadlocks, reset): (i64, i64, Option<i64>) =
        sqlx::query_as(COUNTERS).bind(database.as_str()).fetch_one(&mut session).await?;
    server.release("postgres", session).await;
    Ok(ErrorCounters {
        rollbacks: unsigned(rollbacks),
        deadlocks: unsigned(deadlocks),
        reset_time: reset.map(time::from_micros),
    })
}
