//! Checks the health of PostgreSQL, for the agent's heartbeats and health probes.

use reeve_database::Error;
use sqlx::Row;

use super::Host;
use crate::liveness::{CHECK_TIMEOUT, CheckResult};
use crate::members::standbys::{self, StandbyLag};
use crate::mode::Mode;

/// The result of a health check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerHealth {
    pub check: CheckResult,
    pub version: String,
    pub system_identifier: String,
    /// The server accepts writes and is not in recovery.
    pub is_primary: bool,
    /// The timeline of the server's last checkpoint.
    pub timeline: u32,
    pub connections: u32,
    /// Connections that are idle outside a transaction.
    pub idle: u32,
    /// Connections that are idle inside a transaction.
    pub idle_in_transaction: u32,
    /// The value of `max_connections`.
    pub connections_limit: u32,
    /// The age, in transactions, of the oldest unfrozen row in any database.
    pub xid_age: u32,
}

fn saturating_u32(many: i64) -> u32 {
    u32::try_from(many.max(0)).unwrap_or(u32::MAX)
}

impl Host {
    /// The lag of the standbys that stream from this instance, except the intentionally delayed ones.
    pub async fn standby_lags(&self) -> Result<Vec<StandbyLag>, Error> {
        let config = &self.settings().standbys;
        if (config.from.is_empty() && !self.members.has_standbys()) || self.mode() != Mode::Primary {
            return Ok(Vec::new());
        }
        standbys::lags(&self.server, config).await
    }

    /// Forgets the cached version and system identifier. Call this after the data directory was replaced, because both
    /// may have changed.
    pub(crate) fn forget_identity(&self) {
        *self.facts.lock() = None;
    }

    /// Whether PostgreSQL answers.
    pub async fn is_up(&self) -> bool {
        self.health().await.check == CheckResult::Answered
    }

    /// Checks whether PostgreSQL responds, and reads its identity and its connection counts.
    pub async fn health(&self) -> ServerHealth {
        let check = match tokio::time::timeout(CHECK_TIMEOUT, self.query_health()).await {
            Ok(Ok(health)) => return health,
            Ok(Err(error)) => CheckResult::failed(&error),
            Err(_) => CheckResult::Silent,
        };
        let (version, system_identifier) = self.facts.lock().clone().unwrap_or_default();
        ServerHealth { check, version, system_identifier, ..ServerHealth::default() }
    }

    async fn query_health(&self) -> Result<ServerHealth, Error> {
        self.server.close_old_sessions();
        // Prefer a pooled connection, because PostgreSQL logs every new connection. If the postmaster does not appear
        // ready, test it with a new connection.
        let mut session = match self.postmaster.is_ready() {
            true => self.server.acquire("postgres").await?,
            false => self.server.control("postgres").await?,
        };
        let row = sqlx::query(
            "SELECT current_setting('server_version'), (SELECT system_identifier::text FROM pg_control_system()), \
             count(*), current_setting('max_connections')::bigint, (SELECT max(age(datfrozenxid))::bigint FROM pg_database), \
             count(*) FILTER (WHERE state = 'idle'), count(*) FILTER (WHERE state LIKE 'idle in%'), \
             NOT pg_is_in_recovery(), (SELECT timeline_id::bigint FROM pg_control_checkpoint()) \
             FROM pg_stat_activity WHERE backend_type = 'client backend'",
        )
        .fetch_one(&mut session)
        .await?;
        let version: String = row.try_get(0)?;
        // The version may look like "15.18 (Debian 15.18-0+deb12u1)". Report only the number, so that versions can be
        // compared.
        let version = version.split_whitespace().next().unwrap_or_default().to_owned();
        let (identifier, connections): (String, i64) = (row.try_get(1)?, row.try_get(2)?);
        *self.facts.lock() = Some((version.clone(), identifier.clone()));
        if connections < row.try_get::<i64, _>(3)? {
            self.server.release("postgres", session).await;
        }
        Ok(ServerHealth {
            check: CheckResult::Answered,
            version,
            system_identifier: identifier,
            connections: saturating_u32(connections),
            connections_limit: saturating_u32(row.try_get(3)?),
            xid_age: saturating_u32(row.try_get(4)?),
            idle: saturating_u32(row.try_get(5)?),
            idle_in_transaction: saturating_u32(row.try_get(6)?),
            is_primary: row.try_get(7)?,
            timeline: saturating_u32(row.try_get(8)?),
        })
    }
}
