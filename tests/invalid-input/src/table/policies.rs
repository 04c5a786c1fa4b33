//! Table rows for the RPCs of `PolicyService`.

use reeve_domain::values::Name;
use serde_json::json;

use super::*;

const NAME: FieldKind = FieldKind::Text(|text| Name::parse(text).is_ok());

pub(super) fn specs() -> Vec<RpcSpec> {
    let change = || vec![("request_id", REQUEST_ID), ("validate_only", FieldKind::OnlyBad(&ANY))];
    let rule = "forbid (principal is Service, action, resource);";
    vec![
        RpcSpec {
            call: "PolicyService/ApplyPolicy",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "name": "p", "text": rule, "validateOnly": true}),
            ends: BaselineOutcome::Done,
            fields: all([change(), vec![("name", NAME), ("text", NEVER)]]),
        },
        RpcSpec {
            call: "PolicyService/ListPolicies",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: read(),
        },
        RpcSpec {
            call: "PolicyService/RemovePolicy",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "name": "none"}),
            ends: BaselineOutcome::Refused(Reason::PolicyNotFound),
            fields: all([change(), vec![("name", NAME)]]),
        },
        RpcSpec {
            call: "PolicyService/GetPolicyDecision",
            who: Caller::Admin,
            base: json!({"action": "tenant.delete", "groups": ["dba"]}),
            ends: BaselineOutcome::Done,
            fields: vec![
                ("action", NEVER),
                ("tenant", EMPTY_OR_NOT),
                (
                    "principal",
                    FieldKind::OnlyBad(&FieldKind::Text(|text| text.is_empty() || is_line(text, 256))),
                ),
                ("groups", FieldKind::Many(200)),
                ("groups[]", FieldKind::Text(|text| is_line(text, 256))),
                ("source", EMPTY_OR_NOT),
                ("sign_in_age", FieldKind::Length(is_length)),
            ],
        },
        RpcSpec {
            call: "PolicyService/ListApprovals",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: all([read(), vec![("include_ended", ANY)]]),
        },
        RpcSpec {
            call: "PolicyService/DecideApproval",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "approval": "ap_0123456789ab", "approve": true}),
            ends: BaselineOutcome::Refused(Reason::ApprovalNotFound),
            fields: all([change(), vec![("approval", NEVER), ("approve", ANY), ("reason", REASON)]]),
        },
    ]
}
