//! Ends all of a tenant's database sessions that belong to one application.

use reeve_convert::sessions;
use reeve_proto::v1;
use reeve_proto::v1::usage_service_client::UsageServiceClient;
use tonic::Status;

use super::tenant::about;
use super::{Attempt, Change, Dialog, Outcome, arguments};
use crate::console::form::Field;
use crate::console::markup::{Markup, join, text};
use crate::console::pages::tenant::{self, Tab};
use crate::console::pages::{activity, applications};
use crate::console::visit::{Visit, change};

pub(super) struct End;

#[tonic::async_trait]
impl Change for End {
    async fn dialog(&self, visit: &Visit) -> Result<Dialog, Status> {
        let tenant = tenant::get(visit).await?;
        let title = visit.fill("End an application's sessions in {}", &[&tenant.slug]);
        let effect = visit.t("On every member, the application's connections are closed, and their open transactions are rolled back. The application can connect again.");
        Ok(Dialog {
            fields: vec![Field::hidden("application", visit.field("application"))],
            back: Tab::Sessions.href(&tenant.slug),
            ..about(&tenant, title, effect, visit.t("End these sessions"))
        })
    }

    async fn call(&self, visit: &Visit, attempt: Attempt) -> Result<Outcome, Status> {
        let Some(application) = applications::named(visit) else {
            let why = visit.t("This URL names no application. Choose one on the tenant's page.");
            return Err(Status::invalid_argument(why));
        };
        let option = format!("--terminate-application={application}");
        let command = arguments(&["tenant", "activity", visit.target(), &option], &[]);
        if attempt.validate_only {
            let facts = describe(visit, application, &activity::get(visit, &attempt.subject, None).await?)?;
            return Ok(Outcome { command, facts, next: String::new() });
        }
        let request = v1::CancelSessionRequest {
            tenant: attempt.subject,
            terminate: true,
            application: Some(application.to_owned()),
            ..Default::default()
        };
        let response = UsageServiceClient::new(visit.channel()).cancel_session(change(request)).await?;
        Ok(Outcome { command, facts: Vec::new(), next: next_page(visit, response.get_ref())? })
    }
}

/// Counts the sessions for the dry run. Returns an error if the real request would fail or would end nothing.
fn describe(
    visit: &Visit,
    application: &str,
    members: &[v1::MemberActivity],
) -> Result<Vec<(String, Markup)>, Status> {
    let silent = members.iter().filter(|member| !member.error.is_empty());
    let mut silent = silent.map(|one| Status::unavailable(format!("{}: {}", one.member, one.error)));
    let count = sessions::cancellable_count(members, application);
    if count == 0 {
        let why = visit.t("No session of this application is listed any more. Nothing was changed.");
        return Err(silent.next().unwrap_or_else(|| Status::failed_precondition(why)));
    }
    Ok(vec![
        (visit.t("Application"), applications::name(visit, application)),
        (visit.t("Sessions"), text(visit.count(count))),
        (visit.t("Other sessions"), join(silent.map(|status| visit.checked(Err(status))))),
    ])
}

/// Returns the address of the Sessions tab, which then shows the count. Fails if a member did not answer.
fn next_page(visit: &Visit, response: &v1::CancelSessionResponse) -> Result<String, Status> {
    if response.members_not_checked.is_empty() {
        return Ok(format!("{}&ended={}", Tab::Sessions.href(visit.target()), response.ended_count));
    }
    let unchecked = response.members_not_checked.iter();
    let reasons: Vec<String> = unchecked.map(|one| format!("{}: {}", one.member, one.reason)).collect();
    Err(Status::unavailable(visit.fill(
        "Sessions that were ended: {}. Others may remain on {}.",
        &[&visit.count(response.ended_count), &reasons.join("; ")],
    )))
}

#[cfg(test)]
mod tests {
    use reeve_domain::access::role::Role;

    use super::*;

    #[test]
    fn a_member_that_did_not_answer_is_named_before_and_after_the_change() {
        let visit = Visit::with_role(Role::Operator, "");
        let web = v1::ApplicationSessions {
            application: "web".into(),
            cancellable_count: 250,
            ..Default::default()
        };
        let members = [
            v1::MemberActivity { applications: vec![web], ..Default::default() },
            v1::MemberActivity { member: "vn-2".into(), error: "silent".into(), ..Default::default() },
        ];
        let facts = describe(&visit, "web", &members).unwrap();
        assert!(facts[1].1 == text("250") && facts[2].1.to_string().contains("vn-2: silent"), "{facts:?}");
        assert!(describe(&visit, "", &members[..1]).unwrap_err().message().contains("Nothing was changed"));

        let mut response = v1::CancelSessionResponse { ended_count: 250, ..Default::default() };
        assert!(next_page(&visit, &response).unwrap().ends_with("?tab=sessions&ended=250"));
        response
            .members_not_checked
            .push(v1::UncheckedMember { member: "vn-2".into(), reason: "silent".into() });
        let why = next_page(&visit, &response).unwrap_err();
        assert!(why.message().contains("250. Others may remain on vn-2: silent"), "{why}");
    }
}
