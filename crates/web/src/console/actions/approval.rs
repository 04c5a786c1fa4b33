//! Approves or rejects a request that is waiting for approval. The review step shows the request's fields.

use reeve_proto::v1;
use reeve_proto::v1::policy_service_client::PolicyServiceClient;
use tonic::Status;

use super::{Attempt, Change, Dialog, Outcome, arguments, reason_field};
use crate::console::format::path;
use crate::console::markup::{code, text};
use crate::console::visit::{Visit, change};

pub(super) enum Decide {
    Approve,
    Reject,
}

#[tonic::async_trait]
impl Change for Decide {
    async fn dialog(&self, visit: &Visit) -> Result<Dialog, Status> {
        let (verb, effect) = match self {
            Decide::Approve => (
                visit.t("Approve"),
                visit.t("The requester can then make exactly this request, once, within an hour."),
            ),
            Decide::Reject => (visit.t("Reject"), visit.t("The request will not be carried out.")),
        };
        Ok(Dialog {
            title: format!("{verb} {}", visit.target()),
            effect,
            verb,
            back: path(&["approvals"]),
            fields: vec![reason_field(visit)],
            ..Dialog::default()
        })
    }

    async fn call(&self, visit: &Visit, attempt: Attempt) -> Result<Outcome, Status> {
        let (approve, reason) = (matches!(self, Decide::Approve), visit.field("reason"));
        let request = v1::DecideApprovalRequest {
            request_id: attempt.request_id,
            approval: visit.target().to_owned(),
            approve,
            reason: reason.to_owned(),
            validate_only: attempt.validate_only,
        };
        let response = PolicyServiceClient::new(visit.channel()).decide_approval(change(request)).await?;
        let approval = response.into_inner().approval.unwrap_or_default();
        let verb = if approve { "approve" } else { "reject" };
        Ok(Outcome {
            command: arguments(&["approval", verb, visit.target()], &[("--reason", reason)]),
            facts: vec![
                (visit.t("By"), code(visit.kind_and_name(&approval.requester))),
                (visit.t("Asks to"), text(&approval.summary)),
                (visit.t("Reason"), text(&approval.request_reason)),
                (visit.t("Action"), text(format!("{} {}", approval.action, approval.target))),
                (visit.t("Request"), text(&approval.fields)),
                (visit.t("Policy"), text(&approval.policy)),
            ],
            next: path(&["approvals"]),
        })
    }
}
