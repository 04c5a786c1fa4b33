//! Vacuums, analyzes and reindexes a tenant's database, one relation at a time.
//!
//! These commands evaluate index expressions, so they run in a session of the tenant's migration role. PostgreSQL skips
//! some relations with only a warning, so each statement is verified by its effect.

pub mod catalogs;
mod relations;
mod statement;

use std::time::Duration;

use reeve_domain::TenantId;
use reeve_proto::v1::{self, maintenance::Kind};
use sqlx::PgConnection;

use self::relations::Relation;
pub use self::relations::invalid_indexes;
use self::statement::Statements;
use crate::error::Error;
use crate::identifiers::tenants_own;
use crate::progress::Progress;
use crate::schema::lock_retry::{LockLimits, LockRetry};
use crate::server::Server;

/// The code of an operation that left some relations out.
const INCOMPLETE: &str = "MAINTENANCE_INCOMPLETE";
/// How long one attempt waits to drop what an interrupted reindex left.
const CLEANUP_WAIT: Duration = Duration::from_secs(60);
/// Relations that a message names.
const NAMED_MAX: usize = 5;

/// What was done.
#[derive(Debug, Default)]
pub struct Summary {
    pub lines: Vec<String>,
    pub warnings: Vec<String>,
}

/// One tenant's maintenance.
pub struct Maintenance<'a> {
    pub server: &'a Server,
    pub tenant: &'a TenantId,
    pub job: &'a v1::Maintain,
    pub progress: &'a Progress,
}

impl Maintenance<'_> {
    /// Whether an interruption can leave invalid indexes.
    pub fn is_concurrent_reindex(&self) -> bool {
        self.job.kind() == Kind::Reindex && !self.job.full
    }

    /// Works through the relations. One that fails fails the result, after the others have run.
    pub async fn run(&self, session: &mut PgConnection) -> Result<Summary, Error> {
        let mut statements = self.statements(session).await?;
        self.drop_leftovers_in(&mut statements).await?;
        let (done, unit) = self.words();
        let mut relations = relations::list(statements.session, self.job).await?;
        let mut summary = Summary::default();
        let invalid: Vec<Relation> = relations.extract_if(.., |one| !one.is_valid).collect();
        if !invalid.is_empty() {
            let names: Vec<String> = invalid.into_iter().map(|one| one.name).collect();
            let warning = format!("invalid indexes were left as they are: {}", some_of(&names));
            summary.warnings.push(warning);
        }
        self.progress.begin("", relations.len() as u64, unit);
        let (mut succeeded, mut failures) = (0, Vec::new());
        let mut limits = LockLimits {
            timeout: Duration::from_millis(self.job.lock_timeout_ms),
            retry_for: Duration::from_millis(self.job.retry_for_ms),
        };
        for relation in &relations {
            match self.maintain(&mut statements, relation, limits).await {
                Ok(()) => succeeded += 1,
                Err(error) if ends_session(&error) => return Err(error),
                Err(error) => {
                    failures.push(format!("{}: {error}", relation.name));
                    if error.code() == "LOCK_TIMEOUT" {
                        // The same transaction would hold up every other index, and each would leave a copy.
                        if self.is_concurrent_reindex() {
                            break;
                        }
                        limits.retry_for = Duration::ZERO;
                    }
                }
            }
            self.progress.advance(1);
        }
        let line = format!("{done} {succeeded} of {} {unit}", relations.len());
        if !failures.is_empty() {
            // The step's undo drops the copies of the indexes that failed.
            let why = format!("{line}; {}", some_of(&failures));
            return Err(Error::permanent(INCOMPLETE, why));
        }
        summary.lines.push(line);
        Ok(summary)
    }

    /// Drops the invalid copies of indexes that this operation's reindex has left, and returns how many there were.
    pub async fn drop_leftovers(&self, session: &mut PgConnection) -> Result<usize, Error> {
        self.drop_leftovers_in(&mut self.statements(session).await?).await
    }

    async fn statements<'s>(&'s self, session: &'s mut PgConnection) -> Result<Statements<'s>, Error> {
        let throttle = format!(
            "SET vacuum_cost_delay = {}; SET max_parallel_maintenance_workers = 0",
            self.job.cost_delay_ms
        );
        sqlx::raw_sql(tenants_own(throttle))
            .execute(&mut *session)
            .await?;
        let pid = sqlx::query_scalar("SELECT pg_catalog.pg_backend_pid()");
        Ok(Statements {
            server: self.server,
            progress: self.progress,
            pid: pid.fetch_one(&mut *session).await?,
            session,
            gives_way: !self.job.full,
        })
    }

    async fn drop_leftovers_in(&self, statements: &mut Statements<'_>) -> Result<usize, Error> {
        let Some(before) = &self.job.invalid_before else {
            return Ok(0);
        };
        let limits = LockLimits {
            timeout: Duration::from_millis(self.job.lock_timeout_ms),
            retry_for: CLEANUP_WAIT,
        };
        let leftovers = relations::leftovers(statements.session, &before.oids).await?;
        for name in &leftovers {
            let drop = format!("DROP INDEX CONCURRENTLY IF EXISTS {name}");
            let not_dropped = |error| {
                let why = format!("the invalid index {name} is not dropped yet: {error}");
                Error::retry(INCOMPLETE, why)
            };
            let mut retry = LockRetry::new(self.server, self.tenant, limits, &ignore_note);
            let mut is_dropped = false;
            while !is_dropped {
                let attempt = statements.attempt(&drop, name, CLEANUP_WAIT, &mut retry);
                is_dropped = attempt.await.map_err(not_dropped)?;
            }
        }
        Ok(leftovers.len())
    }

    async fn maintain(
        &self,
        statements: &mut Statements<'_>,
        relation: &Relation,
        limits: LockLimits,
    ) -> Result<(), Error> {
        if relation.is_exclusion && !self.job.full {
            let why = "the index of an exclusion constraint cannot be rebuilt concurrently; use --full";
            return Err(Error::permanent(INCOMPLETE, why));
        }
        let before = relations::marker(statements.session, self.job, relation).await?;
        let sql = format!("{} {}", self.command(), relation.name);
        // A concurrent reindex waits for older transactions without blocking any, so it waits long, and only once.
        let wait = match self.is_concurrent_reindex() {
            true => limits.retry_for.max(limits.timeout),
            false => limits.timeout,
        };
        let mut retry = LockRetry::new(self.server, self.tenant, limits, &ignore_note);
        while !statements.attempt(&sql, &relation.name, wait, &mut retry).await? {
            self.drop_leftovers_in(statements).await?;
        }
        match relations::marker(statements.session, self.job, relation).await? == before {
            true => Err(Error::permanent(
                INCOMPLETE,
                "PostgreSQL skipped it; check that the tenant's role owns it",
            )),
            false => Ok(()),
        }
    }

    fn command(&self) -> String {
        let job = self.job;
        match job.kind() {
            Kind::Reindex if job.full => "REINDEX INDEX".to_owned(),
            Kind::Reindex => "REINDEX INDEX CONCURRENTLY".to_owned(),
            Kind::Analyze => "ANALYZE".to_owned(),
            _ => format!(
                "VACUUM (FULL {}, FREEZE {}, ANALYZE {})",
                job.full, job.freeze, job.analyze
            ),
        }
    }

    fn words(&self) -> (&'static str, &'static str) {
        match self.job.kind() {
            Kind::Reindex => ("rebuilt", "indexes"),
            Kind::Analyze => ("analyzed", "tables"),
            _ => ("vacuumed", "tables"),
        }
    }
}

/// The progress names the relation instead.
fn ignore_note(_: &str) {}

/// Whether the session was lost, or ended by an operator or a shutdown.
fn ends_session(error: &Error) -> bool {
    error.code() == "CONNECTION" || error.code().starts_with("57P")
}

fn some_of(all: &[String]) -> String {
    let named = all[..all.len().min(NAMED_MAX)].join("; ");
    match all.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named}; and {more} more"),
    }
}
