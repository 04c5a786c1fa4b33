//! Table rows for the RPCs of `MigrationService`. No schema has been pushed to the test fleet, and the fleet has no
//! rollout.

use serde_json::json;

use super::*;

/// The `version` field. Any line of text counts as valid here. The sample requests name an unknown tenant, so the
/// registry refuses them before it looks up the version.
const VERSION: (&str, FieldKind) = ("version", FieldKind::Text(|text| is_line(text, 1024)));
const WORD: FieldKind = FieldKind::Text(|text| text == "ABC");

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
                vec![("tenant", NEVER), VERSION, ("half_applied_action", FieldKind::Enum(true))],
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
            "MigrationService/SetTenantChannel",
            json!({"requestId": "bad-1", "tenant": "nobody", "channel": "shop"}),
            Reason::TenantNotFound,
            all([vec![("tenant", NEVER), ("channel", NEVER)], change()]),
        ),
        spec(
            "MigrationService/GetSchemaStatus",
            json!({"channel": "shop"}),
            Reason::SchemaNotFound,
            all([
                vec![("channel", NEVER), ("tenant", EMPTY_OR_NOT), ("listed", FieldKind::Enum(true))],
                page(),
                read(),
            ]),
        ),
        spec(
            "MigrationService/CheckDrift",
            json!({"requestId": "bad-1", "channel": "shop", "tenant": "nobody"}),
            Reason::TenantNotFound,
            all([vec![("channel", NEVER), ("tenant", FieldKind::OnlyBad(&EMPTY_OR_NOT))], change()]),
        ),
        spec(
            "MigrationService/StartRollout",
            json!({
                "requestId": "bad-1", "channel": "shop", "regions": ["vn"], "canaryTenants": ["nobody"],
                "waves": ["10%"],
            }),
            Reason::TenantNotFound,
            all([vec![VERSION, ("after_push.*", FieldKind::Unread)], waves(), change(), locks()]),
        ),
        spec(
            "MigrationService/BuildTemplate",
            json!({
                "requestId": "bad-1", "channel": "shop", "version": "1.0", "region": "nowhere", "extensions": ["vector"],
            }),
            Reason::RegionUnknown,
            all([
                vec![
                    ("channel", NEVER),
                    ("version", WORD),
                    ("region", FieldKind::OnlyBad(&EMPTY_OR_NOT)),
                    ("extensions", FieldKind::Many(64)),
                    ("extensions[]", WORD),
                ],
                change(),
            ]),
        ),
        spec(
            "MigrationService/ExecRollout",
            json!({
                "requestId": "bad-1", "channel": "shop", "version": "1.0", "regions": ["vn"],
                "canaryTenants": ["nobody"], "waves": ["10%"],
                "template": {"path": "template.sql", "checksum": "0".repeat(64), "chunkHashes": ["A".repeat(43) + "="]},
            }),
            Reason::TenantNotFound,
            all([
                vec![
                    ("version", WORD),
                    ("jobs", FieldKind::Number(|count| count <= 64)),
                    ("skip_failed", ANY),
                    ("template", FieldKind::Part(None)),
                    ("template.path", FieldKind::Text(|text| !text.is_empty() && is_line(text, 1024))),
                    ("template.checksum", NEVER),
                    ("template.size_bytes", FieldKind::Number(|size| size <= 64 << 20)),
                    ("template.chunk_hashes", ANY),
                    ("template.chunk_hashes[]", FieldKind::OnlyBad(&FieldKind::Sha256)),
                ],
                waves(),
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

fn waves() -> Fields {
    vec![
        ("channel", NEVER),
        ("regions", FieldKind::Many(256)),
        ("regions[]", NEVER),
        ("labels{}", FieldKind::Labels),
        ("canary_tenants", FieldKind::Many(256)),
        ("canary_tenants[]", NEVER),
        // The sample sets `canary_tenants`, which cannot be combined with `canary_count`, so every count is invalid.
        ("canary_count", FieldKind::Number(|_| false)),
        ("waves", FieldKind::Many(64)),
        // A text that contains `=` is a valid wave, because the registry reads it as a label selector.
        ("waves[]", FieldKind::Text(|text| text.contains('='))),
        ("per_instance", FieldKind::Number(|count| count <= 64)),
        ("max_failures", EMPTY_OR_NOT),
        ("soak", FieldKind::Length(is_bound)),
        ("max_errors", ANY),
    ]
}

pub(super) fn locks() -> Fields {
    vec![
        ("locks", FieldKind::Part(None)),
        // The durations that the tests send are all invalid here: each is under a millisecond, negative or too long.
        ("locks.lock_timeout", FieldKind::Length(|_, _| false)),
        ("locks.retry_for", FieldKind::Length(is_bound)),
    ]
}
