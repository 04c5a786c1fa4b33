//! Measures standbys' lag on the primary, and sets up access for the standbys that an operator runs.

use std::time::Duration;

use reeve_database::{Error, Server};

use crate::installation::settings::StandbyConfig;

use crate::liveness::CHECK_TIMEOUT;

/// The role that standbys stream as. It is created without a password, and can log in once an operator sets one.
pub const STANDBY: &str = "ctl_standby";

/// The lag of each streaming standby, by name. If two standbys share a name, the larger lag is returned. The query
/// skips logical subscribers, and WAL receivers that replay nothing.
const LAGS: &str = "SELECT r.application_name, \
    max(pg_wal_lsn_diff(pg_current_wal_flush_lsn(), r.replay_lsn))::bigint, \
    coalesce(max(extract(epoch FROM r.replay_lag)), 0)::float8 \
    FROM pg_stat_replication r \
    WHERE r.replay_lsn IS NOT NULL AND r.state IS DISTINCT FROM 'backup' \
      AND r.pid NOT IN (SELECT active_pid FROM pg_replication_slots WHERE active AND slot_type = 'logical') \
    GROUP BY 1";

/// Whether the synchronous quorum of standbys has flushed the WAL up to `$1`.
const QUORUM_HAS: &str = "SELECT count(*) >= \
    coalesce(substring(current_setting('synchronous_standby_names') from '^ANY ([0-9]+)')::int, 0) \
    FROM pg_stat_replication WHERE sync_state = 'quorum' AND flush_lsn >= $1::pg_lsn";
const QUORUM_POLL: Duration = Duration::from_millis(20);

/// How far a standby is behind.
#[derive(Clone, Debug, PartialEq)]
pub struct StandbyLag {
    /// The standby's `application_name`.
    pub name: String,
    /// Bytes of WAL that the standby has not replayed.
    pub bytes: i64,
    pub seconds: f64,
}

/// The lag of the standbys that stream from this instance, except the intentionally delayed ones.
pub(crate) async fn lags(server: &Server, standbys: &StandbyConfig) -> Result<Vec<StandbyLag>, Error> {
    let query = sqlx::query_as(LAGS).fetch_all(server);
    let query = tokio::time::timeout(CHECK_TIMEOUT, query).await;
    let rows: Vec<(String, i64, f64)> = query
        .map_err(|_| Error::retry("SILENT", "cannot list the standbys that stream from PostgreSQL"))??;
    Ok(rows
        .into_iter()
        .filter(|(name, ..)| !standbys.late.contains(name))
        .map(|(name, bytes, seconds)| StandbyLag { name, bytes, seconds })
        .collect())
}

/// Waits until everything committed so far would survive a failover.
///
/// A successful commit does not prove that the standbys have the changes, because PostgreSQL also reports success when
/// its wait for the standbys is cancelled. A successful retry of an operation's step is no proof either. If the first
/// attempt already made the changes, the retry commits nothing and therefore does not wait for the standbys.
pub async fn wait_for_quorum(server: &Server) -> Result<(), Error> {
    let flushed = sqlx::query_scalar("SELECT pg_current_wal_flush_lsn()::text");
    let flushed: String = flushed.fetch_one(server).await?;
    while !sqlx::query_scalar(QUORUM_HAS).bind(&flushed).fetch_one(server).await? {
        tokio::time::sleep(QUORUM_POLL).await;
    }
    Ok(())
}

/// Creates the standbys' role, if the settings allow any standby.
pub(crate) async fn create_role(server: &Server, standbys: &StandbyConfig) -> Result<(), Error> {
    if standbys.from.is_empty() {
        return Ok(());
    }
    let known: i64 = sqlx::query_scalar("SELECT count(*) FROM pg_roles WHERE rolname = $1")
        .bind(STANDBY)
        .fetch_one(server)
        .await?;
    match known {
        0 => {
            server
                .execute_outside_transaction(format!(
                    "CREATE ROLE {STANDBY} LOGIN REPLICATION NOSUPERUSER NOCREATEDB NOCREATEROLE NOBYPASSRLS"
                ))
                .await
        }
        _ => Ok(()),
    }
}
