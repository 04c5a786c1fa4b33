//! Builds and merges the TOML tables of a configuration file.

use std::path::Path;

use toml::{Table, Value};

/// Copies the values of `from` to `into`, replacing existing values. Nested tables are merged recursively.
pub fn merge(into: &mut Table, from: &Table) {
    for (key, value) in from {
        match (into.get_mut(key), value) {
            (Some(Value::Table(below)), Value::Table(above)) => merge(below, above),
            _ => {
                into.insert(key.clone(), value.clone());
            }
        }
    }
}

pub fn table(pairs: impl IntoIterator<Item = (String, Value)>) -> Value {
    Value::Table(pairs.into_iter().collect())
}

pub fn text(path: &Path) -> Value {
    Value::String(path.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_merged_into_the_tables_that_exist() {
        let mut base: Table = "[raft]\nprofile = \"lan\"\n[listen]\napi = \"a\"".parse().unwrap();
        let more: Table = "[raft]\nsnapshot_entries = 50\n[extra]\nx = 1".parse().unwrap();
        merge(&mut base, &more);
        assert_eq!(base["raft"]["profile"].as_str(), Some("lan"));
        assert_eq!(base["raft"]["snapshot_entries"].as_integer(), Some(50));
        assert_eq!(base["extra"]["x"].as_integer(), Some(1));
    }
}
