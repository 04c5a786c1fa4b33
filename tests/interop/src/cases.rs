//! Loads the cases of `contract.json` and fills in the values that are known only at run time.

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::matching::differences;

const TABLE: &str = include_str!("../contract.json");

/// One request in proto3's JSON form, and its expected result.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Case {
    pub name: String,
    /// The identity that makes the call.
    #[serde(rename = "as", default = "service")]
    pub identity: String,
    /// The method of `ResolverService`.
    #[serde(default = "resolve")]
    pub call: String,
    pub request: Value,
    expect: Expect,
}

/// The expected response or error. For an error, `fields` must list all of the invalid request fields that the error
/// names. The module `matching` defines how the other parts are compared.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Expect {
    code: String,
    #[serde(default)]
    reason: Option<String>,
    #[serde(default)]
    fields: Vec<String>,
    #[serde(default)]
    metadata: Map<String, Value>,
    #[serde(default = "whatever")]
    message: Value,
    #[serde(default)]
    answer: Map<String, Value>,
}

impl Case {
    /// The error reason that the case expects; `None` if it expects an answer.
    pub fn expected_reason(&self) -> Option<&str> {
        self.expect.reason.as_deref()
    }

    /// The id of the tenant that the case expects, in the answer or in the error's metadata.
    pub fn expected_tenant(&self) -> Option<&str> {
        let resolution = self.expect.answer.get("resolution");
        let id = resolution.and_then(|resolution| resolution.get("tenant_id"));
        id.or(self.expect.metadata.get("tenant"))?.as_str()
    }
}

fn service() -> String {
    "ehr".to_owned()
}

fn resolve() -> String {
    "Resolve".to_owned()
}

fn whatever() -> Value {
    serde_json::json!({"$any": true})
}

/// Returns all cases. `known` must have a value for each `${name}` placeholder in `contract.json`.
pub fn cases(known: &Map<String, Value>) -> Result<Vec<Case>> {
    read(TABLE, known)
}

fn read(text: &str, known: &Map<String, Value>) -> Result<Vec<Case>> {
    let table = filled(&serde_json::from_str(text)?, known)?;
    let cases: Vec<Case> = serde_json::from_value(table)?;
    for (i, case) in cases.iter().enumerate() {
        let is_twice = cases.iter().take(i).any(|other| other.name == case.name);
        ensure!(!is_twice, "there are two cases {:?}", case.name);
    }
    Ok(cases)
}

fn filled(value: &Value, known: &Map<String, Value>) -> Result<Value> {
    Ok(match value {
        Value::String(text) => filled_text(text, known)?,
        Value::Array(all) => Value::Array(all.iter().map(|one| filled(one, known)).collect::<Result<_>>()?),
        Value::Object(parts) => {
            let parts = parts.iter().map(|(key, part)| Ok((key.clone(), filled(part, known)?)));
            Value::Object(parts.collect::<Result<_>>()?)
        }
        other => other.clone(),
    })
}

/// Replaces a `${name}` placeholder with its value. If `text` is nothing but the placeholder, the value may have any
/// JSON type. If the placeholder is part of a longer text, the value must be a string.
fn filled_text(text: &str, known: &Map<String, Value>) -> Result<Value> {
    let Some((before, rest)) = text.split_once("${") else {
        return Ok(text.into());
    };
    let (name, after) = rest.split_once('}').with_context(|| format!("{text:?} has no closing brace"))?;
    let value = known.get(name).with_context(|| format!("{name:?} is not defined"))?;
    if before.is_empty() && after.is_empty() {
        return Ok(value.clone());
    }
    let Value::String(value) = value else {
        bail!("{name} is not a string, but is embedded in {text:?}");
    };
    Ok(format!("{before}{value}{after}").into())
}

/// Compares a client program's result with the case's expectation, and returns the differences. `seen["untold"]` lists
/// the JSON paths that the program cannot report. The comparison skips those paths.
pub fn verify(case: &Case, seen: &Value) -> Vec<String> {
    let expect = &case.expect;
    let mut expected = serde_json::json!({"code": expect.code});
    match expect.code.as_str() {
        "OK" => expected["answer"] = expect.answer.clone().into(),
        _ => {
            expected["reason"] = expect.reason.clone().into();
            expected["fields"] = expect.fields.clone().into();
            expected["metadata"] = expect.metadata.clone().into();
            expected["message"] = expect.message.clone();
        }
    }
    let unreported = seen["untold"].as_array().into_iter().flatten();
    unreported.filter_map(Value::as_str).for_each(|path| forget(&mut expected, path));
    differences(&expected, Some(seen))
}

/// Removes the value at the JSON pointer `path` from `expected`. Does nothing if there is no such value.
fn forget(expected: &mut Value, path: &str) {
    let (whole, part) = path.rsplit_once('/').unwrap_or_default();
    if let Some(Value::Object(parts)) = expected.pointer_mut(whole) {
        parts.remove(part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn known() -> Map<String, Value> {
        let Value::Object(known) = json!({"id": "t_1", "port": 5432}) else { unreachable!() };
        known
    }

    #[test]
    fn placeholders_are_filled_in() {
        let text = r#"[{"name": "a", "request": {"claim": {"key": "${id}"}},
            "expect": {"code": "OK", "answer": {"role": "${id}_a", "port": "${port}"}}}]"#;
        let case = &read(text, &known()).unwrap()[0];
        assert_eq!((case.identity.as_str(), case.call.as_str()), ("ehr", "Resolve"));
        assert_eq!(case.request, json!({"claim": {"key": "t_1"}}));
        let seen = json!({"code": "OK", "answer": {"role": "t_1_a", "port": 5432, "more": 1}});
        assert!(verify(case, &seen).is_empty());
        let other = json!({"code": "OK", "answer": {"role": "t_1_b", "port": 5432}});
        assert_eq!(verify(case, &other).len(), 1);
        assert_eq!(verify(case, &json!({"code": "NOT_FOUND"})).len(), 2);
        let half =
            json!({"code": "OK", "answer": {"role": "t_1_a"}, "untold": ["/answer/port", "/answer/a/b"]});
        assert!(verify(case, &half).is_empty());
        let silent = json!({"code": "OK", "answer": {"port": 5432}, "untold": ["/answer/port"]});
        assert_eq!(verify(case, &silent).len(), 1, "the role is still expected");
    }

    #[test]
    fn error_must_have_the_expected_reason_and_fields() {
        let text = r#"[{"name": "a", "request": {}, "expect": {"code": "NOT_FOUND", "reason": "X"}}]"#;
        let case = &read(text, &known()).unwrap()[0];
        let seen = |reason: &str, fields: Value| json!({"code": "NOT_FOUND", "reason": reason, "fields": fields, "metadata": {}, "message": "m"});
        assert!(verify(case, &seen("X", json!([]))).is_empty());
        assert_eq!(verify(case, &seen("Y", json!([]))).len(), 1);
        assert_eq!(verify(case, &seen("X", json!(["claim"]))).len(), 1);
    }

    #[test]
    fn unknown_placeholders_unknown_keys_and_duplicate_names_are_rejected() {
        for text in [
            r#"[{"name": "a", "request": {"claim": "${nobody}"}, "expect": {"code": "OK"}}]"#,
            r#"[{"name": "a", "request": {}, "expect": {"code": "OK", "resaon": "X"}}]"#,
            r#"[{"name": "a", "request": {}, "expect": {"code": "OK"}}, {"name": "a", "request": {}, "expect": {"code": "OK"}}]"#,
        ] {
            assert!(read(text, &known()).is_err(), "{text}");
        }
    }
}
