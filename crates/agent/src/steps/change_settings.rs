//! The step `change_settings`: changes or removes some of the settings of a tenant's database.

use reeve_database::{Error, settings_change};
use reeve_domain::tenant::database_settings::DatabaseSettings;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::step_order::Input;

use super::Context;

pub(super) async fn forward(context: &Context<'_>) -> StepResult {
    let changes = changes(context)?;
    settings_change::apply(context.hosting.server(), &context.tenant.id, &changes).await?;
    Ok(Outcome::Done(Proof::of("new sessions get the changed settings")))
}

pub(super) async fn undo(context: &Context<'_>) -> StepResult {
    let changes = changes(context)?;
    Ok(match settings_change::undo(context.hosting.server(), context.tenant, &changes).await? {
        true => Outcome::Done(Proof::of("the database has its former settings")),
        false => Outcome::AlreadyTrue(Proof::of("no setting was changed")),
    })
}

fn changes(context: &Context<'_>) -> Result<DatabaseSettings, Error> {
    match context.input {
        Some(Input::ChangeSettings(order)) => Ok(order.database_settings.clone().into_iter().collect()),
        _ => Err(Error::permanent("BAD_ORDER", "the step was sent without its input")),
    }
}
