//! Reads how many sessions each unsealed database has had. A session that no sample saw shows only in that number.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::TenantId;

use crate::error::Error;
use crate::server::{Server, own_sessions};

const TOTALS: &str = "SELECT a.tenant, d.datname::text, d.oid::bigint, pg_stat_get_db_sessions(d.oid) \
    FROM {adopted} a JOIN pg_database d ON d.datname = a.datname WHERE NOT a.is_sealed AND (a.former IN {our_roles}) IS TRUE";
/// PostgreSQL counts only client backends. The agent counts its own sessions when it opens them.
const OPEN: &str = "SELECT datid::bigint, pid FROM pg_stat_activity WHERE backend_type = 'client backend' \
    AND datid IS NOT NULL AND application_name !~ '^reeve-(agent|observer|probe|backup|migrate|cdc)'";

/// The sessions of one database.
#[derive(Clone, Debug, Default)]
pub struct SessionCounts {
    /// The OID changes when a restore replaces the database.
    pub oid: i64,
    /// PostgreSQL's count of all sessions.
    pub total: i64,
    /// The process ids of the open sessions, whatever their login, except those of the agent.
    pub open: BTreeSet<i32>,
    /// How many sessions this process has opened since the previous reading.
    pub own: u64,
}

/// Reads the databases of all unsealed tenants.
pub async fn session_counts(server: &Server) -> Result<BTreeMap<TenantId, SessionCounts>, Error> {
    // The totals come first, so that each session in them is also open or among the agent's own, unless it has ended.
    let totals: Vec<(String, String, i64, i64)> =
        sqlx::query_as(server.fill(TOTALS)).fetch_all(server).await?;
    let sessions: Vec<(i64, i32)> = sqlx::query_as(OPEN).fetch_all(server).await?;
    let own = own_sessions::take_watched(totals.iter().map(|(_, database, ..)| database.clone()));
    let mut open: BTreeMap<i64, BTreeSet<i32>> = BTreeMap::new();
    for (oid, pid) in sessions {
        open.entry(oid).or_default().insert(pid);
    }
    let counts = totals.into_iter().filter_map(|(tenant, database, oid, total)| {
        let (open, own) = (open.remove(&oid).unwrap_or_default(), own.get(&database).copied().unwrap_or(0));
        Some((TenantId::parse(&tenant).ok()?, SessionCounts { oid, total, open, own }))
    });
    Ok(counts.collect())
}
