//! Adds a readable `entry` field to each audit record in a REST response. The gRPC API has no such field. It sends a
//! record's content only in the `canonical` field, which holds the encoded bytes from which the record's hash is
//! computed. gRPC clients decode those bytes themselves.

use prost_reflect::DynamicMessage;
use reeve_domain::audit;
use serde_json::{Map, Value as Json, json};

pub(super) const RECORD: &str = "reeve.v1.AuditRecord";
pub(super) const ENTRY: &str = "entry";

/// The text fields of an entry, with their descriptions.
const TEXTS: [(&str, &str); 7] = [
    ("actor", "The principal that made the request."),
    ("action", "The action that was performed, such as `tenant.create`."),
    ("resource", "The resource that the action was performed on."),
    ("outcome", "The result, such as `done`."),
    ("reason", "Text from the caller or the command."),
    ("request_id", "The request's `Idempotency-Key`."),
    ("trace_id", "The trace id from the request's `traceparent` header."),
];

/// Decodes a record into its `entry`. Returns `None` if this release does not know the record's layout.
pub(super) fn entry(record: &DynamicMessage) -> Option<Json> {
    let canonical = record.get_field_by_name("canonical")?;
    let fields = audit::decode(canonical.as_bytes()?).ok()?;
    let time = jiff::Timestamp::from_millisecond(i64::try_from(fields.stamp.0).ok()?).ok()?;
    Some(json!({
        "time": time.to_string(),
        "revision": fields.revision.0,
        "actor": fields.actor,
        "action": fields.action,
        "resource": fields.resource,
        "outcome": fields.outcome,
        "reason": fields.reason,
        "request_id": fields.request_id,
        "trace_id": fields.trace_id,
    }))
}

pub(super) fn entry_schema() -> Json {
    let mut properties = Map::new();
    let mut add = |name: &str, schema: Json| properties.insert(name.to_owned(), schema);
    add("time", json!({"type": "string", "format": "date-time", "description": "When the change was made."}));
    add("revision", json!({"type": "integer", "description": "The revision of the change."}));
    for (name, description) in TEXTS {
        add(name, json!({"type": "string", "description": description}));
    }
    json!({"type": "object", "description": "The main fields of `canonical`, decoded.", "properties": properties})
}
