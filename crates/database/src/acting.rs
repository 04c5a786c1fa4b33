//! The advisory lock that lets one agent at a time act on an external server.
//!
//! The session that holds the lock puts its agent's epoch in `application_name`, so that a competing agent can read it.

use std::time::Duration;

use sqlx::PgConnection;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::error::Error;
use crate::server::Server;
pub use crate::server::fence::NOT_PRIMARY;
use crate::server::fence::{Holder, not_acting};
use crate::server::sharing::Sharing;

/// The code of the error for a server that accepts no writes.
pub const READ_ONLY: &str = "READ_ONLY";
const TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(20);

const IS_READ_ONLY: &str = "SELECT pg_is_in_recovery() OR current_setting('transaction_read_only')::boolean";
/// The sessions that hold or wait for the advisory lock (`$1`, `$2`). A tenant can take the lock too, and could put a
/// false epoch in its `application_name`. The query therefore returns that name only for Reeve's accounts.
const RIVALS: &str = "SELECT l.pid, coalesce(CASE WHEN a.usename = session_user \
        OR pg_has_role(a.usesysid, to_regrole($3)::oid, 'MEMBER') THEN a.application_name END, '') \
    FROM pg_locks l LEFT JOIN pg_stat_activity a USING (pid) \
    WHERE l.locktype = 'advisory' AND (l.classid::bigint, l.objid::bigint, l.objsubid) = ($1, $2, 2) \
        AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database()) AND l.pid IS NOT NULL";
/// The sessions that a former agent may have left open: admin sessions named `$1`, and the sessions of change streams,
/// migrations, dumps and restores.
const FORMER: &str = "SELECT pid FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND ( \
    (application_name = $1 OR starts_with(application_name, 'reeve-cdc') AND datid IN {our_databases}) \
        AND (usename = session_user OR pg_has_role(usesysid, to_regrole($2)::oid, 'MEMBER')) \
    OR usesysid IN {our_roles} AND usename ~ '^t_[0-9a-f]{12}_(mig|dump|new_[0-9a-f]{16})$')";
const TAKE_TOKEN: &str = "SELECT pg_backend_pid() FROM pg_advisory_lock($1, 0)";
const END: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid = ANY ($1)";

/// Holds the advisory lock of a server group.
/// Once this value is dropped, the [`Server`] refuses to open new admin sessions.
pub struct Lock {
    server: Server,
    session: Mutex<PgConnection>,
    holder: Holder,
}

impl Lock {
    /// Takes the lock, and ends the sessions of the agents that held it before.
    ///
    /// Fails if a session with a higher epoch than `epoch` holds the lock. If any other session holds the lock, that
    /// session is terminated.
    pub async fn take(server: &Server, epoch: u64) -> Result<Lock, Error> {
        let sharing = server.require_sharing()?;
        let name = format!("{} {epoch}", sharing.session_name("lock"));
        let token = rand::random::<i32>() & i32::MAX;
        server.set_holder(Holder::Lost);
        let mut session = server.open_for_lock(&name).await?;
        let taking = async {
            refuse_read_only(&mut session).await?;
            acquire(sharing, &mut session, epoch).await?;
            end_former_sessions(server, sharing, &mut session).await?;
            let pid = sqlx::query_scalar(TAKE_TOKEN).bind(token);
            Ok::<i32, Error>(pid.fetch_one(&mut session).await?)
        };
        // Each step has a shorter timeout of its own. This overall timeout fires only if the server stops responding.
        let pid = within(TIMEOUT * 3, taking).await?;
        let holder = Holder::Session { pid, token };
        server.set_holder(holder);
        Ok(Lock { server: server.clone(), session: Mutex::new(session), holder })
    }

    /// Fails if the lock's session has ended or does not respond, or if the server accepts no writes.
    pub async fn check(&self) -> Result<(), Error> {
        let mut session = self.session.lock().await;
        match within(TIMEOUT, refuse_read_only(&mut session)).await {
            Err(error) if error.code() != READ_ONLY => Err(not_acting().of(error)),
            checked => checked,
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // This process may have taken a newer lock in the meantime. Dropping the old `Lock` must not mark the newer
        // lock as lost.
        if self.server.holder() == self.holder {
            self.server.set_holder(Holder::Lost);
        }
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let silent = |_| Error::retry("CONNECTION", "PostgreSQL does not answer");
    tokio::time::timeout(limit, work).await.map_err(silent)?
}

async fn refuse_read_only(session: &mut PgConnection) -> Result<(), Error> {
    match sqlx::query_scalar(IS_READ_ONLY).fetch_one(session).await? {
        true => Err(Error::retry(READ_ONLY, "the server is in recovery or read-only")),
        false => Ok(()),
    }
}

async fn acquire(sharing: &Sharing, session: &mut PgConnection, epoch: u64) -> Result<(), Error> {
    let [high, low] = [sharing.number >> 32, sharing.number].map(|half| (half & 0x7fff_ffff) as i32);
    let (prefix, until) = (sharing.session_name("lock"), Instant::now() + TIMEOUT);
    loop {
        let attempt = sqlx::query_scalar("SELECT pg_try_advisory_lock($1, $2)");
        if attempt.bind(high).bind(low).fetch_one(&mut *session).await? {
            return Ok(());
        }
        let rivals = sqlx::query_as(RIVALS).bind(high).bind(low).bind(&sharing.mark);
        let rivals: Vec<(i32, String)> = rivals.fetch_all(&mut *session).await?;
        let epochs = rivals.iter().filter_map(|(_, name)| epoch_of(name, &prefix));
        if let Some(higher) = epochs.max().filter(|other| *other > epoch) {
            let why = format!(
                "an agent of epoch {higher} holds the group's lock, but this agent has epoch {epoch}"
            );
            return Err(Error::retry(NOT_PRIMARY, why));
        }
        if Instant::now() >= until {
            let why = "the session that holds the group's lock does not terminate";
            return Err(Error::retry("SESSIONS", why));
        }
        let pids: Vec<i32> = rivals.iter().map(|(pid, _)| *pid).collect();
        sqlx::query(END).bind(pids).execute(&mut *session).await?;
        tokio::time::sleep(PAUSE).await;
    }
}

fn epoch_of(name: &str, prefix: &str) -> Option<u64> {
    name.strip_prefix(prefix)?.trim().parse().ok()
}

/// Ends the sessions of former agents.
/// If such an agent reconnects, it checks the lock in its new session and finds that it has lost the lock.
async fn end_former_sessions(
    server: &Server,
    sharing: &Sharing,
    session: &mut PgConnection,
) -> Result<(), Error> {
    let former =
        sqlx::query_scalar(server.fill(FORMER)).bind(sharing.session_name("agent")).bind(&sharing.mark);
    let pids: Vec<i32> = former.fetch_all(&mut *session).await?;
    let until = Instant::now() + TIMEOUT;
    loop {
        let left = sqlx::query(END).bind(&pids).fetch_all(&mut *session).await?.len();
        if left == 0 {
            return Ok(());
        }
        if Instant::now() >= until {
            let why = format!("{left} sessions of the former agent do not terminate");
            return Err(Error::retry("SESSIONS", why));
        }
        tokio::time::sleep(PAUSE).await;
    }
}
