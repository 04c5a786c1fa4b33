//! Table rows for the RPCs of `CaService`, `CheckpointService` and `EncryptionService`.

use serde_json::json;

use super::*;

pub(super) fn specs() -> Vec<RpcSpec> {
    let change = |more: Fields| all([vec![("request_id", REQUEST_ID), ("validate_only", ANY)], more]);
    let get = |call| RpcSpec {
        call,
        who: Caller::Admin,
        base: json!({}),
        ends: BaselineOutcome::Done,
        fields: read(),
    };
    vec![
        get("CaService/GetCa"),
        get("EncryptionService/GetEncryption"),
        get("CheckpointService/GetCheckpointStatus"),
        RpcSpec {
            ends: BaselineOutcome::Refused(Reason::WrongState),
            fields: Vec::new(),
            ..get("CheckpointService/GetSignedCheckpoint")
        },
        RpcSpec {
            call: "CheckpointService/CreateCheckpoint",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "validateOnly": true}),
            ends: BaselineOutcome::Refused(Reason::StoreNotFound),
            fields: change(Vec::new()),
        },
        RpcSpec {
            call: "CheckpointService/UpdateCheckpointSettings",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "validateOnly": true}),
            ends: BaselineOutcome::Done,
            fields: change(vec![
                ("retention_days", FieldKind::Number(|days| days <= 36_525)),
                (
                    "checkpoint_every",
                    FieldKind::Length(|seconds, nanos| (1..=86_400).contains(&seconds) && nanos == 0),
                ),
                ("regional_store", EMPTY_OR_NOT),
                ("clear_region", EMPTY_OR_NOT),
                (
                    "verify_every",
                    FieldKind::Length(|seconds, nanos| (1..=90 * 86_400).contains(&seconds) && nanos == 0),
                ),
                ("accept_problems", ANY),
            ]),
        },
        RpcSpec {
            call: "CaService/CheckCertificate",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            // A certificate that cannot be parsed counts as out of date, and is not an error.
            fields: vec![
                ("certificate_chain_pem", FieldKind::Text(|_| true)),
                ("trusted_roots_pem", FieldKind::Text(|_| true)),
            ],
        },
        RpcSpec {
            call: "CaService/RenewCa",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "validateOnly": true}),
            ends: BaselineOutcome::Done,
            fields: change(vec![("secret_key", EMPTY_OR_NOT), ("keep_key", ANY)]),
        },
        RpcSpec {
            call: "CaService/RotateCa",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "step": "STEP_FINISH"}),
            ends: BaselineOutcome::Refused(Reason::WrongState),
            fields: change(vec![("step", FieldKind::Enum(false)), ("force", ANY)]),
        },
        RpcSpec {
            call: "EncryptionService/AttestEncryption",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "member": "vn-1", "withdraw": true}),
            ends: BaselineOutcome::Done,
            fields: change(vec![
                ("member", NEVER),
                ("evidence", FieldKind::OnlyBad(&REASON)),
                ("withdraw", ANY),
            ]),
        },
        RpcSpec {
            call: "EncryptionService/RequireEncryption",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "tenant": "nobody"}),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            fields: change(vec![("region", EMPTY_OR_NOT), ("tenant", NEVER), ("waive", ANY), ("force", ANY)]),
        },
    ]
}
