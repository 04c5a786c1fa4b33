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
                    ("region", EMPTY_OR_NOT),
                    ("tables", FieldKind::Many(reeve_domain::cdc::TABLES_MAX)),
                    ("tables[]", FieldKind::Text(is_table)),
                    // The rows of the calls that make masked copies cover its parser.
                    ("mask.*", FieldKind::Unread),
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
            // A report on anything but one of the caller's streams is left out.
            fields: vec![("reports.*", ANY), ("epoch", ANY)],
        },
    ]
}

fn is_table(text: &str) -> bool {
    reeve_domain::cdc::command::parse_tables(&[text.to_owned()]).is_ok()
}
