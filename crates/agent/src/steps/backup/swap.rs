//! The step `swap_database`: replaces the tenant's database with a side database, such as one that a restore has
//! loaded. The replaced database is kept under another name. Undoing a restore is a swap too.

use std::convert::Infallible;
use std::time::Duration;

use reeve_database::backup::side::SideDatabase;
use reeve_database::identifiers::quoted;
use reeve_database::online::closing;
use reeve_database::provision::database_settings;
use reeve_database::server::adopted;
use reeve_database::{Error, admission, adoption};
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::SwapDatabase;
use tokio::time::Instant;

use super::profile;
use super::sequences::{self, Handover};
use crate::hosting::{Hosting, MAY_END};
use crate::steps::{Context, database};

const TERMINATE_EVERY: Duration = Duration::from_millis(10);
/// How long an offline move waits for the slot of a change stream. Another move's load can delay the slot for minutes.
const SLOT_WAIT: Duration = Duration::from_secs(300);

pub(in crate::steps) async fn swap(context: &Context<'_>, order: &SwapDatabase) -> StepResult {
    let (hosting, tenant) = (context.hosting, &context.tenant.id);
    let outcome = rename(context, order).await?;
    if let Some(external) = hosting.external()
        && let Some(oid) = oid(hosting, &hosting.server().database(tenant)).await?
    {
        external.admission().note_swapped(tenant, oid).await?;
    }
    // The empty database that stood in for a lost one had no `CONNECT` to pass on.
    hosting.grant_connect(tenant).await?;
    context.arrival(&order.streams).prepare(SLOT_WAIT, outcome).await
}

async fn rename(context: &Context<'_>, order: &SwapDatabase) -> StepResult {
    let (hosting, tenant) = (context.hosting, &context.tenant.id);
    let incoming = SideDatabase::new(hosting.server(), tenant, &order.database)?;
    let kept = SideDatabase::new(hosting.server(), tenant, &order.keep_as)?;
    if oid(hosting, kept.name()).await?.is_some() {
        return Ok(Outcome::AlreadyTrue(Proof::of("the databases are swapped")));
    }
    if !incoming.is_ready().await? {
        let why =
            format!("database {} is gone or incomplete on this server; restore a backup", incoming.name());
        return Err(Error::permanent("SWAP_FAILED", why));
    }
    adopted::refuse_foreign_database(hosting.server(), tenant).await?;
    if order.refuse_reused_ids {
        sequences::check(context, incoming.name(), order).await?;
    }
    adoption::prepare_swap(hosting.server(), tenant, incoming.name()).await?;
    let lost_settings = match order.keeps_profile {
        true => Box::pin(profile::carry_over(context, &incoming)).await?,
        false => Vec::new(),
    };
    let is_adopted = hosting.server().is_adopted(tenant);
    let list = (!is_adopted).then(|| database_settings::list(tenant, incoming.name()));
    let name = hosting.server().database(tenant);
    let is_lost = oid(hosting, &name).await?.is_none();
    // A recovery replaces an empty database, which has neither the tenant's profile nor its sequences.
    let is_recovery = order.advance_sequences && !order.keeps_profile;
    // This comes before `create_empty`, after which a repeated step cannot tell that the database was lost.
    let warnings = match is_recovery || (order.advance_sequences && is_lost) {
        true => Vec::from_iter(
            Box::pin(sequences::skip_ahead(context, incoming.name(), order.had_version)).await?,
        ),
        false => Box::pin(sequences::advance(hosting.server(), incoming.name(), order)).await?,
    };
    if is_lost {
        // The tenant's database was lost. Create an empty database in its place, which the swap renames to `keep_as`.
        // If the step runs again, the check above needs a database named `keep_as` to detect that the swap is done.
        create_empty(context).await?;
    }
    let comment = incoming.take_comment().await?;
    // Only log a failure here. The database may be damaged, and it must still be possible to replace it.
    if let Err(error) = hosting.remove_streams(tenant).await {
        tracing::warn!(%error, "cannot remove the objects of change streams from the database that is being replaced");
    }
    let outgoing = oid(hosting, &name).await?;
    let mut handover = match order.advance_sequences && !is_recovery {
        true => Handover::open(context, incoming.name(), is_lost).await?,
        false => Handover::default(),
    };
    handover.warnings.extend(warnings);

    let (live, incoming, kept) = (quoted(&name), quoted(incoming.name()), quoted(kept.name()));
    // The first rename locks out new sessions, and then waits for the existing sessions to end.
    let renames = [
        format!("ALTER DATABASE {live} RENAME TO {kept}"),
        format!("ALTER DATABASE {incoming} RENAME TO {live}"),
        format!("ALTER DATABASE {kept} ALLOW_CONNECTIONS false"),
        format!("ALTER DATABASE {live} ALLOW_CONNECTIONS true"),
    ];
    hosting.expect_streams_in(&name);
    let (_unchanged, mut statements) = match hosting.external() {
        Some(external) => {
            let (guard, grants) = external.admission().hand_over(tenant, &order.database).await?;
            (Some(guard), grants)
        }
        None => (None, admission::copy_statements(hosting.server(), tenant, &name, &order.database).await?),
    };
    statements.extend(comment.into_iter().chain(list));
    statements.extend(renames);
    let (began, spared) = (Instant::now(), handover.pids.clone());
    let carry = Box::pin(handover.run(context, order.had_version));
    let swap = hosting.server().execute_ending_blockers_during(&statements, carry);
    tokio::select! {
        swapped = swap => swapped?,
        never = end_sessions(context, outgoing, &order.database, &spared) => match never {},
    }
    let proof = Proof::of(format!(
        "swapped in {} ms; the replaced database is {}",
        began.elapsed().as_millis(),
        order.keep_as
    ));
    Ok(Outcome::Done(proof.with_warnings(&handover.warnings).with_warnings(&lost_settings)))
}

/// Creates an empty database in place of the tenant's lost one. It does not count as ready, so that undoing the restore
/// does not put it in service.
async fn create_empty(context: &Context<'_>) -> Result<(), Error> {
    let (server, tenant) = (context.hosting.server(), context.tenant);
    if server.is_adopted(&tenant.id) {
        return SideDatabase::create_placeholder(server, tenant).await;
    }
    database::create(context).await?;
    let unmark = format!("COMMENT ON DATABASE {} IS NULL", quoted(tenant.id.as_str()));
    server.execute_outside_transaction(unmark).await
}

/// Keeps ending the sessions in the outgoing and the incoming database, also those of an adopted database's old logins.
/// The incoming database can have sessions too, for example from a monitoring tool that connects to every database.
///
/// The outgoing database is matched by OID, because the incoming database takes over its name. Matching by name would
/// also end the sessions that connect after the swap.
async fn end_sessions(
    context: &Context<'_>,
    outgoing: Option<i64>,
    incoming: &str,
    spared: &[i32],
) -> Infallible {
    let (hosting, logins) = (context.hosting, closing::logins_of(&context.tenant.id));
    let query = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
         WHERE (datid::bigint = $1 OR datname = $2 AND usename !~ $3) AND pid <> ALL ($4) AND {MAY_END}"
    );
    loop {
        // Ignore a failure: if sessions remain, the rename fails and reports that.
        let _ = sqlx::query(hosting.server().fill(&query))
            .bind(outgoing)
            .bind(incoming)
            .bind(&logins)
            .bind(spared)
            .execute(hosting.server())
            .await;
        tokio::time::sleep(TERMINATE_EVERY).await;
    }
}

pub(in crate::steps) async fn oid(hosting: &Hosting, database: &str) -> Result<Option<i64>, Error> {
    let query = sqlx::query_scalar("SELECT oid::bigint FROM pg_database WHERE datname = $1");
    Ok(query.bind(database).fetch_optional(hosting.server()).await?)
}
