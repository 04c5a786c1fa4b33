//! The step `finish_copy`: turns the completed copy into the tenant's database. The tenant's writes are paused during
//! this step.

use std::time::Duration;

use reeve_database::backup::bad_order;
use reeve_database::backup::side::SideDatabase;
use reeve_database::online::{finish, login};
use reeve_host::catalog_edits;
use reeve_host::failpoint::{self, Failpoint};
use reeve_host::outcome::{Outcome, StepResult};
use reeve_proto::v1::SwapDatabase;
use reeve_proto::v1::step_order::Input;

use crate::steps::Context;
use crate::steps::backup::swap;

/// How long to wait for the slot of a change stream that `admit_changes` did not create.
const SLOT_WAIT: Duration = Duration::from_secs(2);

pub(crate) async fn forward(context: &Context<'_>) -> StepResult {
    let Some(Input::FinishCopy(order)) = context.input else {
        return Err(bad_order("the step was sent without its input"));
    };
    let hosting = context.hosting;
    let side = SideDatabase::new(hosting.server(), &context.tenant.id, &order.database)?;
    let edits = hosting.own().map(|_| &catalog_edits::FOR_RESTORE);
    let warnings = match swap::oid(hosting, &order.keep_as).await? {
        Some(_) => Vec::new(),
        None => finish::prepare(&side, edits, context.progress).await?,
    };
    failpoint::at("finish_copy", false, Failpoint::Midway).await;
    let renames = SwapDatabase {
        database: order.database.clone(),
        keep_as: order.keep_as.clone(),
        ..Default::default()
    };
    let (Outcome::Done(proof) | Outcome::AlreadyTrue(proof)) = swap::swap(context, &renames).await?;
    login::remove(&side).await?;
    let outcome = Outcome::Done(proof.with_warnings(&warnings));
    context.arrival(&order.streams).prepare(SLOT_WAIT, outcome).await
}
