//! Ends all of a tenant's sessions that belong to one application, on every member of the tenant's group.

use futures::future::join_all;
use reeve_convert as convert;
use reeve_convert::BadField;
use reeve_domain::Command;
use reeve_domain::group::Member;
use reeve_domain::machine::audit_resource::AuditResource;
use reeve_domain::machine::command::AuditOnly;
use reeve_domain::values::Name;
use reeve_proto::{error, v1};
use tonic::Status;

use super::activity::ask;
use super::state_if_leader;
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::lookup;
use crate::policy::{self, Intent};

/// PostgreSQL cuts an `application_name` after this many bytes, and replaces everything but printable ASCII.
const NAME_BYTES_MAX: usize = 63;

pub(super) async fn end(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::CancelSessionRequest,
    application: &str,
    named: Option<Name>,
) -> Result<v1::CancelSessionResponse, Status> {
    check(wire, application)?;
    let Some(state) = state_if_leader(ctx, call).await? else {
        // Never retry: a second attempt would end the sessions that the application has opened meanwhile.
        return ctx.at_leader_once(call, wire).await;
    };
    let grant = policy::authorize_role(&state, &call.caller, call.action())?;
    let tenant = lookup::tenant(&state, &grant, "tenant", &wire.tenant)?;
    let permit = grant.permit(&state, Some(&tenant.id))?;
    let group = state.group(&tenant.placement.group).map_err(|refusal| convert::refusal(&refusal))?;
    let members: Vec<&Member> = match &named {
        None => group.servers(&state).collect(),
        Some(name) => {
            let unknown = || BadField::new("member", format!("group {} has no member {name}", group.name));
            vec![group.members.iter().find(|member| member.name == *name).ok_or_else(unknown)?]
        }
    };
    if let Some(why) = members.iter().find_map(|member| member.never_reported(&state)) {
        return Err(BadField::new("application", why).into());
    }

    let names: Vec<String> = members.iter().map(|member| member.name.to_string()).collect();
    let record = AuditOnly {
        action: policy::SESSION_CANCEL.to_owned(),
        resource: AuditResource::Tenant(tenant.id.clone()),
        tenant: Some(tenant.id.clone()),
        detail: format!("terminate application {application:?} on {}", names.join(", ")),
        validity: None,
    };
    ctx.propose(call, permit, Intent::new(Command::AuditOnly(record))).await?;
    let sessions =
        v1::EndApplication { tenant_id: tenant.id.to_string(), application: application.to_owned() };
    let question = v1::ActivityQuestion { end_application: Some(sessions), ..Default::default() };
    let answers = join_all(members.into_iter().map(|member| ask(ctx, call, member, question.clone())));
    Ok(v1::CancelSessionResponse { member: wire.member.clone(), ..add_up(answers.await)? })
}

fn check(wire: &v1::CancelSessionRequest, application: &str) -> Result<(), BadField> {
    if wire.pid != 0 || wire.session_start_time.is_some() || wire.statement_start_time.is_some() {
        return Err(BadField::new("application", "cannot be combined with a pid or a start time"));
    }
    if application.len() > NAME_BYTES_MAX || !application.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        let why = format!(
            "must have at most {NAME_BYTES_MAX} printable ASCII characters; copy the name from `reeve tenant activity`"
        );
        return Err(BadField::new("application", why));
    }
    if !wire.terminate {
        return Err(BadField::new(
            "terminate",
            "must be true, because an application's sessions can only be ended",
        ));
    }
    Ok(())
}

/// Fails if no member has confirmed its count.
fn add_up(answers: Vec<v1::MemberActivity>) -> Result<v1::CancelSessionResponse, Status> {
    let (mut response, asked) = (v1::CancelSessionResponse::default(), answers.len());
    for v1::MemberActivity { member, error: reason, ended_count, .. } in answers {
        match ended_count {
            Some(count) => response.ended_count += count,
            None => response.members_not_checked.push(v1::UncheckedMember { member, reason }),
        }
    }
    if response.members_not_checked.len() == asked {
        let unchecked = response.members_not_checked.iter();
        let reasons: Vec<String> = unchecked.map(|one| format!("{}: {}", one.member, one.reason)).collect();
        let why = format!("{}, so it is not known whether the sessions were ended", reasons.join("; "));
        return Err(error::status(error::Reason::AgentUnavailable, why, &[]));
    }
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_that_postgresql_can_have_is_accepted() {
        let wire = v1::CancelSessionRequest { terminate: true, ..Default::default() };
        let long = "a".repeat(NAME_BYTES_MAX + 1);
        for (name, is_valid) in
            [("", true), (" it's %", true), ("a\nb", false), ("Chợ", false), (long.as_str(), false)]
        {
            assert_eq!(check(&wire, name).is_ok(), is_valid, "{name}");
        }
        assert!(check(&v1::CancelSessionRequest::default(), "web").is_err());
        assert!(check(&v1::CancelSessionRequest { pid: 7, ..wire }, "web").is_err());
    }

    #[test]
    fn a_member_without_a_count_is_not_checked() {
        let answer = |ended_count| v1::MemberActivity { ended_count, ..Default::default() };
        let response = add_up(vec![answer(Some(250)), answer(None), answer(Some(3))]).unwrap();
        assert_eq!((response.ended_count, response.members_not_checked.len()), (253, 1));
        assert_eq!(add_up(vec![answer(None)]).unwrap_err().code(), tonic::Code::Unavailable);
    }
}
