//! Table rows for the RPCs of `WebhookService`.

use reeve_domain::stream::allowed_hosts::{RULES_MAX, parse_rule};
use reeve_domain::values::Name;
use serde_json::json;

use super::*;

const NAME: (&str, FieldKind) = ("name", FieldKind::Text(|text| Name::parse(text).is_ok()));
const RULE: FieldKind = FieldKind::OnlyBad(&FieldKind::Text(|text| parse_rule(text).is_ok()));

fn credentials() -> Fields {
    let is_token = |text: &str| {
        let token = text.trim_start_matches('\u{feff}').trim();
        text.is_empty() || is_visible(token, 1, 16 << 10)
    };
    vec![
        ("credentials", FieldKind::Part(None)),
        ("credentials.ca_pem", EMPTY_OR_NOT),
        ("credentials.client_cert_pem", EMPTY_OR_NOT),
        ("credentials.client_key_pem", EMPTY_OR_NOT),
        ("credentials.bearer_token", FieldKind::Text(is_token)),
        ("credentials.nats_credentials", EMPTY_OR_NOT),
    ]
}

pub(super) fn specs() -> Vec<RpcSpec> {
    let change = |more: Fields| {
        all([vec![("request_id", REQUEST_ID), ("validate_only", FieldKind::OnlyBad(&ANY))], more])
    };
    let unknown = |call, base, more: Fields| RpcSpec {
        call,
        who: Caller::Admin,
        base,
        ends: BaselineOutcome::Refused(Reason::WebhookNotFound),
        fields: change(all([vec![NAME], more])),
    };
    let named = json!({"requestId": "bad-1", "name": "unknown", "validateOnly": true});
    vec![
        RpcSpec {
            call: "WebhookService/CreateWebhook",
            who: Caller::Admin,
            base: json!({
                "requestId": "bad-1", "name": "billing", "url": "http://127.0.0.1:1/",
                "eventTypes": ["tenant.created"], "validateOnly": true,
            }),
            ends: BaselineOutcome::Done,
            fields: change(vec![
                NAME,
                ("url", NEVER),
                ("event_types", FieldKind::Many(RULES_MAX)),
                ("event_types[]", NEVER),
                ("ca_pem", EMPTY_OR_NOT),
                ("signing_secret", EMPTY_OR_NOT),
            ])
            .into_iter()
            .chain(credentials())
            .collect(),
        },
        unknown(
            "WebhookService/UpdateWebhook",
            json!({
                "requestId": "bad-1", "name": "unknown", "eventTypes": ["tenant.created"], "rotateSecret": true,
                "validateOnly": true,
            }),
            all([
                credentials(),
                vec![
                    ("url", EMPTY_OR_NOT),
                    ("event_types", FieldKind::Many(RULES_MAX)),
                    ("event_types[]", NEVER),
                    ("all_event_types", FieldKind::OnlyBad(&ANY)),
                    ("clear_credentials", ANY),
                    ("rotate_secret", ANY),
                    ("signing_secret", EMPTY_OR_NOT),
                    (
                        "overlap",
                        FieldKind::Length(|seconds, nanos| {
                            is_length(seconds, nanos) && (seconds, nanos) <= (30 * 86_400, 0)
                        }),
                    ),
                    ("take_over", ANY),
                ],
            ]),
        ),
        RpcSpec {
            call: "WebhookService/ListWebhooks",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: page(),
        },
        unknown("WebhookService/RemoveWebhook", named.clone(), Vec::new()),
        unknown("WebhookService/TestWebhook", named, Vec::new()),
        unknown(
            "WebhookService/ReplayWebhook",
            json!({"requestId": "bad-1", "name": "unknown", "since": "2026-01-01T00:00:00Z", "validateOnly": true}),
            vec![(
                "since",
                FieldKind::Length(|seconds, nanos| is_length(seconds, nanos) && seconds < 253_402_300_800),
            )],
        ),
        RpcSpec {
            call: "WebhookService/GetAllowedHosts",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: read(),
        },
        RpcSpec {
            call: "WebhookService/ChangeAllowedHosts",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "add": ["erp.example"], "remove": ["loopback"], "validateOnly": true}),
            ends: BaselineOutcome::Done,
            fields: change(vec![
                ("add", FieldKind::Many(RULES_MAX)),
                ("add[]", RULE),
                ("remove", FieldKind::Many(RULES_MAX)),
                ("remove[]", RULE),
            ]),
        },
    ]
}
