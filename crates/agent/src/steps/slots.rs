//! Looks for other programs' replication slots around the steps that replace or drop a tenant's database. A slot is
//! dropped only if the operation has accepted that, and is never left on a replaced database, where it would hold WAL.

use reeve_database::cdc::slots;
use reeve_database::{Capability, Error, foreign_slots};
use reeve_domain::consequence::some_names;
use reeve_domain::machine::operation::Goal;
use reeve_domain::tenant::slots::SLOT_LOSS;
use reeve_host::outcome::{Outcome, StepResult};
use reeve_proto::v1::step_order::Input;

use super::Context;
use super::backup::swap;

/// Runs a step whose order has `drop_slots`.
pub(crate) async fn forward(goal: Goal, context: &Context<'_>, may_drop: bool) -> StepResult {
    let server = context.hosting.server();
    let replaced = match context.input {
        Some(Input::SwapDatabase(order)) => Some(order.keep_as.as_str()),
        Some(Input::RetireDatabase(order)) => Some(order.keep_as.as_str()),
        _ => None,
    };
    // If an earlier attempt has swapped the databases, a slot of the tenant's database is a new one.
    let is_replaced = match replaced {
        Some(name) => swap::oid(context.hosting, name).await?.is_some(),
        None => false,
    };
    let found = match foreign_slots::of(server, &server.database(&context.tenant.id)).await {
        // The logins of a deleted tenant must be refused even if PostgreSQL is down. `drop_database` looks again.
        Err(_) if goal == Goal::RemoveHbaRules => Vec::new(),
        found => found?,
    };
    if !is_replaced && !found.is_empty() {
        check(goal, context, &found, may_drop)?;
    }
    if goal == Goal::DropDatabase {
        // `DROP DATABASE` drops the slots that are not in use, whatever the account's privileges.
        for name in &found {
            slots::release(server, name).await?;
        }
    }
    let outcome = super::forward(goal, context).await?;
    match replaced {
        Some(database) => drop_in(context, database, outcome).await,
        None => Ok(outcome),
    }
}

fn check(goal: Goal, context: &Context<'_>, found: &[String], may_drop: bool) -> Result<(), Error> {
    let can_drop = matches!(goal, Goal::RemoveHbaRules | Goal::DropDatabase)
        || context.hosting.server().capabilities().has(Capability::Replication);
    let remedy = match (can_drop, may_drop) {
        (true, true) => return Ok(()),
        (true, false) => "drop them with pg_drop_replication_slot, or pass --drop-slots",
        (false, _) => "Reeve's account lacks REPLICATION, so drop them with pg_drop_replication_slot",
    };
    let why =
        format!("the database has replication slots that cannot be kept: {}; {remedy}", some_names(found));
    Err(Error::permanent(SLOT_LOSS, why))
}

/// The replaced database accepts no connections, so no consumer can create its slot there again.
async fn drop_in(context: &Context<'_>, database: &str, outcome: Outcome) -> StepResult {
    let server = context.hosting.server();
    let mut warnings = Vec::new();
    for name in foreign_slots::of(server, database).await? {
        slots::remove(server, &name).await.map_err(|error| error.of(format!("replication slot {name}")))?;
        warnings.push(format!("the replication slot {name} was dropped, so its consumer must start again"));
    }
    Ok(outcome.with_warnings(&warnings))
}
