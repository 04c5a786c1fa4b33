//! The import's first session on its source. This session holds the import's lock, and later removes the objects that
//! the import created.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use reeve_database::online::publication;
use reeve_database::online::source::{APPLICATION_NAME, PREFIX, Source};
use reeve_database::server::connect;
use reeve_database::{Error, sqlstate_of};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection, PgConnection};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::url::Address;
use super::{Caller, FollowError, closure};

const OLDEST_MAJOR: i32 = 13;
/// A setting that the import sends at login to detect a connection pooler. A pooler either refuses the setting or does
/// not pass it on to the server.
const MARKER: &str = "reeve.import";
const PROBE: &str = "SELECT current_setting('server_version_num')::integer / 10000, \
    coalesce(current_setting('reeve.import', true), '') = 'on'";
/// Takes the import's advisory lock. PostgreSQL releases the lock when the session ends, even if the import is killed.
/// The lock is therefore held only while an import is running. The two keys spell "reev" and "impo" in ASCII.
const LOCK: &str = "SELECT pg_try_advisory_lock(1919247734, 1768779887)";
const END_OTHERS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() \
    AND usename = session_user AND application_name = $1 AND pid <> pg_backend_pid()";
const ENDING_MAX: Duration = Duration::from_secs(5);
const ENDING_POLL: Duration = Duration::from_millis(20);
const NOT_ACCEPTING: &str = "55000";

/// The database that is imported.
pub struct Foreign {
    pub(super) source: Source,
    pub(super) options: PgConnectOptions,
    pub(super) database: String,
    pub(super) major: i32,
    /// This session stays connected while the database is closed to new sessions.
    pub(super) session: Mutex<PgConnection>,
    pub(super) pid: i32,
}

impl Foreign {
    /// Fails if another import of this database is running.
    pub fn open(address: &Address) -> LocalBoxFuture<'_, Result<Foreign, FollowError>> {
        Box::pin(async move {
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
        })
    }

    /// The publications that killed imports have left behind.
    pub fn leftovers(&self) -> LocalBoxFuture<'_, Result<Vec<String>, FollowError>> {
        Box::pin(async move {
            let names = publication::leftovers(&self.source).await.map_err(failed)?;
            // If a replication slot has the same name as a publication, the publication is still in use. For example,
            // the source may be a tenant that another Reeve installation is moving.
            let has_slot =
                "SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name::text = ANY ($1))";
            let mut session = self.session.lock().await;
            match sqlx::query_scalar(has_slot).bind(&names).fetch_one(&mut *session).await.map_err(refused)? {
                true => Err(still_running()),
                false => Ok(names),
            }
        })
    }

    pub fn remove_leftovers<'a>(
        &'a self,
        names: &'a [String],
        caller: &'a dyn Caller,
    ) -> LocalBoxFuture<'a, Result<(), FollowError>> {
        Box::pin(async move {
            for name in names {
                publication::remove(&self.source.named(name)).await.map_err(failed)?;
                caller.progress(&format!(
                    "removed the publication {name} of an earlier import, and restored the tables' replica identities"
                ));
            }
            Ok(())
        })
    }

    /// Removes this import's slots and publication, and restores the tables' replica identities.
    pub(super) async fn clean_up(&self) -> Result<(), Error> {
        let mut session = self.session.lock().await;
        if session.ping().await.is_err() {
            *session = self.source.admin().await?;
            // The lock was released with the old session. Take it again, because another import may have begun since.
            if !sqlx::query_scalar::<_, bool>(LOCK).fetch_one(&mut *session).await? {
                return Err(Error::retry("PUBLICATION", "an import of this database holds the import lock"));
            }
        }
        end_others(&mut session).await?;
        publication::remove_in(&self.source, &mut session).await
    }

    /// Ends the import's other sessions, which drops their temporary slots and releases their locks.
    pub(super) async fn end_other_sessions(&self) -> Result<(), FollowError> {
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

/// Makes a test login, so that any problem with the address gets a specific error. Returns the server's major version.
pub(super) async fn probe(options: &PgConnectOptions, address: &Address) -> Result<i32, FollowError> {
    let mut session = match connect(&options.clone().options([(MARKER, "on")])).await {
        Ok(session) => session,
        Err(error) if error.to_string().contains("unsupported startup parameter") => {
            return Err(FollowError::Pooler);
        }
        Err(error) if sqlstate_of(&error).as_deref() == Some(NOT_ACCEPTING) => {
            return Err(FollowError::Closed { reopening: closure::opening(&address.database, None) });
        }
        Err(error) => {
            return Err(FollowError::Connect {
                host: address.host.clone(),
                port: address.port,
                why: text_of(&error),
                has_password: address.password.is_some(),
            });
        }
    };
    let (major, is_direct): (i32, bool) =
        sqlx::query_as(PROBE).fetch_one(&mut session).await.map_err(refused)?;
    let _ = session.close().await;
    if !is_direct {
        return Err(FollowError::Pooler);
    }
    match major < OLDEST_MAJOR {
        true => Err(FollowError::SourceTooOld { major, oldest: OLDEST_MAJOR }),
        false => Ok(major),
    }
}

fn still_running() -> FollowError {
    FollowError::StillRunning { application_name: APPLICATION_NAME }
}

/// Returns the error's message. PostgreSQL's message may quote data from the source. It is still safe to show, because
/// the user can read that data anyway.
fn text_of(error: &sqlx::Error) -> String {
    match error.as_database_error() {
        Some(refusal) => refusal.message().to_owned(),
        None => error.to_string(),
    }
}

pub(super) fn refused(error: sqlx::Error) -> FollowError {
    FollowError::Statement(text_of(&error))
}

pub(super) fn failed(error: Error) -> FollowError {
    FollowError::Database(error)
}
