//! The dry run of an adoption. It reads the database, and compares it with a shadow database.

use std::sync::Arc;

use reeve_database::Error;
use reeve_database::adoption::{self, Request};
use reeve_database::progress::Progress;
use reeve_database::schema::Channel;
use reeve_database::schema::ledger::Versions;
use reeve_database::schema::objects::Objects;
use reeve_database::tenant::{Slot, TenantSpec};
use reeve_proto::v1::{AdoptionPlan, AdoptionQuestion, CheckDrift};

use crate::executor::{StepExecutor, unplaced};
use crate::steps::migrate::channel;
use crate::steps::{Context, drift};

const DRIFT_SHOWN_MAX: usize = 10;
const LOGINS_MAX: usize = 50;

/// What adopting one of the question's databases would do. A failure is shown as an obstacle.
pub(super) async fn plan(
    executor: &StepExecutor,
    question: &AdoptionQuestion,
    database: &str,
) -> AdoptionPlan {
    let planned = try_plan(executor, question, database).await;
    let failed =
        |error| AdoptionPlan { obstacles: vec![format!("Not checked: {error}")], ..Default::default() };
    AdoptionPlan { database: database.to_owned(), ..planned.unwrap_or_else(failed) }
}

async fn try_plan(
    executor: &StepExecutor,
    question: &AdoptionQuestion,
    database: &str,
) -> Result<AdoptionPlan, Error> {
    let server = executor.hosting.server();
    let spec = TenantSpec {
        channel: question.schema_channel.clone(),
        connection_limit: 1,
        database_settings: question.database_settings.clone().into_iter().collect(),
        large_objects: question.large_objects,
        ..unplaced(&server.shadow_id(), Slot::A)
    };
    let progress = Progress::default();
    let context =
        Context { pushed: pushed(executor, question).await?, ..executor.context(&spec, None, &progress) };
    let channel = match spec.channel.is_empty() {
        true => None,
        false => Some(channel(&context)?),
    };
    let request = Request {
        database,
        channel: channel.as_deref(),
        schema_version: question.schema_version,
        settings: &spec.database_settings,
        large_objects: spec.large_objects,
        allowed_extensions: &context.allowed.extensions,
    };
    let mut review = adoption::review(server, &request).await?;
    review.logins.truncate(LOGINS_MAX);
    let mut plan = AdoptionPlan {
        size_bytes: review.size_bytes,
        migration: review.migration.unwrap_or_default(),
        logins: review.logins,
        changes: review.changes,
        warnings: review.warnings,
        obstacles: review.obstacles,
        ..Default::default()
    };
    if let (Some(channel), Some(versions), Some(objects)) = (channel, review.versions, review.objects) {
        plan.schema_version = Some(versions.version());
        plan.migration = match versions.highest() {
            0 => plan.migration,
            highest => channel.label(highest),
        };
        let compared = compare(&context, &channel, database, &versions, objects);
        match executor.with_tenant_lock(&spec.id, compared).await {
            Ok(mut drift) => {
                plan.drift_count = Some(drift.len() as u32);
                drift.truncate(DRIFT_SHOWN_MAX);
                plan.drift = drift;
            }
            Err(error) => plan.warnings.push(format!("Drift is not checked: {error}")),
        }
    }
    Ok(plan)
}

async fn pushed(executor: &StepExecutor, question: &AdoptionQuestion) -> Result<Option<Arc<Channel>>, Error> {
    match question.schema_revision {
        0 => Ok(None),
        revision => executor.channels.get(&question.schema_channel, revision).await.map(Some),
    }
}

async fn compare(
    context: &Context<'_>,
    channel: &Channel,
    database: &str,
    versions: &Versions,
    objects: Objects,
) -> Result<Vec<String>, Error> {
    let order = CheckDrift {
        version: versions.version(),
        later_versions: versions.later(),
        // The channel has only the newest text of each repeatable file.
        skip_repeatables: (versions.version() as usize) < channel.versions.len(),
    };
    drift::differences(context, channel, &order, database, async { Ok(objects) }).await
}
