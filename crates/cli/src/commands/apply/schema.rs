//! The JSON Schema of the fleet's files, generated from the types that read them.

use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

use super::files::VERSION;
use super::kinds;

pub(super) fn text() -> String {
    // Editors support this draft best.
    let mut generator = SchemaSettings::draft07().into_generator();
    let mut properties =
        json!({ "version": { "description": "The version of the format.", "const": VERSION } });
    for section in kinds::all() {
        properties[section.key()] = section.schema(&mut generator).to_value();
    }
    let mut definitions = generator.take_definitions(true);
    for definition in definitions.values_mut() {
        allow_unquoted_text(definition);
    }
    let schema = json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "A file for reeve apply",
        "type": "object",
        "required": ["version"],
        "properties": properties,
        "patternProperties": { "^x-": { "description": "Ignored. It can hold YAML anchors." } },
        "additionalProperties": false,
        "definitions": definitions,
    });
    format!("{schema:#}\n")
}

/// A field of text also takes `true` and `1.10`, which an editor reads as a boolean and a number.
fn allow_unquoted_text(definition: &mut Value) {
    let widen = |schema: &mut Value| {
        if schema["type"] == "string" && schema.get("enum").is_none() {
            schema["type"] = json!(["string", "number", "boolean"]);
        }
    };
    let fields = definition.get_mut("properties").and_then(Value::as_object_mut);
    for field in fields.into_iter().flat_map(serde_json::Map::values_mut) {
        widen(field);
        for key in ["items", "additionalProperties"] {
            if let Some(inner) = field.get_mut(key) {
                widen(inner);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_manual_has_the_current_schema() {
        reeve_local::docs::check("reference/fleet.schema.json", |_| Ok(super::text())).unwrap();
    }

    #[test]
    fn text_needs_no_quotes() {
        let schema: serde_json::Value = serde_json::from_str(&super::text()).unwrap();
        let fields = &schema["definitions"]["Tenant"]["properties"];
        for text in [&fields["display_name"], &fields["labels"]["additionalProperties"]] {
            assert_eq!(text["type"], serde_json::json!(["string", "number", "boolean"]));
        }
    }

    #[test]
    fn the_reference_names_every_field() {
        let page = reeve_local::docs::read("reference/fleet-file.md").unwrap();
        let schema: serde_json::Value = serde_json::from_str(&super::text()).unwrap();
        let objects = schema["definitions"].as_object().unwrap().values().chain([&schema]);
        let fields = objects.filter_map(|one| one["properties"].as_object()).flat_map(serde_json::Map::keys);
        let is_named =
            |field: &str| ["`@`", "`@: ", "{@: "].iter().any(|form| page.contains(&form.replace('@', field)));
        let missing: Vec<&String> = fields.filter(|field| !is_named(field)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }
}
