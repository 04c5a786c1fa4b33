//! Table rows for the RPCs of `MaintenanceService`. The fleet has no maintenance run.

use serde_json::json;

use super::*;

const RUN: &str = "mt_000000000001";

pub(super) fn specs() -> Vec<RpcSpec> {
    let change = || vec![("request_id", REQUEST_ID), ("validate_only", ANY)];
    let spec = |call, base, reason, fields| RpcSpec {
        call,
        who: Caller::Admin,
        base,
        ends: BaselineOutcome::Refused(reason),
        fields,
    };
    let manage = |call| {
        let fields = all([vec![("maintenance", NEVER)], change()]);
        let base = json!({"requestId": "bad-1", "maintenance": RUN});
        spec(call, base, Reason::MaintenanceNotFound, fields)
    };
    vec![
        spec(
            "MaintenanceService/StartMaintenance",
            json!({
                "requestId": "bad-1", "kind": "KIND_VACUUM", "tenants": ["nobody"], "groups": ["vn-1"],
                "regions": ["vn"], "tables": ["visits"],
            }),
            Reason::TenantNotFound,
            all([start(), change(), super::migrations::locks()]),
        ),
        spec(
            "MaintenanceService/GetMaintenance",
            json!({"maintenance": RUN}),
            Reason::MaintenanceNotFound,
            all([vec![("maintenance", NEVER)], read()]),
        ),
        RpcSpec {
            call: "MaintenanceService/ListMaintenance",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: all([vec![("tenant", EMPTY_OR_NOT)], read()]),
        },
        manage("MaintenanceService/CancelMaintenance"),
        manage("MaintenanceService/RetryMaintenance"),
    ]
}

fn start() -> Fields {
    vec![
        ("kind", FieldKind::Enum(false)),
        ("tenants", FieldKind::Many(1_000)),
        ("tenants[]", NEVER),
        ("all", ANY),
        ("groups", FieldKind::Many(1_000)),
        ("groups[]", NEVER),
        ("regions", FieldKind::Many(1_000)),
        ("regions[]", NEVER),
        ("labels{}", FieldKind::Labels),
        ("channel", EMPTY_OR_NOT),
        ("tables", FieldKind::Many(100)),
        ("tables[]", FieldKind::Text(|text| !text.is_empty() && is_line(text, 256))),
        ("freeze", ANY),
        ("full", ANY),
        ("analyze", ANY),
        ("confirm", FieldKind::Text(|text| is_line(text, 64))),
        ("per_group", FieldKind::Number(|count| count <= 3)),
        (
            "cost_delay",
            FieldKind::Length(|seconds, nanos| seconds == 0 && (0..=100_000_000).contains(&nanos)),
        ),
    ]
}
