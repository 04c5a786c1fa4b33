//! Closes the source database to all sessions when the import switches to the new tenant. Also reopens the database.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use reeve_database::identifiers::ours;
use reeve_database::online::closing::LOGGING_IN;
use reeve_database::online::source::Source;
use reeve_database::server::connect;
use reeve_database::{Error, sqlstate_of};
use sqlx::{Connection, PgConnection};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::FollowError;
use super::closure::{self, Before, Closure};
use super::source::{Foreign, refused};

/// Finds other databases to connect to. The source must be closed from another database, because PostgreSQL does not
/// let a session set `ALLOW_CONNECTIONS false` on its own database.
const OTHER_DATABASES: &str = "SELECT datname::text FROM pg_database WHERE datallowconn \
    AND datname <> current_database() AND has_database_privilege(oid, 'CONNECT') \
    ORDER BY datname <> 'postgres', datistemplate, datname LIMIT 5";
const READ_ONLY: &str = "SELECT split_part(setting, '=', 2) FROM pg_db_role_setting s, unnest(setconfig) AS setting, \
    pg_database d WHERE d.oid = s.setdatabase AND datname = $1 AND setrole = 0 \
    AND starts_with(setting, 'default_transaction_read_only=')";
const COMMENT: &str =
    "SELECT coalesce(shobj_description(oid, 'pg_database'), '') FROM pg_database WHERE datname = $1";
/// Lists the sessions that could write to the database `$1`. The columns match the fields of [`Backend`].
///
/// The join on `pg_roles` leaves out autovacuum workers, which have no role. The WAL senders of replication slots are
/// left out too, so that they keep running and deliver the last changes.
const SESSIONS: &str = "SELECT pid, quote_ident(r.rolname), r.rolsuper, backend_type IS NOT NULL, \
        me.rolsuper OR NOT r.rolsuper AND (pg_has_role(r.oid, 'USAGE') OR pg_has_role('pg_signal_backend', 'USAGE')) \
    FROM pg_stat_activity JOIN pg_roles r ON r.oid = usesysid JOIN pg_roles me ON me.rolname = current_user \
    WHERE datname = $1 AND pid NOT IN (SELECT pid FROM pg_stat_replication JOIN pg_replication_slots ON active_pid = pid) \
    ORDER BY pid";
const PREPARED: &str = "SELECT EXISTS (SELECT FROM pg_prepared_xacts WHERE database = $1)";
const NOT_ACCEPTING: &str = "55000";
const ENDING_MAX: Duration = Duration::from_secs(5);
const ENDING_POLL: Duration = Duration::from_millis(5);

/// A session in the source's database.
pub(super) struct Backend {
    pub(super) pid: i32,
    pub(super) role: String,
    pub(super) is_superuser: bool,
    /// Whether the importing role can see the session's transaction.
    pub(super) is_visible: bool,
    /// Whether the importing role may terminate the session.
    pub(super) can_be_ended: bool,
}

/// Closes and reopens the source's database, from a session in another database.
pub struct Closer<'a> {
    foreign: &'a Foreign,
    /// The database that this session is connected to.
    pub(super) outside: String,
    place: Source,
    pub(super) session: Mutex<PgConnection>,
    before: Before,
    /// The statements that undo [`Closer::close`].
    pub(super) reopening: String,
    /// Set before the database is closed, and cleared only once it is known to be open again.
    may_be_closed: AtomicBool,
}

impl<'a> Closer<'a> {
    /// Connects to another database of the source's server. Returns `None` if the role cannot log in to any of them.
    pub(super) async fn open(foreign: &'a Foreign) -> Result<Option<Closer<'a>>, FollowError> {
        let mut inside = foreign.session.lock().await;
        let others = sqlx::query_scalar(OTHER_DATABASES).fetch_all(&mut *inside).await;
        let others: Vec<String> = others.map_err(refused)?;
        let read_only = sqlx::query_scalar(READ_ONLY).bind(&foreign.database);
        let read_only: Option<String> = read_only.fetch_optional(&mut *inside).await.map_err(refused)?;
        let comment = sqlx::query_scalar(COMMENT).bind(&foreign.database);
        let comment: String = comment.fetch_one(&mut *inside).await.map_err(refused)?;
        // A database that was reopened by hand may still have an earlier import's record.
        let before = Before { comment: closure::parse(&comment).1.comment, read_only };
        for outside in others {
            let place = Source::foreign(foreign.options.clone().database(&outside), foreign.source.name());
            if let Ok(session) = place.admin().await {
                return Ok(Some(Closer {
                    foreign,
                    outside,
                    place,
                    session: Mutex::new(session),
                    reopening: before.reopening(&foreign.database),
                    before,
                    may_be_closed: AtomicBool::new(false),
                }));
            }
        }
        Ok(None)
    }

    /// Describes what the import must wait for before closing the database. Returns `None` if the database can be
    /// closed now.
    pub(super) async fn obstacle(&self) -> Result<Option<String>, Error> {
        let mut session = self.session.lock().await;
        obstacle(&mut session, &self.foreign.database).await
    }

    /// Makes the database refuse new sessions, and ends all existing sessions except those in `own_pids`. Then
    /// verifies that the sessions have ended and that a new login is refused.
    pub(super) async fn close(&self, closure: &Closure, own_pids: &[i32]) -> Result<(), Error> {
        let database = &self.foreign.database;
        let mut session = self.session.lock().await;
        if let Some(why) = obstacle(&mut session, database).await? {
            return Err(not_closed(&why));
        }
        self.may_be_closed.store(true, Ordering::Relaxed);
        sqlx::raw_sql(ours(self.before.closing(database, closure))).execute(&mut *session).await?;

        // Wait only for the logins that are already in progress. Later logins will be refused anyway. Waiting for
        // them too could take forever, because clients may keep reconnecting.
        let (began, mut starting) = (Instant::now(), logging_in(&mut session, database).await?);
        loop {
            let mut others = backends(&mut session, database).await?;
            others.retain(|one| one.pid != self.foreign.pid && !own_pids.contains(&one.pid));
            if others.is_empty() && starting.is_empty() {
                break;
            }
            if began.elapsed() >= ENDING_MAX {
                let why = obstacle(&mut session, database).await?;
                return Err(not_closed(&why.unwrap_or_else(|| "the source's sessions to end".to_owned())));
            }
            let pids: Vec<i32> = others.iter().filter(|one| one.can_be_ended).map(|one| one.pid).collect();
            let end = sqlx::query("SELECT pg_terminate_backend(pid) FROM unnest($1::int4[]) AS pid");
            end.bind(pids).execute(&mut *session).await?;
            sleep(ENDING_POLL).await;
            if !starting.is_empty() {
                let still = logging_in(&mut session, database).await?;
                starting.retain(|pid| still.contains(pid));
            }
        }
        if let Some(why) = obstacle(&mut session, database).await? {
            return Err(not_closed(&why));
        }
        match connect(&self.foreign.options).await {
            Err(error) if sqlstate_of(&error).as_deref() == Some(NOT_ACCEPTING) => Ok(()),
            Err(error) => Err(Error::from(error).of("cannot verify that the source refuses new sessions")),
            Ok(_) => {
                Err(Error::permanent("ADMISSION", "the source still admits new sessions after it was closed"))
            }
        }
    }

    /// Undoes [`Closer::close`], even if that call was interrupted. Returns whether there was anything to undo.
    pub(super) async fn reopen(&self) -> Result<bool, Error> {
        if !self.may_be_closed.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let mut session = self.session.lock().await;
        if session.ping().await.is_err() {
            *session = self.place.admin().await?;
        }
        sqlx::raw_sql(ours(self.reopening.clone())).execute(&mut *session).await?;
        self.may_be_closed.store(false, Ordering::Relaxed);
        Ok(true)
    }
}

pub(super) async fn backends(session: &mut PgConnection, database: &str) -> Result<Vec<Backend>, Error> {
    let rows: Vec<(i32, String, bool, bool, bool)> =
        sqlx::query_as(SESSIONS).bind(database).fetch_all(session).await?;
    let backend = |(pid, role, is_superuser, is_visible, can_be_ended)| Backend {
        pid,
        role,
        is_superuser,
        is_visible,
        can_be_ended,
    };
    Ok(rows.into_iter().map(backend).collect())
}

async fn obstacle(session: &mut PgConnection, database: &str) -> Result<Option<String>, Error> {
    if let Some(one) = backends(session, database).await?.iter().find(|one| !one.can_be_ended) {
        let Backend { pid, role, .. } = one;
        return Ok(Some(format!(
            "session {pid} of role {role} to end; the importing role is not allowed to terminate it"
        )));
    }
    // A prepared transaction could be committed after the copy is complete, and the copy would miss its writes.
    let is_prepared: bool = sqlx::query_scalar(PREPARED).bind(database).fetch_one(session).await?;
    Ok(is_prepared.then(|| "a prepared transaction to commit or roll back".to_owned()))
}

async fn logging_in(session: &mut PgConnection, database: &str) -> Result<Vec<i32>, Error> {
    Ok(sqlx::query_scalar(LOGGING_IN).bind(&[database][..]).fetch_all(session).await?)
}

fn not_closed(awaited: &str) -> Error {
    Error::retry("SESSIONS", format!("cannot close the source: waiting for {awaited}"))
}
