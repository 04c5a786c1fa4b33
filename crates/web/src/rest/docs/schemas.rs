//! The JSON schemas of messages, enums and fields.

use std::collections::BTreeMap;

use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::{Map, Value as Json, json};

use super::text;
use crate::rest::json::{DURATION, STRUCT, TIMESTAMP};
use crate::rest::{audit, names};

/// The named schemas that the document has referred to so far.
#[derive(Default)]
pub(super) struct Schemas(pub BTreeMap<String, Json>);

impl Schemas {
    /// The schema of a field, with its description.
    pub(super) fn described(&mut self, field: &FieldDescriptor) -> Json {
        let mut schema = self.field(field);
        schema["description"] = text::of_field(field).into();
        schema
    }

    pub(super) fn field(&mut self, field: &FieldDescriptor) -> Json {
        match field.kind() {
            Kind::Message(entry) if field.is_map() => {
                json!({"type": "object", "additionalProperties": self.single(&entry.map_entry_value_field().kind())})
            }
            kind if field.is_list() => json!({"type": "array", "items": self.single(&kind)}),
            kind => self.single(&kind),
        }
    }

    fn single(&mut self, kind: &Kind) -> Json {
        match kind {
            Kind::Message(message) => self.message(message),
            Kind::Enum(kind) => self.enumeration(kind),
            Kind::Bool => json!({"type": "boolean"}),
            Kind::String => json!({"type": "string"}),
            Kind::Bytes => json!({"type": "string", "format": "byte"}),
            Kind::Double | Kind::Float => json!({"type": "number"}),
            Kind::Uint32 | Kind::Fixed32 => {
                json!({"type": "integer", "format": "int64", "minimum": 0, "maximum": u32::MAX})
            }
            Kind::Uint64 | Kind::Fixed64 => json!({"type": "integer", "format": "int64", "minimum": 0}),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => json!({"type": "integer", "format": "int32"}),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => json!({"type": "integer", "format": "int64"}),
        }
    }

    pub(super) fn message(&mut self, message: &MessageDescriptor) -> Json {
        match message.full_name() {
            TIMESTAMP => return json!({"type": "string", "format": "date-time"}),
            DURATION => return json!({"type": "string", "pattern": "^[0-9]+(\\.[0-9]+)?(ms|s|m|h|d)$"}),
            STRUCT => return json!({"type": "object", "additionalProperties": true}),
            _ => {}
        }
        let name = qualified(message.parent_message(), message.full_name());
        if !self.0.contains_key(&name) {
            // Insert a placeholder first, so that a message that contains itself does not cause infinite recursion.
            self.0.insert(name.clone(), Json::Null);
            let fields = message.fields().filter(names::is_offered);
            let mut properties: Map<_, _> = fields
                .map(|field| (names::of(field.full_name()).to_owned(), self.described(&field)))
                .collect();
            if message.full_name() == audit::RECORD {
                properties.insert(audit::ENTRY.to_owned(), audit::entry_schema());
            }
            let description = text::comment(&message.parent_file(), message.path());
            let description = description.unwrap_or_else(|| format!("{}.", text::title(&name)));
            self.0.insert(
                name.clone(),
                json!({"type": "object", "description": description, "properties": properties}),
            );
        }
        reference(&name)
    }

    pub(super) fn enumeration(&mut self, kind: &EnumDescriptor) -> Json {
        let name = qualified(kind.parent_message(), kind.full_name());
        self.0.entry(name.clone()).or_insert_with(|| {
            let file = kind.parent_file();
            let mut description =
                text::comment(&file, kind.path()).unwrap_or_else(|| format!("{}.", text::title(&name)));
            description.push('\n');
            for value in kind.values() {
                if let Some(comment) = text::comment(&file, value.path()) {
                    description += &format!("\n- `{}`: {comment}", names::of(value.full_name()));
                }
            }
            let values: Vec<&str> = kind.values().map(|value| names::of(value.full_name())).collect();
            json!({"type": "string", "description": description.trim_end(), "enum": values})
        });
        reference(&name)
    }
}

pub(super) fn reference(name: &str) -> Json {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// A type's name, qualified by the messages that enclose it, such as `Tenant.State`.
fn qualified(parent: Option<MessageDescriptor>, full_name: &str) -> String {
    let name = names::of(full_name);
    match parent {
        Some(parent) => format!("{}.{name}", qualified(parent.parent_message(), parent.full_name())),
        None => name.to_owned(),
    }
}
