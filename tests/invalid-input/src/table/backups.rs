//! Table rows for the RPCs of `BackupService`, and for the RPCs that agents call to access backup stores. The test
//! fleet has no backup store.

use serde_json::json;

use super::*;

/// Every number counts as valid here. The state machine looks up the tenant, group or region before it checks the
/// number. The sample requests already fail at that lookup, so the number is never checked.
const COUNT: FieldKind = FieldKind::Number(|_| true);
const INTERVAL: FieldKind = FieldKind::Length(is_length);
const KEY: FieldKind = FieldKind::Text(|text| is_visible(text, 1, 1024));

pub(super) fn specs() -> Vec<RpcSpec> {
    let mut specs = vec![add_store()];
    specs.extend(lists());
    specs.extend(of_a_tenant());
    specs.extend(of_agents());
    specs.extend(of_a_group());
    specs.push(change(
        "BackupService/RemoveStore",
        json!({"store": "nowhere"}),
        Reason::StoreNotFound,
        vec![("store", NEVER), ("force", ANY)],
    ));
    specs.push(change(
        "BackupService/ReclaimTenant",
        json!({
            "database": "t_0123456789ab", "slug": "da-nang", "channel": "ehr", "allowedRegions": ["vn"],
            "claims": [{"kind": "KIND_DOMAIN", "key": "da-nang.example"}], "allowlistCidrs": ["10.0.0.0/8"],
        }),
        Reason::TenantNotFound,
        vec![
            ("database", NEVER),
            ("slug", NEVER),
            ("channel", NEVER),
            ("claims", FieldKind::Many(63)),
            ("claims[].kind", FieldKind::Enum(false)),
            ("claims[].key", FieldKind::Text(|text| text == "ABC" || text == "a\u{200b}b")),
            ("allowed_regions", FieldKind::Many(64)),
            ("allowed_regions[]", NEVER),
            ("allowlist_cidrs", FieldKind::Many(256)),
            ("allowlist_cidrs[]", NEVER),
            ("locale", FieldKind::OnlyBad(&FieldKind::Text(|text| ["", "ABC"].contains(&text)))),
            ("group", EMPTY_OR_NOT),
            ("accept_differences", ANY),
            ("accept_row_differences", ANY),
            ("rename", ANY),
        ],
    ));
    specs.push(RpcSpec {
        call: "BackupService/GetStoreCheck",
        who: Caller::Admin,
        base: json!({"store": "nowhere"}),
        ends: BaselineOutcome::Refused(Reason::StoreNotFound),
        fields: vec![("store", NEVER)],
    });
    specs.push(RpcSpec {
        call: "AgentService/SyncStores",
        who: Caller::Agent,
        base: json!({}),
        ends: BaselineOutcome::Done,
        fields: vec![("checks.*", ANY), ("copies.*", ANY), ("wants_copy_orders", ANY)],
    });
    specs.push(RpcSpec {
        call: "AgentService/SyncMove",
        who: Caller::Agent,
        base: json!({"key": {"operationId": "op_0123456789abcdef", "direction": "DIRECTION_FORWARD"}}),
        ends: BaselineOutcome::Refused(Reason::Fenced),
        fields: vec![
            ("key", FieldKind::Part(Some("key"))),
            ("key.operation_id", NEVER),
            ("key.step", ANY),
            ("key.attempt", ANY),
            ("key.direction", FieldKind::Enum(false)),
            ("epoch", ANY),
            ("hold", ANY),
        ],
    });
    specs
}

fn change(call: &'static str, mut base: Value, reason: Reason, fields: Fields) -> RpcSpec {
    base["requestId"] = json!("bad-1");
    RpcSpec {
        call,
        who: Caller::Admin,
        base,
        ends: BaselineOutcome::Refused(reason),
        fields: all([vec![("request_id", REQUEST_ID), ("validate_only", ANY)], fields]),
    }
}

fn move_options() -> Fields {
    vec![
        ("options", FieldKind::Part(None)),
        ("options.offline", ANY),
        ("options.online_only", ANY),
        ("options.allow_major_upgrade", ANY),
        ("options.allow_no_pitr", ANY),
        (
            "options.max_pause",
            FieldKind::Length(|seconds, nanos| {
                is_length(seconds, nanos) && (seconds, nanos) >= (0, 100_000_000) && seconds <= 7 * 86_400
            }),
        ),
        ("options.switch_mode", FieldKind::Enum(true)),
        (
            "options.transaction_wait",
            FieldKind::Length(|seconds, nanos| is_length(seconds, nanos) && seconds <= 60),
        ),
    ]
}

fn add_store() -> RpcSpec {
    let base = json!({
        "region": "nowhere", "url": "s3://backups/tenants", "s3": {"endpoint": "https://s3.example"},
        "keys": {"accessKey": "id", "secretKey": "secret"},
    });
    let fields = vec![
        ("name", EMPTY_OR_NOT),
        ("region", NEVER),
        ("url", NEVER),
        ("s3", FieldKind::Part(None)),
        ("s3.endpoint", EMPTY_OR_NOT),
        ("s3.region", FieldKind::Text(|text| ["", "ABC"].contains(&text))),
        ("s3.virtual_hosted", ANY),
        ("s3.ca_pem", EMPTY_OR_NOT),
        ("s3.allow_plain_http", ANY),
        ("s3.skip_checksum", ANY),
        ("s3.instance_role", ANY),
        ("s3.sse_s3", ANY),
        ("s3.sse_kms_key_id", FieldKind::Text(|text| is_visible(text, 0, 1024))),
        ("keys", FieldKind::Part(Some("keys"))),
        ("keys.access_key", KEY),
        ("keys.secret_key", KEY),
        ("pitr_days", COUNT),
        ("copy_of", EMPTY_OR_NOT),
        ("check_only", ANY),
        ("registry_backups", ANY),
    ];
    change("BackupService/AddStore", base, Reason::RegionUnknown, fields)
}

fn lists() -> [RpcSpec; 4] {
    let list = |call, base, fields| RpcSpec {
        call,
        who: Caller::Admin,
        base,
        ends: BaselineOutcome::Done,
        fields: all([fields, read()]),
    };
    [
        list("BackupService/ListStores", json!({}), Vec::new()),
        list("BackupService/ListBaseBackups", json!({}), vec![("group", EMPTY_OR_NOT)]),
        list(
            "BackupService/ListSummaries",
            json!({}),
            all([page(), vec![("overdue_only", ANY), ("with_recoverable", ANY)]]),
        ),
        list("BackupService/ListBackups", json!({"tenant": "cho-ray"}), vec![("tenant", NEVER)]),
    ]
}

fn of_a_group() -> [RpcSpec; 7] {
    let unknown = |call, mut base: Value, fields| {
        base["group"] = json!("nowhere");
        change(call, base, Reason::GroupNotFound, all([vec![("group", NEVER)], fields]))
    };
    [
        unknown(
            "BackupService/DrainGroup",
            json!({}),
            all([
                vec![("to", EMPTY_OR_NOT), ("accept_differences", ANY), ("accept_row_differences", ANY)],
                move_options(),
            ]),
        ),
        unknown(
            "BackupService/UpgradeGroup",
            json!({"to": "vn-1", "tenants": ["cho-ray"]}),
            all([
                vec![
                    ("to", NEVER),
                    ("tenants", FieldKind::Many(2_000)),
                    ("tenants[]", NEVER),
                    ("wave_size", COUNT),
                    ("trial_only", ANY),
                    ("accept_differences", ANY),
                    ("accept_row_differences", ANY),
                ],
                move_options(),
            ]),
        ),
        unknown("BackupService/CancelEvacuation", json!({}), Vec::new()),
        unknown("BackupService/CreateBaseBackup", json!({}), Vec::new()),
        unknown("BackupService/VerifyBaseBackups", json!({}), Vec::new()),
        unknown(
            "BackupService/RecoverGroup",
            json!({"toGroup": "vn-1", "tenants": ["cho-ray"], "confirm": "nowhere"}),
            vec![
                ("to_group", NEVER),
                ("tenants", FieldKind::Many(2_000)),
                ("tenants[]", NEVER),
                ("time", FieldKind::Length(is_time)),
                ("logical", ANY),
                ("accept_differences", ANY),
                ("accept_row_differences", ANY),
                ("from_backups", ANY),
                CONFIRM,
            ],
        ),
        RpcSpec {
            call: "BackupService/GetEvacuation",
            who: Caller::Admin,
            base: json!({"group": "nowhere"}),
            ends: BaselineOutcome::Refused(Reason::GroupNotFound),
            fields: all([vec![("group", NEVER)], read()]),
        },
    ]
}

fn of_a_tenant() -> Vec<RpcSpec> {
    let unknown = |call, mut base: Value, fields| {
        base["tenant"] = json!("nobody");
        change(call, base, Reason::TenantNotFound, all([vec![("tenant", NEVER)], fields]))
    };
    let confirmed = |call, mut base: Value, reason, fields| {
        (base["tenant"], base["confirm"]) = (json!("cho-ray"), json!("cho-ray"));
        change(call, base, reason, all([vec![("tenant", NEVER), CONFIRM], fields]))
    };
    let source = || {
        vec![
            ("source", FieldKind::Part(Some("source"))),
            ("source.backup", NEVER),
            ("source.latest_time", FieldKind::Unread),
            ("source.time", FieldKind::OnlyBad(&FieldKind::Length(is_time))),
            ("accept_differences", ANY),
            ("accept_row_differences", ANY),
        ]
    };
    let latest = json!({"backup": "latest"});
    vec![
        unknown("BackupService/CreateBackup", json!({}), Vec::new()),
        unknown("BackupService/ExportTenant", json!({}), Vec::new()),
        unknown(
            "BackupService/OpenPast",
            json!({"source": {"backup": "latest"}, "reason": "why"}),
            vec![
                ("source", FieldKind::Part(Some("source"))),
                ("source.backup", NEVER),
                ("source.latest_time", FieldKind::Unread),
                ("source.time", FieldKind::OnlyBad(&FieldKind::Length(is_time))),
                ("reason", FieldKind::Text(|text| is_line(text, 500) && !text.trim().is_empty())),
                ("duration", FieldKind::Length(is_length)),
            ],
        ),
        unknown(
            "BackupService/UndeleteTenant",
            json!({}),
            vec![("accept_differences", ANY), ("accept_row_differences", ANY)],
        ),
        unknown("BackupService/SetLegalHold", json!({"hold": true}), vec![("hold", ANY), ("reason", REASON)]),
        unknown(
            "BackupService/VerifyBackup",
            json!({}),
            vec![
                ("backup", EMPTY_OR_NOT),
                ("drill", ANY),
                ("time", FieldKind::Length(is_time)),
                ("latest_time", ANY),
            ],
        ),
        confirmed(
            "BackupService/RemoveBackup",
            json!({"backup": "b_0123456789abcdef"}),
            Reason::BackupNotFound,
            vec![
                ("backup", FieldKind::Text(|text| reeve_domain::BackupId::parse(text).is_ok())),
                ("force", ANY),
            ],
        ),
        unknown(
            "BackupService/MoveTenant",
            json!({}),
            all([
                vec![
                    ("to", EMPTY_OR_NOT),
                    ("accept_differences", ANY),
                    ("accept_row_differences", ANY),
                    ("plan", ANY),
                ],
                scheduling(),
                move_options(),
            ]),
        ),
        unknown("BackupService/SwitchTenant", json!({}), vec![("force", ANY), ("compare_only", ANY)]),
        unknown(
            "BackupService/CloneTenant",
            json!({"source": latest, "slug": "copy"}),
            all([source(), vec![("slug", NEVER), masks::EXPIRE_AFTER]]),
        ),
        unknown(
            "BackupService/RecoverTenant",
            json!({"fromGroup": "vn-1", "toGroup": "vn-2"}),
            vec![
                ("from_group", NEVER),
                ("to_group", NEVER),
                ("from_backup", ANY),
                ("accept_differences", ANY),
                ("accept_row_differences", ANY),
            ],
        ),
        confirmed(
            "BackupService/RestoreTenant",
            json!({"source": latest}),
            Reason::BackupNotFound,
            all([source(), scheduling()]),
        ),
        confirmed(
            "BackupService/MoveTenantBack",
            json!({}),
            Reason::WrongState,
            vec![("compare_only", ANY), ("accept_differences", ANY), ("accept_row_differences", ANY)],
        ),
        confirmed("BackupService/UndoRestore", json!({}), Reason::WrongState, scheduling()),
        confirmed("BackupService/DiscardReplaced", json!({}), Reason::WrongState, Vec::new()),
        change(
            "BackupService/UpdatePolicy",
            json!({"tenant": "nobody", "policy": {"daily": 3}}),
            Reason::TenantNotFound,
            vec![
                ("tenant", FieldKind::OnlyBad(&EMPTY_OR_NOT)),
                ("policy", FieldKind::Part(Some("policy"))),
                ("policy.every", INTERVAL),
                ("policy.daily", COUNT),
                ("policy.weekly", COUNT),
                ("policy.monthly", COUNT),
                ("policy.yearly", COUNT),
                ("policy.drill_every", INTERVAL),
                ("policy.keep_replaced", INTERVAL),
                ("reset", ANY),
            ],
        ),
    ]
}

/// Whether a timestamp is in the years 1970 to 9999.
pub(super) fn is_time(seconds: i64, nanos: i32) -> bool {
    is_length(seconds, nanos) && seconds < 253_402_300_800
}

/// The rows for the agents' RPCs. The calling agent has no running step and its group has no WAL archive, so the
/// registry denies it access to stores and keys.
fn of_agents() -> [RpcSpec; 4] {
    let denied = |call, base, fields| RpcSpec {
        call,
        who: Caller::Agent,
        base,
        ends: BaselineOutcome::Refused(Reason::PermissionDenied),
        fields,
    };
    let archive = json!({"store": "vn", "group": "vn-2"});
    let archive_fields = |prefix: &str| {
        let fields = [
            ("store", NEVER),
            ("group", NEVER),
            ("system_identifier", ANY),
            ("epoch", ANY),
            ("wal_key", ANY),
        ];
        Vec::from(fields.map(|(field, kind)| (&*format!("{prefix}.{field}").leak(), kind)))
    };
    [
        denied("AgentService/GetBackupStore", json!({"store": "vn"}), vec![("store", NEVER)]),
        denied(
            "AgentService/GetBackupKey",
            json!({"tenantId": "t_0123456789ab"}),
            vec![("tenant_id", NEVER), ("wrapped_key", ANY), ("uses_other_keys", ANY)],
        ),
        denied(
            "AgentService/GetWalRepository",
            json!({"archive": archive}),
            all([vec![("archive", FieldKind::Part(Some("archive")))], archive_fields("archive")]),
        ),
        RpcSpec {
            call: "AgentService/SyncWalArchive",
            who: Caller::Agent,
            base: json!({"report": {"archive": archive}, "deleted": archive}),
            ends: BaselineOutcome::Done,
            fields: all([
                vec![
                    ("system_identifier", ANY),
                    ("report", FieldKind::Part(None)),
                    ("report.archive", FieldKind::Part(Some("report.archive"))),
                    ("report.contents", FieldKind::Part(None)),
                    ("report.contents.ranges.*", ANY),
                    ("report.contents.growing", ANY),
                    ("report.contents.missing_segment", FieldKind::Text(|text| is_line(text, 24))),
                    // The registry accepts any text here. It truncates the text and makes it printable.
                    ("report.error", FieldKind::Text(|_| true)),
                    ("deleted", FieldKind::Part(None)),
                    ("bases.*", ANY),
                ],
                archive_fields("report.archive"),
                archive_fields("deleted"),
            ]),
        },
    ]
}
