//! Runs a dump's statements during a restore. If PostgreSQL rejects a statement, the restore continues.

use std::collections::VecDeque;

use futures::future::try_join_all;
use parking_lot::Mutex;
use sqlx::PgConnection;
use sqlx::postgres::PgDatabaseError;

use crate::error::Error;
use crate::identifiers::tenants_own;
use crate::redact;

const DEADLOCK: &str = "40P01";
const INVALID_BYTES: [&str; 2] = ["22021", "22P05"];

/// Why PostgreSQL rejected a statement, without row data.
#[derive(Clone, Debug)]
pub struct Rejection {
    pub code: String,
    pub(super) constraint: Option<String>,
    reason: String,
}

impl Rejection {
    /// Converts the error of a rejected statement. If the fault lies with the connection or the server and not with
    /// the statement, returns `Err`, so that the operation retries its current step.
    ///
    /// `definition` is the statement's SQL. Names that occur in it are not redacted from the rejection's reason.
    pub fn of(error: sqlx::Error, definition: &str) -> Result<Rejection, Error> {
        let rejected = error.as_database_error();
        let Some(rejected) = rejected.and_then(|error| error.try_downcast_ref::<PgDatabaseError>()) else {
            return Err(error.into());
        };
        let code = rejected.code();
        let reason = match code {
            _ if redact::is_raised(rejected) => {
                "a function raised an error, which is in PostgreSQL's log".to_owned()
            }
            _ if INVALID_BYTES.contains(&code) => {
                "it has bytes that are not valid in the encoding UTF-8".to_owned()
            }
            _ => {
                let mut known = redact::names_of(rejected, definition);
                // The dump defines every object, so these names come from the source's catalog and are safe to show.
                let attached =
                    [rejected.table(), rejected.column(), rejected.data_type(), rejected.constraint()];
                known.add_names(attached.into_iter().flatten());
                known.message(code, rejected.message())
            }
        };
        let rejection =
            Rejection { constraint: rejected.constraint().map(str::to_owned), reason, code: code.to_owned() };
        match Error::from(error) {
            error if error.is_permanent() || rejection.code == DEADLOCK => Ok(rejection),
            error => Err(error),
        }
    }
}

impl std::fmt::Display for Rejection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (SQLSTATE {})", self.reason, self.code)
    }
}

/// Runs the statements, which succeed or fail together. They must not contain row data.
pub async fn attempt(session: &mut PgConnection, sql: String) -> Result<Option<Rejection>, Error> {
    match sqlx::raw_sql(tenants_own(sql.clone())).execute(session).await {
        Ok(_) => Ok(None),
        Err(error) => Rejection::of(error, &sql).map(Some),
    }
}

/// The statements that create one object.
#[derive(Clone, Debug)]
pub(super) struct Job {
    /// The name in messages, such as `index public.visit_day`.
    pub(super) object: String,
    /// The `SET search_path` statement to run before `sql`.
    pub(super) set_path: String,
    pub(super) sql: String,
    /// Whether the job adds a constraint that can be marked `NOT VALID`.
    pub(super) can_skip_validation: bool,
}

pub(super) type Failed = Vec<(Job, Rejection)>;

impl Job {
    pub(super) async fn attempt(&self, session: &mut PgConnection) -> Result<Option<Rejection>, Error> {
        attempt(session, format!("{};\n{}", self.set_path, self.sql)).await
    }
}

pub(super) async fn in_order(session: &mut PgConnection, jobs: Vec<Job>) -> Result<Failed, Error> {
    work(session, &Mutex::new(jobs.into())).await
}

/// Runs the jobs in all sessions. If two jobs deadlock, one is returned as failed, and [`retry`] runs it again.
pub(super) async fn in_parallel(sessions: &mut [PgConnection], jobs: Vec<Job>) -> Result<Failed, Error> {
    let queue = Mutex::new(jobs.into());
    Ok(try_join_all(sessions.iter_mut().map(|session| work(session, &queue))).await?.concat())
}

/// Retries the failed jobs until a pass makes no progress. A dump does not record what a function's body depends on. A
/// job may therefore fail only because it needs an object that a later job creates.
pub(super) async fn retry(session: &mut PgConnection, mut failed: Failed) -> Result<Failed, Error> {
    loop {
        let count = failed.len();
        failed = in_order(session, failed.into_iter().map(|(job, _)| job).collect()).await?;
        if failed.len() == count {
            return Ok(failed);
        }
    }
}

async fn work(session: &mut PgConnection, queue: &Mutex<VecDeque<Job>>) -> Result<Failed, Error> {
    let mut failed = Vec::new();
    loop {
        let Some(job) = queue.lock().pop_front() else {
            return Ok(failed);
        };
        if let Some(rejection) = job.attempt(session).await? {
            failed.push((job, rejection));
        }
    }
}
