//! Pauses, resumes or removes a change stream, or makes the stream send a new snapshot.

use reeve_proto::v1;
use reeve_proto::v1::cdc_service_client::CdcServiceClient;
use tonic::Status;

use super::{Attempt, Change, Dialog, Outcome, arguments};
use crate::console::format::path;
use crate::console::markup::nothing;
use crate::console::pages::streams;
use crate::console::visit::Visit;

pub(super) enum Manage {
    Pause,
    Resume,
    Resnapshot,
    Delete,
}

#[tonic::async_trait]
impl Change for Manage {
    async fn dialog(&self, visit: &Visit) -> Result<Dialog, Status> {
        let stream = streams::get(visit).await?;
        let (verb, effect) = match self {
            Manage::Pause => (
                visit.t("Pause"),
                visit.t(
                    "The sink gets no changes. After a long pause it gets a gap event and a new snapshot.",
                ),
            ),
            Manage::Resume => (visit.t("Resume"), visit.t("The sink gets changes again.")),
            Manage::Resnapshot => (
                visit.t("Send a new snapshot"),
                visit.t("The sink gets a gap event, and then all rows again."),
            ),
            Manage::Delete => (
                visit.t("Delete"),
                visit.t("The sink gets no more changes, and the stream's secrets are removed."),
            ),
        };
        Ok(Dialog {
            title: format!("{verb}: {}", stream.id),
            effect,
            verb,
            back: path(&["streams", &stream.id]),
            name_to_type: matches!(self, Manage::Delete).then_some(stream.id),
            ..Dialog::default()
        })
    }

    async fn call(&self, visit: &Visit, attempt: Attempt) -> Result<Outcome, Status> {
        let mut client = CdcServiceClient::new(visit.channel());
        let (request_id, validate_only) = (attempt.request_id, attempt.validate_only);
        let stream = visit.target().to_owned();
        let (verb, after) = match self {
            Manage::Pause => {
                let request = v1::PauseStreamRequest { request_id, stream, validate_only };
                ("pause", client.pause_stream(visit.change_with_reason(request)).await?.into_inner().stream)
            }
            Manage::Resume => {
                let request = v1::ResumeStreamRequest { request_id, stream, validate_only };
                ("resume", client.resume_stream(visit.change_with_reason(request)).await?.into_inner().stream)
            }
            Manage::Resnapshot => {
                let request = v1::ResnapshotStreamRequest { request_id, stream, validate_only };
                (
                    "resnapshot",
                    client.resnapshot_stream(visit.change_with_reason(request)).await?.into_inner().stream,
                )
            }
            Manage::Delete => {
                let request = v1::DeleteStreamRequest { request_id, stream, validate_only };
                client.delete_stream(visit.change_with_reason(request)).await?;
                ("rm", None)
            }
        };
        let state = after.as_ref().map_or_else(nothing, |after| streams::state_badge(visit, after));
        Ok(Outcome {
            command: arguments(&["cdc", verb, visit.target()], &[]),
            facts: vec![(visit.t("New state"), state)],
            next: after.map_or_else(|| "/streams".to_owned(), |after| path(&["streams", &after.id])),
        })
    }
}
