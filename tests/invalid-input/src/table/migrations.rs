//! Table rows for the RPCs of `MigrationService`. The fleet has no pushed channel and no rollout.

use serde_json::json;

use super::*;

/// The state machine looks it up, after the tenant and the channel.
const VERSION: (&str, FieldKind) = ("version", FieldKind::Text(|text| is_line(text, 1024)));

pub(super) fn specs() -> Vec<RpcSpec> {
    let change = || vec![("request_id", REQUEST_ID), ("validate_only", ANY)];
    let spec = |call, base, reason, fields| RpcSpec {
        call,
        who: Caller::Admin,
        base,
        ends: BaselineOutcome::Refused(reason),
        fields,
    };
    vec![
        spec(
            "MigrationService/MigrateTenant",
            json!({"requestId": "bad-1", "tenant": "nobody"}),
            Reason::TenantNotFound,
            all([
                vec![
                    ("tenant", NEVER),
                    VERSION,
                    ("half_applied_action", FieldKind::Enum(true)),
                ],
                change(),
                locks(),
                scheduling(),
            ]),
        ),
        spec(
            "MigrationService/PinTenant",
            json!({"requestId": "bad-1", "tenant": "nobody"}),
            Reason::TenantNotFound,
            all([vec![("tenant", NEVER), VERSION, ("unpin", ANY)], change()]),
        ),
        spec(
            "MigrationService/GetSchemaStatus",
            json!({"channel": "shop"}),
            Reason::SchemaNotFound,
            all([
                vec![
                    ("channel", NEVER),
                    ("tenant", EMPTY_OR_NOT),
                    ("listed", FieldKind::Enum(true)),
                ],
                page(),
                read(),
            ]),
        ),
        spec(
            "MigrationService/CheckDrift",
            json!({"requestId": "bad-1", "channel": "shop", "tenant": "nobody"}),
            Reason::TenantNotFound,
            all([
                vec![("channel", NEVER), ("tenant", FieldKind::OnlyBad(&EMPTY_OR_NOT))],
                change(),
            ]),
        ),
        spec(
            "MigrationService/StartRollout",
            json!({
                "requestId": "bad-1", "channel": "shop", "regions": ["vn"], "canaryTenants": ["nobody"],
                "waves": ["10%"],
            }),
            Reason::TenantNotFound,
            all([
                vec![
                    ("channel", NEVER),
                    VERSION,
                    ("regions", FieldKind::Many(256)),
                    ("regions[]", NEVER),
                    ("labels{}", FieldKind::Labels),
                    ("canary_tenants", FieldKind::Many(256)),
                    ("canary_tenants[]", NEVER),
                    // It cannot be combined with named tenants.
                    ("canary_count", FieldKind::Number(|_| false)),
                    ("waves", FieldKind::Many(64)),
                    // A text with `=` in it names a label.
                    ("waves[]", FieldKind::Text(|text| text.contains('='))),
                    ("per_instance", FieldKind::Number(|count| count <= 64)),
                    ("max_failures", EMPTY_OR_NOT),
                    ("soak", FieldKind::Length(is_bound)),
                ],
                change(),
                locks(),
            ]),
        ),
        spec(
            "MigrationService/ManageRollout",
            json!({"requestId": "bad-1", "rollout": "shop", "action": "ACTION_RESUME"}),
            Reason::RolloutNotFound,
            all([
                vec![
                    ("rollout", NEVER),
                    ("action", FieldKind::Enum(false)),
                    ("skip_failed", ANY),
                    ("max_failures", EMPTY_OR_NOT),
                ],
                change(),
            ]),
        ),
        spec(
            "MigrationService/GetRollout",
            json!({"rollout": "shop"}),
            Reason::RolloutNotFound,
            all([vec![("rollout", NEVER)], read()]),
        ),
        RpcSpec {
            call: "MigrationService/ListRollouts",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: all([vec![("channel", EMPTY_OR_NOT)], read()]),
        },
    ]
}

fn locks() -> Fields {
    vec![
        ("locks", FieldKind::Part(None)),
        // Every length that is sent is under a millisecond, negative or too long.
        ("locks.lock_timeout", FieldKind::Length(|_, _| false)),
        ("locks.retry_for", FieldKind::Length(is_bound)),
    ]
}
