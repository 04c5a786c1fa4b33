//! Prints how a restore used the agents' records (`--records`) to recover changes made after the snapshot.

use serde_json::{Map, Value};

use super::offline::JsonOutput;
use crate::output::{Page, col, cut, pairs, table, wrap};

/// Shows the totals, followed by two tables. The first table shows what the restore decided about each tenant or other
/// subject of the records, and why. The second table lists the records that the restore refused.
pub(super) fn page_of(merged: &JsonOutput) -> Page {
    let count = |key: &str| rows(merged, key).len().to_string();
    let mut page = pairs([
        ("files", merged.text("files")),
        ("accepted", merged.text("records")),
        ("refused", count("refused")),
        ("decisions", count("verdicts")),
        ("tenants without records", merged.text("unsaid")),
    ])
    .under("agents' records");
    let verdicts = rows(merged, "verdicts").into_iter().map(|row| {
        let sources = strings_at(row, "sources").join(", ");
        let why = strings_at(row, "why").join("\n");
        vec![string_at(row, "name"), string_at(row, "subject"), string_at(row, "fate"), sources, why]
    });
    let verdicts: Vec<_> = verdicts.collect();
    if !verdicts.is_empty() {
        let head = [col("NAME"), col("SUBJECT"), col("OUTCOME"), cut("BY"), wrap("WHY")];
        page = page.and(table(head, verdicts));
    }
    let refused = rows(merged, "refused").into_iter().map(|row| {
        vec![
            string_at(row, "file"),
            string_at(row, "subject"),
            string_at(row, "revision"),
            string_at(row, "why"),
        ]
    });
    let refused: Vec<_> = refused.collect();
    if !refused.is_empty() {
        let head = [col("REFUSED IN"), col("SUBJECT"), col("REVISION"), wrap("WHY")];
        page = page.and(table(head, refused));
    }
    page
}

fn rows<'a>(merged: &'a JsonOutput, key: &str) -> Vec<&'a Map<String, Value>> {
    let all = merged.0.get(key).and_then(Value::as_array);
    all.into_iter().flatten().filter_map(Value::as_object).collect()
}

fn string_at(row: &Map<String, Value>, key: &str) -> String {
    match row.get(key) {
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
        None => String::new(),
    }
}

fn strings_at(row: &Map<String, Value>, key: &str) -> Vec<String> {
    let all = row.get(key).and_then(Value::as_array);
    all.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}
