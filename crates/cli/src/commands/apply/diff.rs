//! Compares two objects field by field, as JSON.

use serde::Serialize;
use serde_json::Value;

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Difference {
    /// Such as `labels.tier`.
    pub field: String,
    /// Null: not set, or the default.
    pub from: Value,
    pub to: Value,
}

pub(super) fn between(from: &Value, to: &Value) -> Vec<Difference> {
    let mut found = Vec::new();
    compare("", from, to, &mut found);
    found
}

fn compare(field: &str, from: &Value, to: &Value, found: &mut Vec<Difference>) {
    let keys =
        |value: &Value| value.as_object().into_iter().flat_map(|map| map.keys().cloned()).collect::<Vec<_>>();
    let mut names = keys(to);
    names.extend(keys(from).into_iter().filter(|name| to.get(name).is_none()));
    if names.is_empty() && from != to {
        found.push(Difference { field: field.to_owned(), from: from.clone(), to: to.clone() });
    }
    for name in names {
        let path = if field.is_empty() { name.clone() } else { format!("{field}.{name}") };
        compare(&path, &from[&name], &to[&name], found);
    }
}

impl Difference {
    /// The difference for people. Of a list or a text of several lines, only the part that differs is shown.
    pub fn lines(&self) -> Vec<String> {
        let Difference { field, from, to } = self;
        let is_long = |value: &Value| value.as_str().is_some_and(|text| text.contains('\n'));
        let (removed, added) = match (from, to) {
            _ if is_long(from) || is_long(to) => {
                let lines = |value: &Value| {
                    value.as_str().unwrap_or_default().lines().map(str::to_owned).collect::<Vec<_>>()
                };
                without_common_ends(lines(from), lines(to))
            }
            (Value::Array(old), Value::Array(new)) => (only_in(old, new), only_in(new, old)),
            (Value::Null, _) => return vec![format!("+ {field}: {to}")],
            (_, Value::Null) => return vec![format!("- {field}: {from}")],
            _ => (Vec::new(), Vec::new()),
        };
        if removed.is_empty() && added.is_empty() {
            return vec![format!("~ {field}: {from} -> {to}")];
        }
        let removed = removed.iter().map(|line| format!("  - {line}"));
        let added = added.iter().map(|line| format!("  + {line}"));
        std::iter::once(format!("~ {field}:")).chain(removed).chain(added).collect()
    }
}

fn only_in(items: &[Value], others: &[Value]) -> Vec<String> {
    items.iter().filter(|item| !others.contains(item)).map(Value::to_string).collect()
}

fn without_common_ends(mut old: Vec<String>, mut new: Vec<String>) -> (Vec<String>, Vec<String>) {
    while !old.is_empty() && old.last() == new.last() {
        old.pop();
        new.pop();
    }
    let same = old.iter().zip(&new).take_while(|(one, other)| one == other).count();
    (old.split_off(same), new.split_off(same))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_what_differs_is_shown() {
        for (from, to, expected) in [
            (json!({"a": 1, "b": {"c": true}}), json!({"b": {"c": true}, "a": 1}), ""),
            (json!({"a": 1}), json!({"a": "1"}), r#"~ a: 1 -> "1""#),
            (json!({"labels": {"old": "x"}}), json!({}), r#"- labels.old: "x""#),
            (Value::Null, json!({"settings": {"beta": false}}), "+ settings.beta: false"),
            (json!({"a": [1, 2]}), json!({"a": [2, 3]}), "~ a:|  - 1|  + 3"),
            (json!({"a": [1, 2]}), json!({"a": [2, 1]}), "~ a: [1,2] -> [2,1]"),
            (json!({"a": "x\ny\nz"}), json!({"a": "x\nq\nz"}), "~ a:|  - y|  + q"),
        ] {
            let lines: Vec<String> = between(&from, &to).iter().flat_map(Difference::lines).collect();
            assert_eq!(lines.join("|"), expected);
        }
    }
}
