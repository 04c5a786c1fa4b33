//! Table rows for the RPCs of `UsageService` and `IntegrityService`.

use serde_json::json;

use super::*;

/// The time range of a history: 1 minute to 24 hours.
const RANGE: FieldKind = FieldKind::Length(|seconds, nanos| nanos == 0 && (60..=86_400).contains(&seconds));

pub(super) fn specs() -> Vec<RpcSpec> {
    vec![
        RpcSpec {
            call: "UsageService/GetGroupUsage",
            who: Caller::Admin,
            base: json!({"group": "vn-1"}),
            ends: BaselineOutcome::Done,
            fields: vec![("group", NEVER)],
        },
        RpcSpec {
            call: "UsageService/ListTenantLoad",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: vec![
                ("order", FieldKind::Enum(true)),
                ("limit", ANY),
                ("region", EMPTY_OR_NOT),
                ("group", EMPTY_OR_NOT),
            ],
        },
        RpcSpec {
            call: "UsageService/GetLoadHistory",
            who: Caller::Admin,
            base: json!({"tenant": "nobody"}),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            fields: vec![("tenant", NEVER), ("group", EMPTY_OR_NOT), ("since", RANGE)],
        },
        RpcSpec {
            call: "UsageService/GetRebalancePlan",
            who: Caller::Admin,
            base: json!({"exclude": ["missing"]}),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            fields: vec![
                ("region", EMPTY_OR_NOT),
                ("exclude", FieldKind::Many(10_000)),
                ("exclude[]", NEVER),
                ("tolerance_percent", FieldKind::Number(|percent| percent <= 90)),
                ("min_size_gap_bytes", ANY),
                ("max_moves", FieldKind::Number(|moves| moves <= 1_000)),
            ],
        },
        RpcSpec {
            call: "UsageService/GetActivity",
            who: Caller::Admin,
            base: json!({"tenant": "nobody"}),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            fields: vec![("tenant", NEVER), ("since", RANGE)],
        },
        RpcSpec {
            call: "UsageService/GetAdvice",
            who: Caller::Admin,
            base: json!({"tenant": "nobody"}),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            fields: vec![("tenant", NEVER), ("channel", EMPTY_OR_NOT), ("check_id", ANY)],
        },
        RpcSpec {
            call: "UsageService/CancelSession",
            who: Caller::Admin,
            base: json!({"tenant": "nobody", "pid": 7}),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            fields: vec![
                ("tenant", NEVER),
                ("pid", FieldKind::Number(|pid| pid > 0)),
                ("member", EMPTY_OR_NOT),
                ("terminate", ANY),
                // The sample names a pid, which no application can be combined with.
                ("application", NEVER),
                ("session_start_time", FieldKind::Length(backups::is_time)),
                ("statement_start_time", FieldKind::Length(backups::is_time)),
            ],
        },
        RpcSpec {
            call: "UsageService/GetErrorCounts",
            who: Caller::Admin,
            base: json!({"tenant": "nobody"}),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            // The durations that the tests send are all invalid here: each is under a second, negative or too long.
            fields: vec![("tenant", NEVER), ("period", FieldKind::Length(|_, _| false))],
        },
        RpcSpec {
            call: "UsageService/GetRolloutErrors",
            who: Caller::Admin,
            base: json!({"rollout": "shop"}),
            ends: BaselineOutcome::Refused(Reason::RolloutNotFound),
            fields: vec![("rollout", NEVER)],
        },
        RpcSpec {
            call: "UsageService/ReadErrors",
            who: Caller::Admin,
            base: json!({"tenant": "nobody", "reason": "why"}),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            fields: vec![
                ("tenant", NEVER),
                ("reason", FieldKind::Text(|text| is_line(text, 500) && !text.trim().is_empty())),
                ("member", EMPTY_OR_NOT),
            ],
        },
        RpcSpec {
            call: "IntegrityService/GetIntegrity",
            who: Caller::Admin,
            base: json!({"tenant": "nobody"}),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            fields: vec![("tenant", NEVER), ("group", EMPTY_OR_NOT)],
        },
        RpcSpec {
            call: "IntegrityService/CheckIntegrity",
            who: Caller::Admin,
            base: json!({"tenant": "nobody"}),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            fields: vec![("tenant", NEVER), ("group", EMPTY_OR_NOT)],
        },
        RpcSpec {
            call: "IntegrityService/SyncIntegrity",
            who: Caller::Agent,
            base: json!({}),
            ends: BaselineOutcome::Done,
            // The leader keeps the report only in memory, and skips any entry that it cannot parse.
            fields: vec![("report.*", ANY)],
        },
        RpcSpec {
            call: "UsageService/SyncUsage",
            who: Caller::Agent,
            base: json!({}),
            ends: BaselineOutcome::Done,
            // The leader keeps the report only in memory, and skips any entry that it cannot parse.
            fields: vec![
                ("report.*", ANY),
                ("failing.*", ANY),
                ("answers{}", ANY),
                ("absent_tenants", ANY),
                ("absent_tenants[]", ANY),
                ("wait_for_question", ANY),
            ],
        },
    ]
}
