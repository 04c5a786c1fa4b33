//! Runs a dump's statements in the loader's sessions. A statement that PostgreSQL rejects does not end the load.

use std::collections::VecDeque;

use parking_lot::Mutex;
use sqlx::PgConnection;

use crate::backup::program::without_values;
use crate::postgres::Error;
use crate::postgres::identifiers::tenants_own;

const DEADLOCK: &str = "40P01";
const RAISED: &str = "P0001";
const NOT_SUPPORTED: &str = "0A000";
/// Of a column, a table or another object. Their messages quote no row.
const INVALID_DEFINITION: [&str; 3] = ["42611", "42P16", "42P17"];
const INVALID_BYTES: [&str; 2] = ["22021", "22P05"];

/// Why PostgreSQL rejected a statement, without row data.
#[derive(Clone, Debug)]
pub(in crate::backup) struct Rejection {
    pub(super) code: String,
    pub(super) constraint: Option<String>,
    reason: String,
}

impl Rejection {
    /// Fails if the connection or the server is at fault, so that the step is tried again.
    pub(super) fn of(error: sqlx::Error) -> Result<Rejection, Error> {
        let Some(rejected) = error.as_database_error() else {
            return Err(error.into());
        };
        let code = rejected.code().unwrap_or_default().into_owned();
        let reason = match code.as_str() {
            RAISED => "a function raised an error, which is in PostgreSQL's log",
            NOT_SUPPORTED => "PostgreSQL does not support that",
            code if INVALID_DEFINITION.contains(&code) => rejected.message(),
            code if INVALID_BYTES.contains(&code) => "it has bytes that are not valid in the encoding UTF-8",
            _ => without_values(rejected.message()),
        };
        let rejection = Rejection {
            constraint: rejected.constraint().map(str::to_owned),
            reason: reason.to_owned(),
            code,
        };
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

/// Several statements succeed or fail together.
pub(in crate::backup) async fn attempt(
    session: &mut PgConnection,
    sql: String,
) -> Result<Option<Rejection>, Error> {
    match sqlx::raw_sql(tenants_own(sql)).execute(session).await {
        Ok(_) => Ok(None),
        Err(error) => Rejection::of(error).map(Some),
    }
}

/// The statements that create one object.
#[derive(Clone, Debug)]
pub(super) struct Job {
    /// Such as `index public.visit_day`.
    pub(super) object: String,
    /// A `SET search_path`.
    pub(super) set_path: String,
    pub(super) sql: String,
    /// It adds a constraint that can be `NOT VALID`.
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

/// Two jobs can deadlock. [`retry`] then runs the one that lost.
pub(super) async fn in_parallel(
    [first, second]: &mut [PgConnection; 2],
    jobs: Vec<Job>,
) -> Result<Failed, Error> {
    let queue = Mutex::new(jobs.into());
    let (mut failed, more) = tokio::try_join!(work(first, &queue), work(second, &queue))?;
    failed.extend(more);
    Ok(failed)
}

/// Repeats failed jobs for as long as one succeeds. A dump does not know what the body of a function depends on.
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
