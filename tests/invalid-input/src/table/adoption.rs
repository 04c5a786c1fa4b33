//! Table rows for the RPCs that adopt, seal and release databases.

use super::*;
use serde_json::json;

const DATABASE: FieldKind = FieldKind::Text(|text| !text.is_empty() && is_line(text, 63));

pub(super) fn specs() -> Vec<RpcSpec> {
    let change = || vec![("request_id", REQUEST_ID), ("validate_only", ANY), ("tenant", NEVER)];
    vec![
        RpcSpec {
            call: "TenantService/ListServerDatabases",
            who: Caller::Admin,
            base: json!({"group": "nowhere"}),
            ends: BaselineOutcome::Refused(Reason::GroupNotFound),
            fields: vec![("group", NEVER)],
        },
        RpcSpec {
            call: "TenantService/GetAdoptionPlans",
            who: Caller::Admin,
            base: json!({"group": "nowhere", "databases": ["shop"], "channel": "ehr"}),
            ends: BaselineOutcome::Refused(Reason::GroupNotFound),
            fields: vec![
                ("group", NEVER),
                ("databases", FieldKind::Many(50)),
                ("databases[]", DATABASE),
                ("channel", EMPTY_OR_NOT),
                ("schema_version", ANY),
                ("check_id", ANY),
            ],
        },
        RpcSpec {
            call: "TenantService/AdoptTenant",
            who: Caller::Admin,
            base: json!({
                "requestId": "bad-1", "group": "nowhere", "database": "shop", "slug": "da-nang", "channel": "ehr",
                "allowedRegions": ["vn"], "claims": [{"kind": "KIND_DOMAIN", "key": "da-nang.example"}],
            }),
            ends: BaselineOutcome::Refused(Reason::GroupNotFound),
            fields: vec![
                ("request_id", REQUEST_ID),
                ("validate_only", ANY),
                ("group", NEVER),
                ("database", DATABASE),
                ("slug", NEVER),
                ("display_name", FieldKind::Text(|text| is_line(text, 200))),
                ("claims", FieldKind::Many(63)),
                ("claims[].kind", FieldKind::Enum(false)),
                ("claims[].key", FieldKind::Text(|text| text == "ABC" || text == "a\u{200b}b")),
                ("channel", NEVER),
                ("schema_version", ANY),
                ("allowed_regions", FieldKind::Many(64)),
                ("allowed_regions[]", NEVER),
                ("limits", FieldKind::Part(None)),
                ("limits.connections", FieldKind::Number(|number| number <= 1000)),
                ("labels{}", FieldKind::Labels),
            ],
        },
        RpcSpec {
            call: "TenantService/ListOldLogins",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: vec![("tenant", EMPTY_OR_NOT)],
        },
        RpcSpec {
            call: "TenantService/SealTenant",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "tenant": "nobody"}),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            fields: all([change(), vec![("force", ANY)], scheduling()]),
        },
        RpcSpec {
            call: "TenantService/ReleaseTenant",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "tenant": "nobody"}),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            fields: all([change(), scheduling()]),
        },
    ]
}
