//! Compares two versions of an OpenAPI document, and finds the changes that would break a client of the old version.

use std::collections::BTreeSet;

use serde_json::{Value, json};

/// Keys that hold only documentation.
const PROSE: [&str; 5] = ["description", "summary", "example", "tags", "info"];
/// Keys that restrict which requests are valid.
const CONSTRAINTS: [&str; 6] = ["required", "pattern", "minimum", "maximum", "maxLength", "maxItems"];

/// Lists everything that `new` removes or changes, and each constraint that it adds to an existing part of the API.
pub fn breaking_changes(old: &Value, new: &Value) -> Vec<String> {
    let (old, new) = (facts(old), facts(new));
    let removed = old.difference(&new).map(|fact| format!("removed: {}", fact.join(" ")));
    let exists = |start: &[String]| old.iter().any(|fact| fact.starts_with(start));
    let narrowed = new.difference(&old).filter(|fact| {
        let [owner @ .., key, _] = fact.as_slice() else {
            return false;
        };
        let is_field = owner.last().is_some_and(|last| last == "properties");
        // Requiring a parameter of an existing operation breaks clients, even if the parameter is new. The first
        // three elements of the fact, such as `paths /v1/me get`, identify the operation.
        let owner = if key == "required" && fact[0] == "paths" { &fact[..3] } else { owner };
        !is_field && CONSTRAINTS.contains(&key.as_str()) && exists(owner)
    });
    removed.chain(narrowed.map(|fact| format!("added: {}", fact.join(" ")))).collect()
}

/// Flattens a document into facts. A fact is the path to a value, followed by the value. The order of lists is ignored.
fn facts(document: &Value) -> BTreeSet<Vec<String>> {
    let mut facts = BTreeSet::new();
    collect(document, &[], &mut facts);
    facts
}

fn collect(value: &Value, path: &[String], facts: &mut BTreeSet<Vec<String>>) {
    let below = |step: String| [path, &[step][..]].concat();
    match value {
        Value::Object(object) => {
            let has_fields = path.last().is_some_and(|last| last == "properties");
            for (key, value) in object.iter().filter(|(key, _)| has_fields || !PROSE.contains(&key.as_str()))
            {
                collect(value, &below(key.clone()), facts);
            }
        }
        Value::Array(items) => {
            for item in items {
                match item.get("name") {
                    Some(name) => collect(item, &below(name.to_string()), facts),
                    None => collect(item, path, facts),
                }
            }
        }
        value => drop(facts.insert(below(value.to_string()))),
    }
}

#[test]
fn additions_are_compatible_and_removals_are_not() {
    let old = reeve_web::rest::openapi();
    let is_breaking = |pointer: &str, edit: &dyn Fn(&mut Value)| {
        let mut new = old.clone();
        edit(new.pointer_mut(pointer).unwrap());
        !breaking_changes(&old, &new).is_empty()
    };
    let remove = |key: &'static str| {
        move |object: &mut Value| drop(object.as_object_mut().unwrap().remove(key).unwrap())
    };
    let push = |item: Value| move |list: &mut Value| list.as_array_mut().unwrap().push(item.clone());
    let set = |key: &'static str, value: Value| move |object: &mut Value| object[key] = value.clone();
    let fields = "/components/schemas/ListBackupsResponse/properties";
    let slug = "/paths/~1v1~1tenants/post/requestBody/content/application~1json/schema/properties/slug";
    let parameters = "/paths/~1v1~1tenants/get/parameters";
    let states = "/components/schemas/Tenant.State/enum";

    assert!(is_breaking("/paths", &remove("/v1/me")));
    assert!(is_breaking(fields, &remove("summary")));
    assert!(is_breaking(slug, &set("type", json!("integer"))));
    assert!(is_breaking(slug, &set("maxLength", json!(5))));
    assert!(is_breaking(states, &|list: &mut Value| list[1] = json!("other")));
    assert!(is_breaking(parameters, &push(json!({"name": "new", "in": "query", "required": true}))));

    assert!(!is_breaking(parameters, &push(json!({"name": "new", "in": "query", "schema": {"minimum": 0}}))));
    assert!(!is_breaking(fields, &set("new", json!({"type": "integer", "minimum": 0}))));
    assert!(!is_breaking(states, &push(json!("new"))));
    assert!(!is_breaking(slug, &set("description", json!("Other words."))));
}
