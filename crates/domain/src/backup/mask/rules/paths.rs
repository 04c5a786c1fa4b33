//! Parses and prints the settings of the rule `json`. The text has one line per path, such as `contact.name=fake name`.

use std::collections::BTreeMap;

use super::{BOUNDED, Rule};

/// The rule for each path. A path is a list of nested JSON keys, joined by dots. It contains no array indexes.
pub type Paths = BTreeMap<String, Rule>;

pub(super) fn parse(text: &str) -> Result<Paths, String> {
    let mut paths = Paths::new();
    for line in text.lines() {
        let (path, rule) = line
            .split_once('=')
            .ok_or("json takes one line for each path, such as contact.name=fake name")?;
        let bad = |why: &str| format!("path {:.100}: {why}", path.replace(char::is_control, "?"));
        let path = normalize(path).ok_or_else(|| {
            bad("write keys joined by dots, such as contact.name, without wildcards or positions in arrays")
        })?;
        let rule = match rule.split_once(' ').unwrap_or((rule, "")) {
            ("json", _) => Err("json cannot be nested; write the whole path".to_owned()),
            ("shift", days) => Rule::parse("shift", BOUNDED, days.parse().unwrap_or_default(), ""),
            (rule, value) => Rule::parse(rule, value, 0, ""),
        };
        if paths.insert(path, rule.map_err(|why| bad(&why))?).is_some() {
            return Err(bad("it is listed twice"));
        }
    }
    for path in paths.keys() {
        let mut parents = path.match_indices('.').map(|(dot, _)| &path[..dot]);
        if let Some(parent) = parents.find(|parent| paths.contains_key(*parent)) {
            return Err(format!("path {parent:.100}: this path and a path inside it both have a rule"));
        }
    }
    match paths.is_empty() {
        true => Err("json needs at least one path".to_owned()),
        false => Ok(paths),
    }
}

/// The inverse of [`parse`].
pub(super) fn text(paths: &Paths) -> String {
    let line = |(path, rule): (&String, &Rule)| match rule.fields() {
        ("shift", _, days, _) => format!("{path}=shift {days}\n"),
        (word, value, ..) if value.is_empty() => format!("{path}={word}\n"),
        (word, value, ..) => format!("{path}={word} {value}\n"),
    };
    paths.iter().map(line).collect()
}

/// Validates a path and returns it as keys joined by dots. The SQL/JSON spelling, such as `$.phones[*].number`, is
/// also accepted.
fn normalize(path: &str) -> Option<String> {
    let path = path.replace("[*]", "").replace("[]", "");
    let path = path.strip_prefix("$.").unwrap_or(&path);
    let is_reserved = |c: char| c.is_control() || matches!(c, '*' | '[' | ']');
    let is_key = |key: &str| !matches!(key, "" | "$") && !key.contains(is_reserved);
    path.split('.').all(is_key).then(|| path.to_owned())
}
