//! Table rows for the RPCs of `KeyService`.

use serde_json::json;

use super::*;

/// A text setting of a key provider. The sample request leaves out the required field `proof`, so the registry refuses
/// the call before it contacts the provider.
const SETTING: FieldKind =
    FieldKind::OnlyBad(&FieldKind::Text(|text| text.len() <= 1024 && !text.contains(char::is_control)));

pub(super) fn specs() -> Vec<RpcSpec> {
    let admin = |call, base, ends, fields| RpcSpec { call, who: Caller::Admin, base, ends, fields };
    let change = |fields: Fields| {
        let common =
            [("request_id", REQUEST_ID), ("reason", REASON), ("validate_only", FieldKind::OnlyBad(&ANY))];
        common.into_iter().chain(fields).collect::<Fields>()
    };
    let settings = [
        "provider.key",
        "provider.secret_file",
        "provider.address",
        "provider.namespace",
        "provider.mount",
        "provider.auth_mount",
        "provider.role",
        "provider.region",
        "provider.access_key_file",
        "provider.ca_file",
    ];
    let mut provider = vec![
        ("provider", FieldKind::Part(Some("provider"))),
        ("provider.kind", NEVER),
        ("provider.auth", EMPTY_OR_NOT),
        ("provider.ca_pem", EMPTY_OR_NOT),
        ("proof", ANY),
    ];
    provider.extend(settings.map(|field| (field, SETTING)));
    let vault =
        json!({"kind": "vault", "key": "reeve", "address": "https://vault.invalid", "secretFile": "/none"});
    vec![
        admin("KeyService/ListKeys", json!({}), BaselineOutcome::Done, Vec::new()),
        admin("KeyService/ExportKeyRing", json!({}), BaselineOutcome::Done, Vec::new()),
        admin(
            "KeyService/RotateKey",
            json!({"requestId": "bad-1"}),
            BaselineOutcome::Field("root"),
            change(["root", "wal", "backups"].map(|field| (field, FieldKind::OnlyBad(&ANY))).into()),
        ),
        admin(
            "KeyService/RetireKey",
            json!({"requestId": "bad-1", "keyId": "root/none"}),
            BaselineOutcome::Field("key_id"),
            change(vec![("key_id", NEVER)]),
        ),
        admin(
            "KeyService/SetKeyProvider",
            json!({"requestId": "bad-1", "provider": vault}),
            BaselineOutcome::Field("proof"),
            change(provider),
        ),
        admin(
            "KeyService/SetRecoveryKey",
            json!({"requestId": "bad-1", "publicKey": ""}),
            BaselineOutcome::Field("public_key"),
            change(vec![("public_key", FieldKind::OnlyBad(&ANY)), ("proof", ANY), ("replace", ANY)]),
        ),
        admin(
            "KeyService/SetKeySchedule",
            json!({"requestId": "bad-1", "rotateEvery": null, "validateOnly": true}),
            BaselineOutcome::Done,
            change(vec![(
                "rotate_every",
                FieldKind::Length(|seconds, nanos| {
                    (60..=315_360_000).contains(&seconds) && (0..1_000_000_000).contains(&nanos)
                }),
            )]),
        ),
        admin(
            "KeyService/CancelKeyChange",
            json!({"requestId": "bad-1", "validateOnly": true}),
            BaselineOutcome::Done,
            change(Vec::new()),
        ),
        RpcSpec {
            call: "KeyService/SyncStoreKeys",
            who: Caller::Agent,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: vec![
                ("store", EMPTY_OR_NOT),
                ("generation", ANY),
                ("unreadable", ANY),
                // The registry accepts any text here. It truncates the text and makes it printable.
                ("error", FieldKind::Text(|_| true)),
            ],
        },
        RpcSpec {
            call: "KeyService/RewrapBackupKeys",
            who: Caller::Agent,
            base: json!({"store": "vn"}),
            ends: BaselineOutcome::Refused(Reason::PermissionDenied),
            // `objects` may hold anything, because the registry leaves an unreadable key object unchanged.
            fields: vec![("store", NEVER), ("generation", ANY), ("objects.*", ANY)],
        },
    ]
}
