//! The approvals page. It lists requests that are waiting for a second person's approval, and recently decided
//! requests.

use reeve_domain::access::role::Action;
use reeve_proto::v1;
use reeve_proto::v1::approval::State;
use reeve_proto::v1::policy_service_client::PolicyServiceClient;
use tonic::Status;

use crate::console::format::path;
use crate::console::markup::{self, Markup, Tone, badge, code, lines, link, muted, nothing, table, text};
use crate::console::page::Page;
use crate::console::visit::{Visit, local, read};

pub(super) async fn page(visit: &Visit) -> Result<Page, Status> {
    let request = v1::ListApprovalsRequest { include_ended: true, read: local() };
    let response = PolicyServiceClient::new(visit.channel()).list_approvals(read(request)).await?;
    let approvals = response.into_inner().approvals;
    let headings =
        [visit.t("Asks to"), visit.t("By"), visit.t("State"), visit.t("Expires"), visit.t("Action")];
    let rows = approvals.iter().map(|approval| row(visit, approval));
    let list = table(headings, rows, visit.t("No request has needed approval."));
    let mut body = vec![markup::block("card", list)];
    if !visit.may(Action::CreateReadOnlyLogin) {
        let how =
            markup::paragraph(visit.t(
                "Run this command to request access. Run it again once an admin has approved the request.",
            ));
        let words =
            ["reeve", "psql", "TENANT", "--read-only", "--for", "1h", "--reason", "TEXT"].map(str::to_owned);
        body.push(markup::section(
            visit.t("Ask to read a tenant's database"),
            nothing(),
            markup::join([how, markup::command(&words)]),
        ));
    }
    Ok(Page::live(visit.t("Approvals"), body))
}

fn row(visit: &Visit, approval: &v1::Approval) -> [Markup; 5] {
    let state = approval.state();
    let (tone, is_open) = match state {
        State::Pending => (Tone::Warning, true),
        State::Approved => (Tone::Good, true),
        _ => (Tone::Neutral, false),
    };
    let mut links = Vec::new();
    if is_open && visit.may(Action::CancelOperation) {
        if state == State::Pending && approval.requester != visit.principal.id {
            links.push(link(path(&["approvals", &approval.id, "approve"]), visit.t("Approve")));
        }
        links.push(link(path(&["approvals", &approval.id, "reject"]), visit.t("Reject")));
    }
    [
        lines([
            markup::strong(&approval.summary),
            text(&approval.request_reason),
            muted(format!("{} {}", approval.action, approval.target)),
            code(&approval.id),
        ]),
        text(visit.name(&approval.requester)),
        lines([
            badge(tone, visit.word(state.as_str_name())),
            muted(format!("{} {}", visit.name(&approval.decider), approval.reason)),
        ]),
        if is_open { visit.relative(approval.expire_time) } else { nothing() },
        lines(links),
    ]
}
