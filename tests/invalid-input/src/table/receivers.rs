//! Table rows for the RPCs of `AlertService` that manage receivers.

use reeve_domain::values::Name;
use serde_json::json;

use super::*;

const CREDENTIAL: FieldKind =
    FieldKind::Text(|text| text.len() <= 8 << 10 && !text.contains(char::is_control));
const NAME_OR_NONE: FieldKind = FieldKind::Text(|text| text.is_empty() || is_name(text));

fn is_name(text: &str) -> bool {
    Name::parse(&text.trim().to_ascii_lowercase()).is_ok()
}

pub(super) fn specs() -> Vec<RpcSpec> {
    let change = |more: Fields| {
        all([vec![("request_id", REQUEST_ID), ("validate_only", FieldKind::OnlyBad(&ANY))], more])
    };
    vec![
        RpcSpec {
            call: "AlertService/CreateReceiver",
            who: Caller::Admin,
            base: json!({
                "requestId": "bad-1", "kind": "KIND_WEBHOOK", "secretUrl": "https://alerts.example/hook",
                "secretUser": "reeve", "validateOnly": true,
            }),
            ends: BaselineOutcome::Done,
            fields: change(vec![
                ("name", NAME_OR_NONE),
                ("kind", FieldKind::Enum(false)),
                ("secret_url", NEVER),
                ("secret_user", CREDENTIAL),
                ("password", CREDENTIAL),
                // The sample is a webhook with a user, so it takes no token and no field of another kind.
                ("bearer_token", EMPTY_OR_NOT),
                ("routing_key", EMPTY_OR_NOT),
                ("email_from", EMPTY_OR_NOT),
                ("email_to", FieldKind::Unread),
                ("email_to[]", NEVER),
                ("min_severity", FieldKind::Enum(true)),
                ("labels{}", FieldKind::Labels),
                ("hide_tenant_slugs", ANY),
                ("ca_pem", EMPTY_OR_NOT),
                ("replace", ANY),
                // The sample replaces no receiver, so any name is refused before it is read.
                ("keep_fields", FieldKind::Unread),
                ("keep_fields[]", FieldKind::Unread),
            ]),
        },
        RpcSpec {
            call: "AlertService/ListReceivers",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: read(),
        },
        RpcSpec {
            call: "AlertService/DeleteReceiver",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "name": "unknown", "validateOnly": true}),
            ends: BaselineOutcome::Refused(Reason::ReceiverNotFound),
            fields: change(vec![("name", FieldKind::Text(is_name))]),
        },
        RpcSpec {
            call: "AlertService/TestReceiver",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "name": "unknown", "validateOnly": true}),
            ends: BaselineOutcome::Refused(Reason::ReceiverNotFound),
            fields: change(vec![("name", FieldKind::OnlyBad(&NAME_OR_NONE)), ("note", NOTE)]),
        },
    ]
}
