//! Table rows for the RPCs of `SchemaService`.

use super::*;
use serde_json::json;

/// 32 zero bytes in base64. No stored chunk has this hash.
const HASH: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
/// A hash field. The tests send only values of the wrong length.
const BAD_HASH: FieldKind = FieldKind::OnlyBad(&FieldKind::Sha256);

pub(super) fn rpc_specs() -> Vec<RpcSpec> {
    let file = json!({"path": "1.sql", "checksum": "0".repeat(64), "chunkHashes": [HASH]});
    let list = json!([{"name": "1", "file": file, "downFile": file}]);
    vec![
        RpcSpec {
            call: "SchemaService/UploadSchemaChunks",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "chunks": [HASH], "validateOnly": true}),
            ends: BaselineOutcome::Done,
            // A chunk may hold any bytes.
            fields: vec![("request_id", REQUEST_ID), ("validate_only", ANY), ("chunks.*", ANY)],
        },
        RpcSpec {
            call: "SchemaService/PushSchema",
            who: Caller::Admin,
            base: json!({
                "requestId": "bad-1", "channel": "shop", "layout": "numbered", "validateOnly": true,
                "versions": list, "repeatables": list, "seeds": list,
                "baseline": {"name": "0", "file": file, "downFile": file}, "baselineVersions": ["1"], "repair": ["1"], "searchPath": ["app"],
            }),
            ends: BaselineOutcome::Done,
            fields: all([
                vec![
                    ("request_id", REQUEST_ID),
                    ("channel", NEVER),
                    ("layout", FieldKind::Text(|text| !text.is_empty() && is_line(text, 32))),
                    ("remove_seeds", ANY),
                    ("allow_out_of_order", ANY),
                    ("replace", ANY),
                    ("repair", ANY),
                    ("repair[]", FieldKind::Text(is_name)),
                    ("baseline", FieldKind::Part(Some("baseline"))),
                    ("baseline_versions", ANY),
                    ("baseline_versions[]", FieldKind::OnlyBad(&FieldKind::Text(is_name))),
                    ("large_objects", ANY),
                    ("options.*", ANY),
                    ("trial", ANY),
                    ("trial_without_baseline", ANY),
                    ("search_path", ANY),
                    ("search_path[]", FieldKind::Text(is_schema)),
                    (
                        "history_table",
                        FieldKind::Text(|text| {
                            let names = text.split_once('.');
                            text.is_empty()
                                || names
                                    .is_some_and(|(schema, name)| is_schema(schema) && is_identifier(name))
                        }),
                    ),
                    ("validate_only", ANY),
                ],
                migrations("versions"),
                migrations("repeatables"),
                migrations("seeds"),
                migration("baseline", "baseline"),
            ]),
        },
        RpcSpec {
            call: "SchemaService/DeleteSchema",
            who: Caller::Admin,
            base: json!({"requestId": "bad-1", "channel": "shop", "validateOnly": true}),
            ends: BaselineOutcome::Refused(Reason::SchemaNotFound),
            fields: vec![("request_id", REQUEST_ID), ("channel", NEVER), ("validate_only", ANY)],
        },
        RpcSpec {
            call: "SchemaService/ListSchemas",
            who: Caller::Admin,
            base: json!({}),
            ends: BaselineOutcome::Done,
            fields: all([page(), read()]),
        },
        RpcSpec {
            call: "SchemaService/GetSchema",
            who: Caller::Admin,
            base: json!({"channel": "shop"}),
            ends: BaselineOutcome::Refused(Reason::SchemaNotFound),
            fields: all([vec![("channel", NEVER)], read()]),
        },
        RpcSpec {
            call: "SchemaService/GetSchemaChunks",
            who: Caller::Admin,
            base: json!({"hashes": [HASH]}),
            ends: BaselineOutcome::Refused(Reason::SchemaNotFound),
            fields: vec![("hashes", FieldKind::Many(1000)), ("hashes[]", BAD_HASH)],
        },
    ]
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && is_line(text, 255)
}

fn migrations(list: &'static str) -> Fields {
    all([vec![(list, ANY)], migration(&format!("{list}[]"), &format!("{list}[0]"))])
}

/// The fields of one migration. `place` is the migration's path in this table, such as `versions[]`. `named` is the
/// form of that path in error messages, such as `versions[0]`.
fn migration(place: &str, named: &str) -> Fields {
    let path = |name: &str| -> &'static str { Box::leak(format!("{place}.{name}").into_boxed_str()) };
    let file = |file: &str| {
        let path = |name: &str| path(&format!("{file}.{name}"));
        vec![
            (path("path"), FieldKind::Text(|text| !text.is_empty() && is_line(text, 1024))),
            (path("checksum"), NEVER),
            (path("size_bytes"), FieldKind::Number(|size| size <= 64 << 20)),
            (path("chunk_hashes"), ANY),
            (path("chunk_hashes[]"), BAD_HASH),
        ]
    };
    let required = Box::leak(format!("{named}.file").into_boxed_str());
    let name = match place {
        // Send only invalid names. The sample's `baselineVersions` refers to this version by name, so renaming the
        // version would make the request fail even if the new name is valid.
        "versions[]" => FieldKind::OnlyBad(&FieldKind::Text(is_name)),
        _ => FieldKind::Text(is_name),
    };
    let own = vec![
        (path("name"), name),
        (path("file"), FieldKind::Part(Some(required))),
        (path("down_file"), FieldKind::Part(None)),
        (path("has_down"), ANY),
    ];
    all([own, file("file"), file("down_file")])
}

fn is_identifier(text: &str) -> bool {
    (1..=63).contains(&text.len()) && text.chars().all(|c| c.is_alphanumeric() || "_-".contains(c))
}

fn is_schema(text: &str) -> bool {
    is_identifier(text) && !text.starts_with("pg_") && !["_reeve", "information_schema"].contains(&text)
}
