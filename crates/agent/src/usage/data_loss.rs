//! Answers the registry's question whether a migration would drop values in tenants' databases.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use reeve_database::schema::data_loss;
use reeve_domain::TenantId;
use reeve_proto::v1::{DataLossAnswer, DataLossQuestion, MemberActivity};
use reeve_schema::Removal;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use crate::hosting::Hosting;

/// The registry waits four seconds, of which one may pass before the agent gets the question.
const ANSWER_WITHIN: Duration = Duration::from_millis(2_500);
const OBJECTS_MAX: usize = 20;

/// Limits how many databases all questions together read at once.
static SESSIONS: Semaphore = Semaphore::const_new(4);

/// The answer leaves out each tenant whose check failed, was incomplete or did not finish in time.
pub(super) async fn answer(hosting: Hosting, question: DataLossQuestion) -> MemberActivity {
    let removals: Vec<Removal> = question.statements.iter().flat_map(|sql| Removal::of(sql)).collect();
    let deadline = Instant::now() + ANSWER_WITHIN;
    let mut checks = Vec::new();
    for id in &question.tenant_ids {
        checks.push(timeout_at(deadline, check(&hosting, id, &question.search_path, &removals)));
    }
    let results = join_all(checks).await;
    let (mut answer, mut objects) = (DataLossAnswer::default(), BTreeSet::new());
    for (id, result) in question.tenant_ids.iter().zip(results) {
        if let Ok(Some(found)) = result {
            answer.has_values.insert(id.clone(), !found.is_empty());
            objects.extend(found);
        }
    }
    answer.objects = objects.into_iter().take(OBJECTS_MAX).collect();
    MemberActivity { data_loss: Some(answer), ..Default::default() }
}

async fn check(
    hosting: &Hosting,
    id: &str,
    search_path: &[String],
    removals: &[Removal],
) -> Option<Vec<String>> {
    let tenant = TenantId::parse(id).ok()?;
    let _permit = SESSIONS.acquire().await.ok()?;
    let found = data_loss::preview(hosting.server(), &tenant, search_path, removals).await;
    let checked = found
        .inspect_err(|error| debug!(%tenant, %error, "cannot check what a migration would drop"))
        .ok()?;
    (!checked.found.is_empty() || !checked.is_incomplete).then_some(checked.found)
}
