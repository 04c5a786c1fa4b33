//! The import's first session on its source, which holds its lock and later removes what it has created.

use std::time::Duration;

use reeve_database::online::publication;
use reeve_database::online::source::{APPLICATION_NAME, PREFIX, Source};
use reeve_database::server::connect;
use reeve_database::{Error, sqlstate_of};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection, PgConnection};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::closing;
use super::url::Address;
use crate::failure::{Exit, Failure};
use crate::session::Session;

const OLDEST_MAJOR: i32 = 13;
/// A pooler refuses or drops a login's settings.
const MARKER: &str = "reeve.import";
const PROBE: &str = "SELECT current_setting('server_version_num')::integer / 10000, \
    coalesce(current_setting('reeve.import', true), '') = 'on'";
/// It ends with the session, so it tells a running import from one that was killed. The keys spell "reev" and "impo".
const LOCK: &str = "SELECT pg_try_advisory_lock(1919247734, 1768779887)";
const END_OTHERS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() \
    AND usename = session_user AND application_name = $1 AND pid <> pg_backend_pid()";
const ENDING_MAX: Duration = Duration::from_secs(5);
const ENDING_POLL: Duration = Duration::from_millis(20);
const NOT_ACCEPTING: &str = "55000";

/// The database that is imported.
pub(super) struct Foreign {
    pub(super) source: Source,
    pub(super) options: PgConnectOptions,
    pub(super) database: String,
    pub(super) major: i32,
    /// It stays open while the database is closed.
    pub(super) session: Mutex<PgConnection>,
    pub(super) pid: i32,
}

impl Foreign {
    /// Fails if another import of this database is running.
    pub(super) async fn open(address: &Address) -> Result<Foreign, Failure> {
        let options = address.options();
        let major = probe(&options, address).await?;
        let name = format!("{PREFIX}{}", hex::encode(&uuid::Uuid::new_v4().as_bytes()[8..]));
        let source = Source::foreign(options.clone(), &name);
        let mut session = source.admin().await.map_err(failed)?;
        if !sqlx::query_scalar::<_, bool>(LOCK).fetch_one(&mut session).await.map_err(refused)? {
            return Err(still_running());
        }
        let pid = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut session);
        Ok(Foreign {
            pid: pid.await.map_err(refused)?,
            session: Mutex::new(session),
            database: address.database.clone(),
            source,
            options,
            major,
        })
    }

    /// The publications of imports that were killed.
    pub(super) async fn leftovers(&self) -> Result<Vec<String>, Failure> {
        let names = publication::leftovers(&self.source).await.map_err(failed)?;
        // The source may be a tenant of another fleet, which is moving it.
        let has_slot = "SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name::text = ANY ($1))";
        let mut session = self.session.lock().await;
        match sqlx::query_scalar(has_slot).bind(&names).fetch_one(&mut *session).await.map_err(refused)? {
            true => Err(still_running()),
            false => Ok(names),
        }
    }

    pub(super) async fn remove_leftovers(&self, names: &[String], session: &Session) -> Result<(), Failure> {
        for name in names {
            publication::remove(&self.source.named(name)).await.map_err(failed)?;
            session.say(&format!(
                "removed the publication {name} of an earlier import, and put its replica identities back"
            ));
        }
        Ok(())
    }

    /// Removes this import's slots and publication, and puts the replica identities back.
    pub(super) async fn clean_up(&self) -> Result<(), Error> {
        let mut session = self.session.lock().await;
        if session.ping().await.is_err() {
            *session = self.source.admin().await?;
            // The lock ended with the session, and another import may have begun since.
            if !sqlx::query_scalar::<_, bool>(LOCK).fetch_one(&mut *session).await? {
                return Err(Error::retry("PUBLICATION", "an import of this database holds its lock"));
            }
        }
        end_others(&mut session).await?;
        publication::remove_in(&self.source, &mut session).await
    }

    /// Ends the import's other sessions, with their temporary slots and their locks.
    pub(super) async fn end_other_sessions(&self) -> Result<(), Failure> {
        end_others(&mut *self.session.lock().await).await.map_err(failed)
    }
}

async fn end_others(session: &mut PgConnection) -> Result<(), Error> {
    let began = Instant::now();
    while began.elapsed() < ENDING_MAX {
        let end = sqlx::query(END_OTHERS).bind(APPLICATION_NAME);
        if end.fetch_all(&mut *session).await?.is_empty() {
            break;
        }
        sleep(ENDING_POLL).await;
    }
    Ok(())
}

/// Logs in once, to explain what is wrong with the address. Returns the server's major version.
async fn probe(options: &PgConnectOptions, address: &Address) -> Result<i32, Failure> {
    let unmet = |why: &str| Failure::new(Exit::Conflict, "the source cannot be followed", why);
    let pooler = || {
        unmet("the URL leads to a connection pooler, such as PgBouncer, which cannot carry replication or end sessions")
            .fix("give the host and port of PostgreSQL itself")
    };
    let mut session = match connect(&options.clone().options([(MARKER, "on")])).await {
        Ok(session) => session,
        Err(error) if error.to_string().contains("unsupported startup parameter") => return Err(pooler()),
        Err(error) if sqlstate_of(&error).as_deref() == Some(NOT_ACCEPTING) => {
            return Err(unmet("the database is closed, perhaps by the switch of an earlier import").fix(format!(
                "if `reeve tenant get` shows that import's tenant as active, the tenant has the current data, so leave the \
                 source closed. Once `reeve op ls` shows that import as undone, run in another database: {}",
                closing::reopening(&address.database, None)
            )));
        }
        Err(error) => {
            let what = format!("cannot connect to {} port {}", address.host, address.port);
            let failure = Failure::error(what, text_of(&error));
            return Err(match address.password {
                None => failure
                    .fix("check the URL; if it needs a password, put that into PGPASSWORD or ~/.pgpass"),
                Some(_) => failure,
            });
        }
    };
    let (major, is_direct): (i32, bool) =
        sqlx::query_as(PROBE).fetch_one(&mut session).await.map_err(refused)?;
    let _ = session.close().await;
    if !is_direct {
        return Err(pooler());
    }
    match major < OLDEST_MAJOR {
        true => Err(unmet(&format!("it runs PostgreSQL {major}, and {OLDEST_MAJOR} or later is needed"))
            .fix("import it without --follow")),
        false => Ok(major),
    }
}

fn still_running() -> Failure {
    let why = format!("the source has its sessions, under the application name {APPLICATION_NAME}");
    Failure::new(Exit::Conflict, "another import of this database is still running", why)
        .fix("stop that command; if its machine has failed, its sessions end within three minutes")
}

/// PostgreSQL's own message is safe to show here: the user can read the source anyway.
fn text_of(error: &sqlx::Error) -> String {
    match error.as_database_error() {
        Some(refusal) => refusal.message().to_owned(),
        None => error.to_string(),
    }
}

pub(super) fn refused(error: sqlx::Error) -> Failure {
    Failure::error("a statement failed on the source", text_of(&error))
}

pub(super) fn failed(error: Error) -> Failure {
    Failure::error(format!("{}: {error}", error.code()), "")
}
