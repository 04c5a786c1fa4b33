//! The step `maintain`: vacuums, analyzes or reindexes a tenant's database.
//!
//! A concurrent reindex takes two attempts. The first only lists the indexes that are already invalid, and the registry
//! stores that list. Any later attempt, on any agent, can then tell which invalid indexes this operation left behind.

use reeve_database::Error;
use reeve_database::maintenance::{self, Maintenance, catalogs};
use reeve_database::roles::migrator;
use reeve_domain::tenant::maintenance::task::INVALID_INDEXES_MAX;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::step_order::Input;
use reeve_proto::v1::{self, step_report};
use sqlx::{Connection, PgConnection};

use super::Context;

pub(super) async fn forward(context: &Context<'_>) -> StepResult {
    let maintenance = maintenance(context)?;
    let job = maintenance.job;
    if maintenance.is_concurrent_reindex() && job.invalid_before.is_none() {
        return list_invalid_indexes(&maintenance).await;
    }
    let mut session = log_in(context).await?;
    let result = maintenance.run(&mut session).await;
    // Ignore an error: dropping the socket ends the session anyway.
    let _ = session.close().await;
    let mut summary = result.map_err(count_attempt)?;
    if job.freeze && job.tables.is_empty() {
        catalogs::freeze(&maintenance, &mut summary).await?;
    }
    let proof = Proof { lines: summary.lines, ..Proof::default() };
    Ok(Outcome::Done(proof.with_warnings(&summary.warnings)))
}

/// Ends the running statement, and drops the invalid indexes that the statement left. An index that is in use is kept,
/// and a warning names it.
pub(super) async fn undo(context: &Context<'_>) -> StepResult {
    let maintenance = maintenance(context)?;
    if maintenance.job.invalid_before.is_none() {
        migrator::disable(maintenance.server, maintenance.tenant).await?;
        return Ok(Outcome::Done(Proof::of("the work has stopped")));
    }
    let mut session = log_in(context).await?;
    let left = maintenance.drop_leftovers(&mut session).await;
    let _ = session.close().await;
    Ok(Outcome::Done(Proof::of("the work has stopped").with_warnings(&left?)))
}

fn maintenance<'a>(context: &Context<'a>) -> Result<Maintenance<'a>, Error> {
    let Some(Input::Maintain(job)) = context.input else {
        return Err(Error::permanent("BAD_ORDER", "the step was sent without its input"));
    };
    Ok(Maintenance {
        server: context.hosting.server(),
        tenant: &context.tenant.id,
        job,
        progress: context.progress,
    })
}

async fn list_invalid_indexes(maintenance: &Maintenance<'_>) -> StepResult {
    let mut session = maintenance.server.control(&maintenance.server.database(maintenance.tenant)).await?;
    let oids = maintenance::invalid_indexes(&mut session).await?;
    let _ = session.close().await;
    if oids.len() > INVALID_INDEXES_MAX {
        let why = format!("the database has over {INVALID_INDEXES_MAX} invalid indexes; drop them first");
        return Err(Error::permanent("MAINTENANCE_NOT_STARTED", why));
    }
    Ok(Outcome::Done(Proof {
        result: Some(step_report::Result::InvalidIndexes(v1::InvalidIndexes { oids })),
        ..Proof::default()
    }))
}

/// Logs in as the migration role, and ends an earlier attempt's session. The role normally cannot log in, so this
/// function enables it for a moment. The isolation check would report the enabled role, so the function holds the
/// tenant's lock to block that check.
async fn log_in(context: &Context<'_>) -> Result<PgConnection, Error> {
    let open = migrator::open_once(context.hosting.server(), &context.tenant.id);
    match context.tenant_lock {
        Some(lock) => lock.change(open).await,
        None => open.await,
    }
}

/// Gives the error a code that counts towards the step's limit of attempts. A lost connection normally does not count,
/// so a table that crashes the server would be retried for ever.
fn count_attempt(error: Error) -> Error {
    match error.is_permanent() {
        true => error,
        false => Error::retry("STEP_FAILED", error),
    }
}
