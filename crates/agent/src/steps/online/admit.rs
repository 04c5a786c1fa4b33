//! The step `admit_changes`: creates a temporary login on the target of a move. The source's agent uses this login to
//! apply the tenant's ongoing changes to the target's copy of the database. The step also creates the slots of the
//! tenant's change streams.

use reeve_database::Error;
use reeve_database::backup::bad_order;
use reeve_database::backup::side::SideDatabase;
use reeve_database::online::login::{self, Route};
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::step_order::Input;

use crate::steps::Context;

pub(crate) async fn forward(context: &Context<'_>) -> StepResult {
    let Some(Input::AdmitChanges(order)) = context.input else {
        return Err(bad_order("the step was sent without its input"));
    };
    let side = SideDatabase::new(context.hosting.server(), &context.tenant.id, &order.database)?;
    login::create(&side, &order.verifier, order.start_lsn, Route::Network).await?;
    context.arrival(&order.streams).create_slots(&order.database, None).await?;
    Ok(Outcome::Done(Proof::of(format!(
        "the login {} can write to the copy, and is not a superuser",
        order.database
    ))))
}

/// Creates the same login for an import. The importing client connects through the agent. `start_lsn` is ignored if
/// the copy has already stored a WAL position.
pub(crate) async fn create_login(
    context: &Context<'_>,
    database: &str,
    verifier: &str,
    start_lsn: u64,
) -> Result<(), Error> {
    let side = SideDatabase::new(context.hosting.server(), &context.tenant.id, database)?;
    login::create(&side, verifier, start_lsn, Route::Agent).await
}
