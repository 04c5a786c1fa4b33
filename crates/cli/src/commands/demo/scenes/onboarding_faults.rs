//! Shows one onboarding that fails and is rolled back, and one that survives the loss of its agent.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use reeve_client::v1::operation::State;
use reeve_client::v1::{ErrorReason, GetTenantRequest, step};
use reeve_client::{Selector, grpc::Api};
use reeve_local::{Postgres, tenants};

use crate::commands::demo::Demo;
use crate::commands::demo::hospitals::{self, Hospital};
use crate::commands::demo::progress::ProgressDisplay;
use crate::commands::demo::report::say;

const TIMEOUT: Duration = Duration::from_secs(60);

impl Demo {
    pub(crate) async fn trouble(&mut self) -> Result<()> {
        self.show.stage("A migration that breaks, and an agent that dies half-way");
        self.broken().await?;
        self.orphaned().await
    }

    async fn broken(&mut self) -> Result<()> {
        let begun = Instant::now();
        let api = self.fleet.api();
        let mut hospital = Hospital::named("ill-fated", "vn");
        let ended = hospitals::onboard(api, &mut hospital, "ehr-broken", &ProgressDisplay::new()).await?;
        ensure!(ended.state() == State::Undone, "the broken onboarding ended in state {:?}", ended.state());
        let failed = ended.steps.iter().find(|step| !step.error.is_empty());
        if let Some(step) = failed {
            say(format!("{} failed: {}", step.name, step.error.lines().next().unwrap_or_default()));
        }
        let left = left_in(self.fleet.postgres("vn-1")?, &hospital.tenant).await?;
        ensure!(left.is_empty(), "the undone onboarding left {left}");
        self.is_forgotten(api, &hospital).await?;
        say("none of its databases, roles, HBA rules or names remain");
        self.show.row_of("broken migration: undone, nothing left", "1", begun.elapsed());
        Ok(())
    }

    /// Checks that the hospital's tenant is gone, that its domain no longer resolves, and that its name can be reused.
    async fn is_forgotten(&self, api: &Api, hospital: &Hospital) -> Result<()> {
        let request = GetTenantRequest { tenant: hospital.tenant.clone(), ..Default::default() };
        let status =
            api.tenants().get_tenant(request).await.err().context("the undone tenant is still listed")?;
        let reason = reeve_client::grpc::reason(&status);
        ensure!(
            reason == Some(ErrorReason::TenantNotFound),
            "looking up the undone tenant returned {status}"
        );
        let resolved = self.service.resolve(&Selector::domain(&hospital.domain)?).await;
        ensure!(resolved.is_err(), "the undone tenant still resolves");
        let mut again = tenants::order(&hospital.slug, &hospital.domain, &hospital.region, "ehr");
        again.validate_only = true;
        api.tenants().create_tenant(again).await.context("its name is still taken")?;
        Ok(())
    }

    async fn orphaned(&mut self) -> Result<()> {
        let begun = Instant::now();
        let api = self.fleet.api();
        let agent = self.fleet.agent("eu-1")?;
        let order = tenants::order("night-shift", "night-shift.example", agent.region(), "ehr");
        let operation = tenants::create(api, order).await?;
        let mut died_at = None;
        let mut killed = Ok(());
        let ended = tenants::follow(api, &operation.id, TIMEOUT, |now| {
            let at = now.steps.iter().find(|step| step.state() == step::State::Open);
            let at = at.filter(|step| died_at.is_none() && matches!(step.name.as_str(), "migrate" | "seed"));
            if let Some(step) = at {
                died_at = Some(step.name.clone());
                killed = agent.kill9();
            }
        })
        .await?;
        killed?;
        let died_at = died_at.context("the onboarding finished before its agent could be killed")?;
        hospitals::ensure_done(&ended)?;
        say(format!("agent eu-1 was killed during {died_at}, restarted, and resumed the operation"));
        self.show.row_of("agent killed half-way: done", "1", begun.elapsed());
        Ok(())
    }
}

/// Lists the tenant's databases, roles and HBA rules that remain in a PostgreSQL instance. Connects as the instance's
/// owner, over the Unix socket.
async fn left_in(postgres: &Postgres, tenant: &str) -> Result<String> {
    let sql = format!(
        "SELECT 'database ' || datname FROM pg_database WHERE datname = '{tenant}'
         UNION ALL SELECT 'role ' || rolname FROM pg_roles WHERE rolname LIKE '{tenant}%'
         UNION ALL SELECT 'HBA rule, line ' || line_number FROM pg_hba_file_rules
                   WHERE '{tenant}' = ANY (database) OR array_to_string(user_name, ' ') LIKE '%{tenant}%'"
    );
    postgres.ask("postgres", &sql).await
}
