//! Prints the effective settings, one per line.

use serde::Serialize;
use serde_json::Value;

use crate::{Layered, join};

/// If a key ends in one of these words, its value is printed as `***`.
const SECRETS: [&str; 4] = ["secret", "password", "token", "webhook"];

impl<C: Serialize> Layered<C> {
    /// `key = value` for each setting, followed by `# source` if `with_provenance` is set.
    pub fn print(&self, with_provenance: bool) -> String {
        let mut lines = Vec::new();
        let all = serde_json::to_value(&self.config).unwrap_or_default();
        flatten("", &all, &mut lines);
        lines.sort();
        let width = lines.iter().map(|(_, line)| line.len()).max().unwrap_or(0);
        let lines = lines.iter().map(|(key, line)| {
            let source = self.origins.get(key).map_or("default", |origin| &origin.source);
            match with_provenance {
                true => format!("{line:<width$}  # {source}\n"),
                false => format!("{line}\n"),
            }
        });
        lines.collect()
    }
}

fn flatten(key: &str, value: &Value, lines: &mut Vec<(String, String)>) {
    let text = match value {
        Value::Object(table) if !table.is_empty() => {
            for (name, value) in table {
                flatten(&join(key, name), value, lines);
            }
            return;
        }
        _ if SECRETS.iter().any(|word| key.ends_with(word)) => "***".to_owned(),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(Value::to_string).collect();
            format!("[{}]", items.join(", "))
        }
        _ => value.to_string(),
    };
    lines.push((key.to_owned(), format!("{key} = {text}")));
}
