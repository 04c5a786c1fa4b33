//! Pauses, resumes and rolls back a rollout.

use reeve_proto::v1;
use reeve_proto::v1::manage_rollout_request::Action;
use reeve_proto::v1::migration_service_client::MigrationServiceClient;
use tonic::Status;

use super::{Attempt, Change, Dialog, Outcome, arguments};
use crate::console::format::path;
use crate::console::markup::text;
use crate::console::pages::rollouts;
use crate::console::visit::Visit;

pub(super) enum Manage {
    Pause,
    Resume,
    Rollback,
}

#[tonic::async_trait]
impl Change for Manage {
    async fn dialog(&self, visit: &Visit) -> Result<Dialog, Status> {
        let rollout = rollouts::get(visit).await?;
        let (title, effect, verb) = match self {
            Manage::Pause => (
                visit.fill("Pause the rollout of {}", &[&rollout.channel]),
                visit.t("Running migrations continue, and no new ones start."),
                visit.t("Pause"),
            ),
            Manage::Resume => (
                visit.fill("Resume the rollout of {}", &[&rollout.channel]),
                visit.t("Failed tenants are tried again, and the waves continue."),
                visit.t("Resume"),
            ),
            Manage::Rollback => (
                visit.fill("Roll back the rollout of {}", &[&rollout.channel]),
                visit.t("The down scripts run in each migrated tenant. Data in tables and columns that they drop is lost."),
                visit.t("Roll back"),
            ),
        };
        Ok(Dialog {
            title,
            effect,
            verb,
            back: path(&["rollouts", &rollout.id]),
            fields: Vec::new(),
            name_to_type: matches!(self, Manage::Rollback).then_some(rollout.channel),
            subject: rollout.id,
        })
    }

    async fn call(&self, visit: &Visit, attempt: Attempt) -> Result<Outcome, Status> {
        let (action, verb) = match self {
            Manage::Pause => (Action::Pause, "pause"),
            Manage::Resume => (Action::Resume, "resume"),
            Manage::Rollback => (Action::Rollback, "rollback"),
        };
        let request = v1::ManageRolloutRequest {
            request_id: attempt.request_id,
            rollout: attempt.subject,
            action: action.into(),
            validate_only: attempt.validate_only,
            ..Default::default()
        };
        let response = MigrationServiceClient::new(visit.channel())
            .manage_rollout(visit.change_with_reason(request))
            .await?;
        let rollout = response.into_inner().rollout.unwrap_or_default();
        let down: Vec<String> = rollout.down_versions.iter().map(u32::to_string).collect();
        Ok(Outcome {
            command: arguments(&["rollout", verb, visit.target()], &[]),
            facts: vec![
                (visit.t("Version"), rollouts::versions(&rollout)),
                (visit.t("New state"), rollouts::state_badge(visit, &rollout)),
                (visit.t("Tenants"), text(visit.count(rollouts::totals(&rollout.waves).1))),
                (visit.t("Versions to undo"), text(down.join(", "))),
            ],
            next: path(&["rollouts", &rollout.id]),
        })
    }
}
