//! Checks two things for each new session on a shared server: that the database is Reeve's, and that this agent holds
//! the group's advisory lock. Only the agent that holds this lock may manage an external server; see `acting`. A
//! taken-over server has no such lock.
//!
//! This check keeps a replaced agent from opening new sessions. The agent that takes over the lock also ends the
//! replaced agent's open sessions, so the replaced agent cannot change anything.

use parking_lot::Mutex;
use sqlx::{AssertSqlSafe, PgConnection, Row};

use super::Server;
use super::sharing::foreign;
use crate::error::Error;

/// The error code that an agent returns when it does not hold the lock.
pub const NOT_PRIMARY: &str = "NOT_PRIMARY";

/// The last known state of this process's lock.
#[derive(Default)]
pub(crate) struct Fence(pub(crate) Mutex<Holder>);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Holder {
    /// This process has never requested the lock.
    #[default]
    Unknown,
    /// The session `pid` holds the group's lock. That session also holds a second advisory lock, on the random
    /// `token`. The pid alone does not identify the session, because after a failover the new server may have a
    /// process with the same pid.
    Session {
        pid: i32,
        token: i32,
    },
    Lost,
}

pub(crate) fn not_acting() -> Error {
    Error::retry(NOT_PRIMARY, "this agent does not hold the group's lock on the server")
}

impl Server {
    /// Fails without logging in if the lock is already known to be lost.
    pub(super) fn refuse_if_lost(&self) -> Result<(), Error> {
        match self.holder() {
            Holder::Lost => Err(not_acting()),
            _ => Ok(()),
        }
    }

    /// Checks a new session of any role in one round trip. The query avoids `pg_stat_activity`, because reading that
    /// view makes PostgreSQL first list all of the account's role memberships.
    pub(super) async fn check_session(
        &self,
        session: &mut PgConnection,
        database: &str,
    ) -> Result<(), Error> {
        let is_tenants = self.is_shared() && self.tenant_of_database(database).is_some();
        let holds = match self.holder() {
            Holder::Lost => return Err(not_acting()),
            Holder::Unknown if !is_tenants => return Ok(()),
            Holder::Unknown => "true".to_owned(),
            Holder::Session { pid, token } => format!(
                "(SELECT pg_catalog.count(*) = 2 AND pg_catalog.bool_or(classid = {token}) \
                 FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND granted AND pid = {pid})"
            ),
        };
        let query = format!(
            "SELECT {holds}, pg_catalog.pg_get_userbyid(datdba) = '{}' FROM pg_catalog.pg_database \
             WHERE datname = pg_catalog.current_database()",
            self.owner_role()
        );
        let row = sqlx::raw_sql(AssertSqlSafe(query)).fetch_one(session).await?;
        match (row.try_get::<bool, _>(0)?, row.try_get::<bool, _>(1)?) {
            (false, _) => Err(not_acting()),
            (true, false) if is_tenants => Err(foreign(&format!("database {database}"))),
            (true, _) => Ok(()),
        }
    }

    pub(crate) fn holder(&self) -> Holder {
        let known = self.fence.as_ref().map(|fence| *fence.0.lock());
        known.unwrap_or_default()
    }

    /// Records the lock's holder. Also closes the idle sessions, because they were checked against the previous holder.
    pub(crate) fn set_holder(&self, holder: Holder) {
        if let Some(fence) = &self.fence {
            *fence.0.lock() = holder;
        }
        self.close_idle_sessions();
    }
}
