//! Answers the registry's questions about databases that could be adopted, and about old logins.

use std::sync::Arc;

use futures::{StreamExt, stream};
use reeve_database::adoption;
use reeve_domain::TenantId;
use reeve_proto::v1::{AdoptionAnswer, AdoptionQuestion, MemberActivity, ServerDatabase};
use tokio::sync::watch;

use super::adoption_plan::plan;
use super::checks::Checks;
use crate::executor::StepExecutor;

/// How many databases one check reads at once.
const SESSIONS_MAX: usize = 2;

#[derive(Clone)]
pub(super) struct Adoptions {
    executor: Arc<StepExecutor>,
    checks: Checks<AdoptionAnswer>,
}

impl Adoptions {
    pub(super) fn new(executor: Arc<StepExecutor>) -> Adoptions {
        Adoptions { checks: Checks::new(executor.hosting.clone()), executor }
    }

    pub(super) async fn answer(&self, question: AdoptionQuestion) -> MemberActivity {
        match self.try_answer(question).await {
            Ok(answer) => MemberActivity { adoption: Some(answer), ..Default::default() },
            Err(error) => MemberActivity { error, ..Default::default() },
        }
    }

    async fn try_answer(&self, question: AdoptionQuestion) -> Result<AdoptionAnswer, String> {
        let hosting = &self.executor.hosting;
        if !hosting.server().is_shared() {
            return Err("the group is neither external nor taken over".to_owned());
        }
        let mut answer = AdoptionAnswer::default();
        if question.list_databases {
            let databases = adoption::databases(hosting.server()).await.map_err(|error| error.to_string())?;
            let listed = databases.into_iter().map(|(name, tenant)| ServerDatabase {
                name,
                tenant_id: tenant.map(String::from).unwrap_or_default(),
            });
            answer.databases = listed.collect();
        } else if question.list_old_logins {
            let tenant = TenantId::parse(&question.tenant_id).ok();
            answer.old_logins =
                hosting.old_logins(tenant.as_ref()).await.map_err(|error| error.to_string())?;
            if let Some(tenant) = &tenant {
                let found = Box::pin(adoption::sealing_obstacles(hosting.server(), tenant)).await;
                answer.sealing_obstacles =
                    found.unwrap_or_else(|error| vec![format!("Not checked: {error}")]);
            }
        } else {
            let (name, executor) = (question.check.clone(), self.executor.clone());
            let run = |publish| check(executor, question, publish);
            let started = AdoptionAnswer { running: true, ..answer };
            answer = self.checks.answer(name, started, |answer| !answer.running, run).await?;
        }
        Ok(answer)
    }
}

async fn check(
    executor: Arc<StepExecutor>,
    question: AdoptionQuestion,
    publish: watch::Sender<AdoptionAnswer>,
) {
    let (executor, question, publish) = (&executor, &question, &publish);
    let plans = stream::iter(question.databases.clone()).map(|database| async move {
        let plan = plan(executor, question, &database).await;
        publish.send_modify(|answer| answer.checked_count += 1);
        plan
    });
    let plans = plans.buffered(SESSIONS_MAX).collect().await;
    publish.send_modify(|answer| (answer.plans, answer.running) = (plans, false));
}
