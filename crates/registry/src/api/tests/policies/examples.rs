//! The policies of docs/guides/policies.md do what the guide says.

use reeve_proto::v1::get_policy_decision_response::Decision::{Allowed, ApprovalRequired, Forbidden};

use super::*;

const GUIDE: &str = include_str!("../../../../../../docs/guides/policies.md");

/// Each example's name and text.
fn all() -> impl Iterator<Item = (&'static str, &'static str)> {
    let blocks = GUIDE.split("```cedar\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    blocks.map(|text| (text[3..].split(".cedar").next().unwrap(), text))
}

pub(super) fn text(name: &str) -> &'static str {
    all().find(|(known, _)| *known == name).unwrap().1
}

#[tokio::test]
async fn each_example_decides_as_described() {
    let fleet = Fleet::start().await;
    fleet.person(v1::Role::Admin, "vera").await;
    // The columns are: policy, action, tenant, a fact about the caller, and expected decision. The fact is the
    // caller's user group, IP address, or seconds since sign-in.
    let cases = [
        ("production", "tenant.restore", "prod", "", ApprovalRequired),
        ("production", "tenant.export", "prod", "", ApprovalRequired),
        ("production", "tenant.delete", "dev", "", Allowed),
        ("production", "backup.create", "prod", "", Allowed),
        ("eu-support", "tenant.update", "dev", "eu-support", Forbidden),
        ("eu-support", "group.read", "", "eu-support", Allowed),
        ("eu-support", "tenant.update", "dev", "dba", Allowed),
        ("office", "tenant.update", "dev", "10.20.1.2", Allowed),
        ("office", "tenant.update", "dev", "2001:db8::1", Forbidden),
        ("office", "tenant.read", "dev", "10.21.1.2", Allowed),
        ("recent-sign-in", "tenant.restore", "dev", "600", Allowed),
        ("recent-sign-in", "tenant.restore", "dev", "1200", Forbidden),
        ("recent-sign-in", "tenant.restore", "dev", "", Forbidden),
        ("personal-logins", "login.read_only", "prod", "", Allowed),
        ("personal-logins", "login.read_write", "prod", "", ApprovalRequired),
        ("personal-logins", "credential.read", "prod", "", Forbidden),
        ("two-admins", "principal.update", "", "", ApprovalRequired),
        ("two-admins", "policy.remove", "", "", ApprovalRequired),
    ];
    let mut policies = PolicyServiceClient::new(fleet.admin.clone());
    for (name, text) in all() {
        fleet.apply("example", text).await;
        assert!(cases.iter().any(|case| case.0 == name), "{name} has no case");
        for (_, action, tenant, assumed, expected) in cases.into_iter().filter(|case| case.0 == name) {
            let mut request = v1::GetPolicyDecisionRequest {
                action: action.into(),
                tenant: tenant.into(),
                principal: "vera".into(),
                ..Default::default()
            };
            if let Ok(seconds) = assumed.parse() {
                request.sign_in_age = Some(prost_types::Duration { seconds, nanos: 0 });
            } else if assumed.contains(['.', ':']) {
                request.source = assumed.into();
            } else if !assumed.is_empty() {
                request.groups = vec![assumed.into()];
            }
            let response = policies.get_policy_decision(request).await.unwrap().into_inner();
            assert_eq!(response.decision(), expected, "{name} {action} {assumed}: {response:?}");
        }
        if name == "personal-logins" {
            let service = serde_json::json!({"role": "ROLE_SERVICE", "name": "mine", "tenants": ["prod"]});
            let created =
                super::bypass::call(&fleet.admin, reeve_proto::Rpc::AccessCreateJoinToken, service).await;
            assert_refused(created, "example/no-application-login");
        }
    }
}
