//! Table rows for the RPCs about change streams.

use serde_json::json;

use super::*;

pub(super) fn specs() -> Vec<RpcSpec> {
    let stream = "cdc_0123456789ab";
    let change = || vec![("request_id", REQUEST_ID), ("validate_only", ANY)];
    let manage = |call| RpcSpec {
        call,
        who: Caller::Admin,
        base: json!({"requestId": "bad-1", "stream": stream}),
        ends: BaselineOutcome::Refused(Reason::StreamNotFound),
        fields: all([change(), vec![("stream", NEVER)]]),
    };
    vec![
        RpcSpec {
            call: "CdcService/CreateStream",
            who: Caller::Admin,
            base: json!({
                "requestId": "bad-1", "tenant": "nobody", "sinkUrl": "http://localhost:9/in", "tables": ["visit"],
            }),
            ends: BaselineOutcome::Refused(Reason::TenantNotFound),
            fields: all([
                change(),
                vec![
                    ("tenant", NEVER),
                    ("channel", EMPTY_OR_NOT),
                    ("sink_url", NEVER),
                    ("signing_secret", EMPTY_OR_NOT),
                    ("unique", ANY),
                    ("region", EMPTY_OR_NOT),
                    ("tables", FieldKind::Many(reeve_domain::stream::cdc::TABLES_MAX)),
                    ("tables[]", FieldKind::Text(is_table)),
                    // `MaskService` uses the same parser for its rules, so the parser is not tested again here.
                    ("mask.*", FieldKind::Unread),
                    // `WebhookService` uses the same parser for credentials, and its table rows test that parser.
                    ("credentials.*", FieldKind::Unread),
                ],
            ]),
        },
        RpcSpec {
            call: "CdcService/UpdateStream",
            who: Caller::Admin,
            base: json!({
                "requestId": "bad-1", "stream": stream, "rotateSecret": true,
                "addTables": ["visit"], "removeTables": ["invoice"],
            }),
            ends: BaselineOutcome::Refused(Reason::StreamNotFound),
            fields: all([
                change(),
                vec![
                    ("stream", NEVER),
                    ("sink_url", EMPTY_OR_NOT),
                    ("region", EMPTY_OR_NOT),
                    ("clear_credentials", ANY),
                    ("rotate_secret", ANY),
                    ("signing_secret", EMPTY_OR_NOT),
                    ("overlap", FieldKind::Length(is_overlap)),
                    // `tables` is not tested, because it cannot be combined with the sample's `add_tables` and
                    // `remove_tables`. All three fields use the same parser, which the rows below test.
                    ("tables", FieldKind::Unread),
                    ("tables[]", FieldKind::Unread),
                    ("add_tables", FieldKind::Many(reeve_domain::stream::cdc::TABLES_MAX)),
                    ("add_tables[]", FieldKind::Text(is_table)),
                    ("remove_tables", FieldKind::Many(reeve_domain::stream::cdc::TABLES_MAX)),
                    ("remove_tables[]", FieldKind::Text(is_table)),
                    ("all_tables", FieldKind::OnlyBad(&ANY)),
                    ("clear_mask", ANY),
                    // The registry reads these fields only after it has found the stream, and the sample's stream
                    // does not exist.
                    ("mask.*", FieldKind::Unread),
                    ("credentials.*", FieldKind::Unread),
                ],
            ]),
        },
        RpcSpec {
            call: "CdcService/GetStream",
            who: Caller::Admin,
            base: json!({"stream": stream}),
            ends: BaselineOutcome::Refused(Reason::StreamNotFound),
            fields: vec![("stream", NEVER)],
        },
        RpcSpec {
            call: "CdcService/ListStreams",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: all([page(), vec![("tenant", EMPTY_OR_NOT), ("parent", EMPTY_OR_NOT)]]),
        },
        manage("CdcService/PauseStream"),
        manage("CdcService/ResumeStream"),
        manage("CdcService/ResnapshotStream"),
        manage("CdcService/DeleteStream"),
        RpcSpec {
            call: "AgentService/SyncStreams",
            who: Caller::Agent,
            base: json!({}),
            ends: BaselineOutcome::Done,
            // The registry ignores a report about a stream that does not belong to the calling agent.
            fields: vec![("reports.*", ANY), ("epoch", ANY)],
        },
    ]
}

fn is_overlap(seconds: i64, nanos: i32) -> bool {
    is_length(seconds, nanos) && (seconds, nanos) <= (30 * 86_400, 0)
}

fn is_table(text: &str) -> bool {
    reeve_domain::stream::cdc::command::parse_tables(&[text.to_owned()]).is_ok()
}
