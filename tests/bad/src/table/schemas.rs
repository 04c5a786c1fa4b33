//! SchemaService.

use super::*;
use serde_json::json;

/// 32 zero bytes in base64: the hash of no stored chunk.
const HASH: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
/// Only the wrong lengths are sent.
const BAD_HASH: Kind = Kind::OnlyBad(&Kind::Sha256);

pub(super) fn doors() -> Vec<Door> {
    let file = json!({"path": "1.sql", "checksum": "0".repeat(64), "chunkHashes": [HASH]});
    let list = json!([{"name": "1", "file": file, "downFile": file}]);
    vec![
        Door {
            call: "SchemaService/UploadSchemaChunks",
            who: Who::Admin,
            base: json!({"requestId": "bad-1", "chunks": [HASH], "validateOnly": true}),
            ends: Ends::Done,
            // A chunk may hold any bytes.
            fields: vec![
                ("request_id", REQUEST_ID),
                ("validate_only", ANY),
                ("chunks.*", ANY),
            ],
        },
        Door {
            call: "SchemaService/PushSchema",
            who: Who::Admin,
            base: json!({
                "requestId": "bad-1", "channel": "shop", "layout": "numbered", "validateOnly": true,
                "versions": list, "repeatables": list, "seeds": list,
            }),
            ends: Ends::Done,
            fields: all([
                vec![
                    ("request_id", REQUEST_ID),
                    ("channel", NEVER),
                    ("layout", Kind::Text(|text| !text.is_empty() && is_line(text, 32))),
                    ("remove_seeds", ANY),
                    ("allow_out_of_order", ANY),
                    ("replace", ANY),
                    ("validate_only", ANY),
                ],
                migrations("versions"),
                migrations("repeatables"),
                migrations("seeds"),
            ]),
        },
        Door {
            call: "SchemaService/ListSchemas",
            who: Who::Admin,
            base: json!({}),
            ends: Ends::Done,
            fields: all([page(), read()]),
        },
        Door {
            call: "SchemaService/GetSchema",
            who: Who::Admin,
            base: json!({"channel": "shop"}),
            ends: Ends::Refused(Reason::SchemaNotFound),
            fields: all([vec![("channel", NEVER)], read()]),
        },
        Door {
            call: "SchemaService/GetSchemaChunks",
            who: Who::Admin,
            base: json!({"hashes": [HASH]}),
            ends: Ends::Refused(Reason::SchemaNotFound),
            fields: vec![("hashes", Kind::Many(1000)), ("hashes[]", BAD_HASH)],
        },
    ]
}

fn migrations(list: &'static str) -> Fields {
    let path = |name: &str| -> &'static str { Box::leak(format!("{list}[].{name}").into_boxed_str()) };
    let file = |file: &str| {
        let path = |name: &str| path(&format!("{file}.{name}"));
        vec![
            (
                path("path"),
                Kind::Text(|text| !text.is_empty() && is_line(text, 1024)),
            ),
            (path("checksum"), NEVER),
            (path("size_bytes"), Kind::Number(|size| size <= 64 << 20)),
            (path("chunk_hashes"), ANY),
            (path("chunk_hashes[]"), BAD_HASH),
        ]
    };
    let required = Box::leak(format!("{list}[0].file").into_boxed_str());
    let own = vec![
        (list, ANY),
        (
            path("name"),
            Kind::Text(|text| !text.is_empty() && is_line(text, 255)),
        ),
        (path("file"), Kind::Part(Some(required))),
        (path("down_file"), Kind::Part(None)),
        (path("has_down"), ANY),
    ];
    all([own, file("file"), file("down_file")])
}
