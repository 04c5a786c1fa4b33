//! The steps `publish_changes` and `unpublish_changes`, which run on the source server of an online move.

use reeve_database::backup::bad_order;
use reeve_database::cdc::objects;
use reeve_database::online::publication::{self, TABLE_LOCKED};
use reeve_database::online::source::Source;
use reeve_database::scram::verifier;
use reeve_database::{Error, provision};
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::step_order::Input;
use reeve_proto::v1::{ChangesPublished, step_report};

use super::password;
use crate::steps::Context;

pub(crate) async fn forward(context: &Context<'_>) -> StepResult {
    let source = source(context)?;
    // A tenant has only one move at a time. So any other move's publication is a leftover of an earlier move.
    for name in publication::leftovers(&source).await? {
        publication::remove(&source.named(&name)).await?;
    }
    // The functions of release 0.3 would stream the tables that get `REPLICA IDENTITY FULL` below.
    objects::upgrade(&mut source.admin().await?).await?;
    let verifier = verifier(&password::create(context, source.name())?);
    let changed = publication::create(&source, context.progress).await?.len();
    Ok(Outcome::Done(Proof {
        result: Some(step_report::Result::ChangesPublished(ChangesPublished { verifier })),
        ..Proof::of(format!(
            "all logged tables are published; tables that have REPLICA IDENTITY FULL for the move: {changed}"
        ))
    }))
}

/// Drops the replication slot and the publication, and restores the tables' replica identities. Does not wait for a
/// table that a long transaction has locked. That table's replica identity is restored in the background after the
/// move has ended.
pub(crate) async fn undo(context: &Context<'_>) -> StepResult {
    match unpublish(context).await {
        Err(error) if error.code() == TABLE_LOCKED => {
            let warning = format!("some replica identities will be restored later: {error}");
            let proof = Proof::of("the slot is dropped, and nothing is published");
            Ok(Outcome::Done(proof.with_warnings(&[warning])))
        }
        result => result,
    }
}

pub(crate) async fn unpublish(context: &Context<'_>) -> StepResult {
    let source = source(context)?;
    password::remove(context, source.name())?;
    if !provision::exists(context.hosting.server(), &context.tenant.id).await? {
        return Ok(Outcome::AlreadyTrue(Proof::of("database: does not exist")));
    }
    publication::remove(&source).await?;
    Ok(Outcome::Done(Proof::of(
        "the slot and the publication are dropped, and the replica identities are as before",
    )))
}

fn source(context: &Context<'_>) -> Result<Source, Error> {
    let Some(Input::PublishChanges(order) | Input::UnpublishChanges(order)) = context.input else {
        return Err(bad_order("the step was sent without its input"));
    };
    Ok(Source::of_tenant(context.hosting.server(), &context.tenant.id, &order.name))
}
