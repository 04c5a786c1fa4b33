//! Table rows for the RPCs on nodes, groups, principals, alerts and the audit log.

use super::*;
use serde_json::json;

pub(super) fn rpc_specs(values: &FleetValues) -> Vec<RpcSpec> {
    let csr = values.csr.as_str();
    let mut all = nodes(csr);
    all.extend(joins(&values.token_id, &values.token_secret, csr));
    all.extend(groups());
    all.extend(access(csr));
    all.extend(alerts());
    all
}

fn nodes(csr: &str) -> Vec<RpcSpec> {
    vec![
        RpcSpec {
            call: "ClusterService/GetCluster",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: all([read(), vec![("with_state_hash", ANY), ("content_only", ANY)]]),
        },
        RpcSpec {
            call: "ClusterService/RemoveNode",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "nodeId": "77", "confirm": "hospital/77"}),
            ends: BaselineOutcome::Refused(Reason::NodeNotFound),
            fields: vec![
                ("request_id", REQUEST_ID),
                ("validate_only", ANY),
                ("node_id", FieldKind::OnlyBad(&FieldKind::Number(|id| id != 0))),
                CONFIRM,
                ("force", ANY),
            ],
        },
        RpcSpec {
            call: "ClusterService/TransferLeader",
            who: Caller::Admin,
            base: json!({"toNodeId": "77"}),
            ends: BaselineOutcome::Refused(Reason::NodeNotFound),
            fields: vec![
                ("to_node_id", FieldKind::OnlyBad(&FieldKind::Count(|id| id <= 1, Reason::NodeNotFound))),
                ("validate_only", ANY),
            ],
        },
        RpcSpec {
            call: "ClusterService/RenewNode",
            who: Caller::Node,
            base: json!({"csrPem": csr}),
            ends: BaselineOutcome::Changes,
            fields: vec![("csr_pem", NEVER)],
        },
        RpcSpec {
            call: "AuditService/TailRecords",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: all([
                vec![
                    ("shard", EMPTY_OR_NOT),
                    // A sequence number after the last record is valid. The call then returns no records.
                    ("from_sequence", ANY),
                    ("follow", ANY),
                    ("limit", ANY),
                    ("newest", ANY),
                ],
                read(),
            ]),
        },
        RpcSpec {
            call: "AgentService/SyncAuditLog",
            who: Caller::Agent,
            base: json!({}),
            ends: BaselineOutcome::Done,
            // These fields are not tested. The agent signs each audit log segment, so changing a field would
            // only break the signature. The registry's own tests cover forged segments.
            fields: vec![
                ("segments.*", ANY),
                ("newest_segments.*", ANY),
                ("problems.*", ANY),
                ("mode", ANY),
                ("spooled_segments", ANY),
                ("oldest_seal_time.*", ANY),
            ],
        },
        RpcSpec {
            call: "AuditService/ListAuditEvents",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: all([
                vec![
                    ("tenant", EMPTY_OR_NOT),
                    // Send only invalid names. A valid name would match no principal, so the call would fail with
                    // `PRINCIPAL_NOT_FOUND`.
                    ("person", FieldKind::OnlyBad(&FieldKind::Text(|text| text.len() <= 500))),
                    ("action", FieldKind::Text(|text| text.len() <= 500)),
                    ("text", FieldKind::Text(|text| text.len() <= 500)),
                    ("since", EMPTY_OR_NOT),
                    ("until", EMPTY_OR_NOT),
                    ("log", EMPTY_OR_NOT),
                ],
                page(),
                read(),
            ]),
        },
        RpcSpec {
            call: "AuditService/ListShards",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: read(),
        },
    ]
}

/// The RPCs that join the cluster or renew an agent's certificates. Every invalid token gets the same error.
fn joins(id: &str, secret: &str, csr: &str) -> Vec<RpcSpec> {
    let token = FieldKind::Word(|_| false, Reason::TokenInvalid);
    let wrong = json!({"tokenId": id, "tokenSecret": "A".repeat(43), "csrPem": csr});
    let mut node = wrong.clone();
    node["apiAddress"] = "n9.example:7400".into();
    node["peerAddress"] = "n9.example:7401".into();
    // The secret is correct, but the token is for an auditor and not for an agent.
    let mut agent = json!({"tokenId": id, "tokenSecret": secret, "csrPem": csr});
    agent["postgresCsrPem"] = csr.into();
    agent["postgresHosts"] = json!(["db.example"]);
    agent["takeOver"] = json!({"systemIdentifier": "7301"});
    vec![
        RpcSpec {
            call: "AccessService/Enroll",
            who: Caller::Nobody,
            base: wrong,
            ends: BaselineOutcome::Refused(Reason::TokenInvalid),
            fields: vec![
                ("oidc_token", token.clone()),
                ("token_id", token.clone()),
                ("token_secret", token.clone()),
                ("csr_pem", NEVER),
            ],
        },
        RpcSpec {
            call: "ClusterService/JoinNode",
            who: Caller::Nobody,
            base: node,
            ends: BaselineOutcome::Refused(Reason::TokenInvalid),
            fields: vec![
                ("token_id", token.clone()),
                ("token_secret", token.clone()),
                ("csr_pem", NEVER),
                ("api_address", NEVER),
                ("peer_address", NEVER),
                ("version_min", ANY),
                ("version_max", ANY),
            ],
        },
        RpcSpec {
            call: "AgentService/Join",
            who: Caller::Nobody,
            base: agent,
            ends: BaselineOutcome::Refused(Reason::TokenInvalid),
            fields: vec![
                ("token_id", token.clone()),
                ("token_secret", token),
                ("csr_pem", NEVER),
                ("postgres_csr_pem", NEVER),
                ("postgres_hosts", FieldKind::Many(32)),
                ("postgres_hosts[]", HOST),
                ("external", FieldKind::Flag),
                ("take_over", FieldKind::Part(None)),
                ("take_over.system_identifier", NEVER),
                ("take_over.server_ca_pem", EMPTY_OR_NOT),
                ("take_over.agent", FieldKind::Unread),
            ],
        },
        RpcSpec {
            call: "AgentService/Renew",
            who: Caller::Agent,
            base: json!({"csrPem": csr, "postgresCsrPem": csr, "postgresHosts": ["db.example"]}),
            ends: BaselineOutcome::Changes,
            fields: vec![
                ("csr_pem", NEVER),
                ("postgres_csr_pem", NEVER),
                ("postgres_hosts", FieldKind::Many(32)),
                ("postgres_hosts[]", FieldKind::OnlyBad(&HOST)),
            ],
        },
    ]
}

const HOST: FieldKind = FieldKind::Text(|text| text == "ABC");

fn groups() -> Vec<RpcSpec> {
    let fence =
        || vec![("request_id", REQUEST_ID), ("validate_only", ANY), ("group", NEVER), ("reason", REASON)];
    let nowhere = json!({"requestId": "bad-1", "group": "nowhere"});
    let confirmed = json!({"requestId": "bad-1", "group": "nowhere", "confirm": "nowhere"});
    vec![
        RpcSpec {
            call: "GroupService/ListRegions",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: read(),
        },
        RpcSpec {
            call: "GroupService/CreateRegion",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "region": {"name": "vn"}}),
            ends: BaselineOutcome::Refused(Reason::AlreadyExists),
            fields: vec![
                ("request_id", REQUEST_ID),
                ("validate_only", ANY),
                ("region", FieldKind::Part(Some("region"))),
                ("region.name", NEVER),
                ("region.display_name", FieldKind::Text(|text| is_line(text, 200))),
            ],
        },
        RpcSpec {
            call: "GroupService/ListGroups",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: all([page(), vec![("region", EMPTY_OR_NOT)], read()]),
        },
        RpcSpec {
            call: "GroupService/GetGroup",
            who: Caller::Admin,
            base: json!({"group": "vn-1"}),
            ends: BaselineOutcome::Done,
            fields: all([vec![("group", NEVER)], read()]),
        },
        RpcSpec {
            call: "GroupService/FenceGroup",
            who: Caller::Admin,
            base: confirmed,
            ends: BaselineOutcome::Refused(Reason::GroupNotFound),
            fields: all([fence(), vec![CONFIRM]]),
        },
        RpcSpec {
            call: "GroupService/GetGroupConfig",
            who: Caller::Admin,
            base: json!({"group": "vn-1"}),
            ends: BaselineOutcome::Done,
            fields: all([vec![("group", NEVER)], read()]),
        },
        RpcSpec {
            call: "GroupService/UpdateGroupConfig",
            who: Caller::Admin,
            base: json!({
                "requestId": "bad-1", "group": "nowhere",
                "set": [{"name": "work_mem", "value": "8MB"}], "unset": ["jit"],
            }),
            ends: BaselineOutcome::Refused(Reason::GroupNotFound),
            fields: all([
                fence(),
                vec![
                    ("set", FieldKind::Many(100)),
                    ("set[].name", FieldKind::Text(|text| text == "ABC")),
                    ("set[].value", FieldKind::Text(|text| is_line(text, 255))),
                    ("set[].revision", FieldKind::Unread),
                    ("unset", FieldKind::Many(100)),
                    ("unset[]", FieldKind::Text(|text| text == "ABC")),
                ],
            ]),
        },
        RpcSpec {
            call: "GroupService/RestartGroup",
            who: Caller::Admin,
            base: nowhere.clone(),
            ends: BaselineOutcome::Refused(Reason::GroupNotFound),
            fields: fence(),
        },
        RpcSpec {
            call: "GroupService/CordonGroup",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "group": "nowhere", "cordoned": true}),
            ends: BaselineOutcome::Refused(Reason::GroupNotFound),
            fields: all([fence(), vec![("cordoned", ANY)]]),
        },
        RpcSpec {
            call: "GroupService/SetOfflineLimit",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "group": "nowhere", "limit": "60s", "services": ["ehr"]}),
            ends: BaselineOutcome::Refused(Reason::GroupNotFound),
            fields: all([
                fence(),
                vec![
                    ("limit", FieldKind::OnlyBad(&FieldKind::Length(is_length))),
                    ("services", FieldKind::Many(100)),
                    ("services[]", NEVER),
                ],
            ]),
        },
        RpcSpec {
            call: "GroupService/UnfenceGroup",
            who: Caller::Admin,
            base: nowhere,
            ends: BaselineOutcome::Refused(Reason::GroupNotFound),
            fields: fence(),
        },
    ]
}

fn access(csr: &str) -> Vec<RpcSpec> {
    vec![
        RpcSpec {
            call: "AccessService/CreateJoinToken",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "role": "ROLE_AGENT", "name": "vn-9", "region": "nowhere"}),
            ends: BaselineOutcome::Refused(Reason::RegionUnknown),
            fields: vec![
                // The registry ignores the request id of this call. It cannot answer a retry with the same token,
                // because it does not store the token's secret.
                ("request_id", FieldKind::Unread),
                ("validate_only", ANY),
                ("role", FieldKind::Enum(false)),
                ("name", NEVER),
                ("region", NEVER),
                ("group", EMPTY_OR_NOT),
                ("tenants", ANY),
                ("tenants[]", NEVER),
                ("external", FieldKind::Flag),
                ("take_over", FieldKind::Flag),
                ("ttl", FieldKind::Length(|seconds, nanos| is_length(seconds, nanos) && seconds > 0)),
            ],
        },
        RpcSpec {
            call: "AccessService/RenewCertificate",
            who: Caller::Service,
            base: json!({"csrPem": csr}),
            ends: BaselineOutcome::Changes,
            fields: vec![("csr_pem", NEVER)],
        },
        RpcSpec {
            call: "AccessService/ListPrincipals",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: all([page(), read()]),
        },
        RpcSpec {
            call: "AccessService/RevokePrincipal",
            who: Caller::Admin,
            base: json!({
                "requestId": "bad-1",
                "principalId": "spiffe://hospital/svc/nobody",
                "confirm": "spiffe://hospital/svc/nobody",
                "keep": ["spiffe://hospital/svc/ehr"]
            }),
            ends: BaselineOutcome::Refused(Reason::PrincipalNotFound),
            fields: vec![
                ("request_id", REQUEST_ID),
                ("validate_only", ANY),
                ("principal_id", NEVER),
                ("reason", REASON),
                ("keep", FieldKind::Many(1_000)),
                ("keep[]", NEVER),
                ("owner", EMPTY_OR_NOT),
                ("only", ANY),
                CONFIRM,
            ],
        },
        RpcSpec {
            call: "AccessService/GetPermissions",
            who: Caller::Service,
            base: json!({"questions": [{"method": "/reeve.v1.AccessService/WhoAmI"}]}),
            ends: BaselineOutcome::Done,
            fields: vec![
                ("questions", FieldKind::Many(200)),
                ("questions[].method", NEVER),
                ("questions[].action", EMPTY_OR_NOT),
                ("questions[].kind", FieldKind::Enum(true)),
                ("questions[].name", FieldKind::Text(|text| is_line(text, 256))),
            ],
        },
        RpcSpec {
            call: "AccessService/WhoAmI",
            who: Caller::Service,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: vec![],
        },
    ]
}

fn alerts() -> Vec<RpcSpec> {
    vec![
        RpcSpec {
            call: "AlertService/ListAlerts",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: all([
                page(),
                vec![("include_resolved", ANY), ("tenant", EMPTY_OR_NOT), ("group", EMPTY_OR_NOT)],
                read(),
            ]),
        },
        RpcSpec {
            call: "AlertService/AcknowledgeAlert",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "alert": "a_0123456789abcdef"}),
            ends: BaselineOutcome::Refused(Reason::AlertNotFound),
            fields: vec![
                ("request_id", REQUEST_ID),
                ("validate_only", ANY),
                ("alert", NEVER),
                ("note", NOTE),
                ("undo", ANY),
                ("tenant", EMPTY_OR_NOT),
            ],
        },
        RpcSpec {
            call: "AlertService/ListIncidents",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: all([page(), vec![("tenant", EMPTY_OR_NOT), ("alert", EMPTY_OR_NOT)], read()]),
        },
        RpcSpec {
            call: "AlertService/CreateMute",
            who: Caller::Admin,
            base: json!({
                "requestId": "bad-1", "validateOnly": true, "kind": "PostgresDown", "group": "vn-1", "duration": "60s",
            }),
            ends: BaselineOutcome::Done,
            fields: vec![
                ("request_id", REQUEST_ID),
                ("validate_only", ANY),
                ("kind", EMPTY_OR_NOT),
                ("tenant", EMPTY_OR_NOT),
                ("group", EMPTY_OR_NOT),
                // Whether a node is valid depends on the cluster and on the other fields.
                ("node_id", ANY),
                ("all", ANY),
                (
                    "duration",
                    FieldKind::Length(|seconds, nanos| {
                        is_length(seconds, nanos) && (1..=604_800).contains(&seconds)
                    }),
                ),
                ("reason", NOTE),
            ],
        },
        RpcSpec {
            call: "AlertService/ListMutes",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: read(),
        },
        RpcSpec {
            call: "AlertService/DeleteMute",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "mute": "m_0123456789ab"}),
            ends: BaselineOutcome::Refused(Reason::AlertNotFound),
            fields: vec![("request_id", REQUEST_ID), ("validate_only", ANY), ("mute", NEVER)],
        },
        RpcSpec {
            call: "AlertService/TestAlert",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "validateOnly": true}),
            ends: BaselineOutcome::Done,
            fields: vec![("request_id", REQUEST_ID), ("validate_only", ANY), ("note", NOTE)],
        },
    ]
}
