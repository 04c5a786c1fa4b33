//! Asks a group's primary to take a base backup, or to verify its base backups.

use reeve_proto::v1;
use reeve_proto::v1::backup_service_client::BackupServiceClient;
use tonic::Status;

use super::{Attempt, Change, Dialog, Outcome, arguments};
use crate::console::format::path;
use crate::console::markup::text;
use crate::console::pages::groups;
use crate::console::visit::{Visit, change};

pub(super) enum Job {
    Create,
    Verify,
}

#[tonic::async_trait]
impl Change for Job {
    async fn dialog(&self, visit: &Visit) -> Result<Dialog, Status> {
        let group = groups::get(visit).await?;
        let (verb, effect) = match self {
            Job::Create => (
                visit.t("Take a base backup"),
                visit.t("The primary copies its whole server to the store. The group stays in use."),
            ),
            Job::Verify => (
                visit.t("Verify the base backups"),
                visit.t("The primary reads every base backup and WAL segment from the store. The group stays in use."),
            ),
        };
        let back = path(&["groups", &group.name]);
        Ok(Dialog { title: verb.clone(), effect, verb, back, ..Dialog::default() })
    }

    async fn call(&self, visit: &Visit, attempt: Attempt) -> Result<Outcome, Status> {
        let (name, mut backups) = (visit.target(), BackupServiceClient::new(visit.channel()));
        let (request_id, group, validate_only) = (attempt.request_id, name.to_owned(), attempt.validate_only);
        let verb = match self {
            Job::Create => {
                let request = v1::CreateBaseBackupRequest { request_id, group, validate_only };
                backups.create_base_backup(change(request)).await?;
                "create"
            }
            Job::Verify => {
                let request = v1::VerifyBaseBackupsRequest { request_id, group, validate_only };
                backups.verify_base_backups(change(request)).await?;
                "verify"
            }
        };
        Ok(Outcome {
            command: arguments(&["backup", "base", verb, name], &[]),
            facts: vec![(visit.t("Group"), text(name))],
            next: path(&["groups", name]),
        })
    }
}
