//! Reads a file of masking rules.

use std::collections::BTreeSet;
use std::path::Path;

use reeve_client::v1;
use toml::{Table, Value};

use crate::failure::Failure;

const FORMS: &str = "a rule is \"keep\", \"null\", \"hash\", { constant = \"…\" }, { fake = \"name\" }, \
                     { shift = 30, by = \"patient_id\" }, { noise = \"5%\", min = 0, max = 100 } or \
                     { json = { \"contact.name\" = RULE } }";
const KEEP_FORM: &str = "list each table to keep with its columns, so that a new column stops the copy: write \
                         \"schema.table\" = [\"id\", \"name\"] in a section [keep]";

pub fn read(path: &Path) -> Result<v1::MaskRules, Failure> {
    let unusable =
        |why: String| Failure::usage(format!("the rules in {} cannot be used", path.display()), why);
    let text = std::fs::read_to_string(path)
        .map_err(|error| unusable(error.to_string()).fix("draft them with `reeve mask init TENANT`"))?;
    parse(&text).map_err(unusable)
}

fn parse(text: &str) -> Result<v1::MaskRules, String> {
    let file = text.trim_start_matches('\u{feff}').parse::<Table>();
    let mut tables = Vec::new();
    for (key, value) in file.map_err(|error| error.to_string().trim_end().to_owned())? {
        match (key.as_str(), value) {
            ("empty", Value::Array(names)) => {
                for name in names {
                    tables.push(v1::MaskTable {
                        table: name.as_str().ok_or("`empty` must list tables by name")?.to_owned(),
                        empty: true,
                        columns: Vec::new(),
                    });
                }
            }
            ("keep", Value::Table(listed)) => {
                for (name, columns) in listed {
                    tables.push(kept_table(name, &columns)?);
                }
            }
            ("keep", _) => return Err(KEEP_FORM.to_owned()),
            ("tables", Value::Table(listed)) => {
                for (name, columns) in listed {
                    tables.push(table(name, &columns)?);
                }
            }
            _ => {
                return Err(format!(
                    "{key}: the file has only these valid keys: `empty = [\"schema.table\"]`, [keep] and [tables.\"schema.table\"]"
                ));
            }
        }
    }
    // If a table is listed in `empty`, drop its other rules. That is safe, because an empty table reveals nothing.
    let empty = tables.iter().filter(|table| table.empty);
    let empty: BTreeSet<String> = empty.map(|table| table.table.clone()).collect();
    tables.retain(|table| table.empty || !empty.contains(&table.table));
    let mut seen = BTreeSet::new();
    if let Some(twice) = tables.iter().find(|table| !table.empty && !seen.insert(&table.table)) {
        return Err(format!("{}: it is in both [keep] and [tables]; delete one of them", twice.table));
    }
    Ok(v1::MaskRules { tables })
}

/// Expands a table in `[keep]` to one `keep` rule per column, so that it is checked like any other table.
fn kept_table(name: String, columns: &Value) -> Result<v1::MaskTable, String> {
    let kept = |column: &Value| {
        Some(v1::MaskColumn {
            column: column.as_str()?.to_owned(),
            rule: "keep".to_owned(),
            ..v1::MaskColumn::default()
        })
    };
    let columns = columns.as_array().and_then(|columns| columns.iter().map(kept).collect());
    Ok(v1::MaskTable {
        columns: columns.ok_or_else(|| format!("{name}: {KEEP_FORM}"))?,
        table: name,
        empty: false,
    })
}

fn table(name: String, columns: &Value) -> Result<v1::MaskTable, String> {
    let columns = columns.as_table().filter(|_| name.contains('.'));
    let columns =
        columns.ok_or_else(|| format!("{name}: write a table's section as [tables.\"schema.table\"]"))?;
    let one = |(column, value): (&String, &Value)| match rule(value) {
        Ok(rule) => Ok(v1::MaskColumn { column: column.clone(), ..rule }),
        Err(_) if column == "empty" && value.is_array() => {
            Err("`empty` must come before the first section".to_owned())
        }
        Err(why) => Err(format!("{name}.{column}: {why}")),
    };
    Ok(v1::MaskTable {
        columns: columns.iter().map(one).collect::<Result<_, String>>()?,
        table: name,
        empty: false,
    })
}

fn rule(value: &Value) -> Result<v1::MaskColumn, String> {
    match value.get("json") {
        Some(Value::Table(paths)) if value.as_table().is_some_and(|settings| settings.len() == 1) => {
            json(paths)
        }
        _ => plain_rule(value).ok_or_else(|| FORMS.to_owned()),
    }
}

/// Builds a `json` rule. Its `MaskColumn.value` has one line for each JSON path.
fn json(paths: &Table) -> Result<v1::MaskColumn, String> {
    let (mut lines, mut subjects) = (String::new(), BTreeSet::new());
    for (path, value) in paths {
        let bad = |why: &str| format!("path {path:?}: {why}");
        let rule =
            plain_rule(value).ok_or_else(|| bad(&format!("put a path with dots in quotes; {FORMS}")))?;
        if path.contains(['=', '\n', '\r']) || rule.value.contains(['\n', '\r']) {
            return Err(bad(
                "a path cannot contain =, and neither a path nor its rule can contain a line break",
            ));
        }
        if ["shift", "noise"].contains(&rule.rule.as_str()) {
            subjects.insert(rule.by);
        } else if !rule.by.is_empty() {
            return Err(bad("only shift and noise take `by`"));
        }
        lines += &match rule.rule.as_str() {
            "shift" => format!("{path}=shift {}\n", rule.days),
            word => format!("{path}={word} {}\n", rule.value),
        };
    }
    if subjects.len() > 1 {
        return Err("each shift and noise in one document needs the same `by`".to_owned());
    }
    Ok(v1::MaskColumn {
        rule: "json".to_owned(),
        value: lines,
        by: subjects.pop_first().unwrap_or_default(),
        ..v1::MaskColumn::default()
    })
}

fn plain_rule(value: &Value) -> Option<v1::MaskColumn> {
    let mut rule = v1::MaskColumn::default();
    if let Some(word @ ("keep" | "null" | "hash")) = value.as_str() {
        rule.rule = word.to_owned();
        return Some(rule);
    }
    let mut settings = value.as_table()?.clone();
    if let Some(by) = settings.remove("by") {
        rule.by = by.as_str()?.to_owned();
    }
    let mut options = String::new();
    if settings.contains_key("noise") {
        for name in ["min", "max"] {
            if let Some(bound) = settings.remove(name) {
                options += &format!(" {name} {}", number(&bound)?);
            }
        }
    } else if settings.contains_key("shift")
        && let Some(bounded) = settings.remove("bounded")
        && bounded.as_bool()?
    {
        options += "bounded";
    }
    let (word, setting) = settings.iter().next().filter(|_| settings.len() == 1)?;
    match (word.as_str(), setting) {
        ("constant" | "fake" | "noise", Value::String(text)) => rule.value = text.clone(),
        ("constant", Value::Boolean(flag)) => rule.value = flag.to_string(),
        ("constant", Value::Datetime(time)) => rule.value = time.to_string(),
        ("constant" | "noise", other) => rule.value = number(other)?,
        ("shift", Value::Integer(days)) => rule.days = u32::try_from(*days).ok()?,
        _ => return None,
    }
    rule.rule = word.clone();
    rule.value += &options;
    Some(rule)
}

fn number(value: &Value) -> Option<String> {
    match value {
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_rule_is_read() {
        let text = "\u{feff}empty = ['public.log']\n[tables.'public.bệnh nhân']\na = 'keep'\nb = { constant = 0 }\n\
                    c = { fake = 'name' }\nd = { shift = 9, by = 'a' }\ne = { constant = 1.5 }\n\
                    f = { constant = true }\ng = { constant = 2000-01-01 }";
        let rules = parse(text).unwrap();
        assert!(rules.tables[0].empty && rules.tables[1].table == "public.bệnh nhân");
        let shown = |c: &v1::MaskColumn| format!("{} {}{}{}", c.rule, c.value, c.days, c.by);
        assert_eq!(
            rules.tables[1].columns.iter().map(shown).collect::<Vec<_>>().join(","),
            "keep 0,constant 00,fake name0,shift 9a,constant 1.50,constant true0,constant 2000-01-010"
        );
    }

    #[test]
    fn noise_rules_json_rules_and_kept_tables_are_read() {
        let text = "empty = ['s.log']\n[keep]\n's.unit' = ['id', 'name']\n[tables.'s.log']\na = 'keep'\n\
                    [tables.'s.t']\na = { max = 9.5, noise = '5%', min = -1, by = 'id' }\nb = { noise = 0.5 }\n\
                    c = { shift = 9, bounded = true }\n\
                    d = { json = { 'x.y' = { fake = 'vi_name' }, z = { shift = 9, by = 'id' } } }";
        let rules = parse(text).unwrap();
        let shown = |c: &v1::MaskColumn| format!("{}:{}:{}:{}", c.column, c.rule, c.value, c.by);
        let columns = rules.tables.iter().flat_map(|table| &table.columns);
        assert_eq!(
            columns.map(shown).collect::<Vec<_>>(),
            [
                "id:keep::",
                "name:keep::",
                "a:noise:5% min -1 max 9.5:id",
                "b:noise:0.5:",
                "c:shift:bounded:",
                "d:json:x.y=fake vi_name\nz=shift 9\n:id"
            ]
        );
        assert!(rules.tables[0].empty && rules.tables.len() == 3);
    }

    #[test]
    fn the_error_names_the_mistake() {
        for (text, message) in [
            ("[tables.'a.b']\nc = 'kep'", "a.b.c: a rule is"),
            ("[tables.'a.b']\nc = { fake = 'name', shift = 3 }", "a.b.c: a rule is"),
            ("[tables.'a.b']\nc = { shift = -3 }", "a.b.c: a rule is"),
            ("[tables.'a.b']\nc = { by = 'd' }", "a.b.c: a rule is"),
            ("[tables.'a.b']\nc = { fak = 'd' }", "a.b.c: a rule is"),
            ("[tables.'a.b']\nempty = ['a.c']", "before the first section"),
            ("[tables.a.b]\nc = 'keep'", "a: write a table's section as"),
            ("[tables.'a.b']\nc = { shift = 3, min = 1 }", "a.b.c: a rule is"),
            ("[tables.'a.b']\nc = { json = { d.e = 'keep' } }", "in quotes"),
            ("[tables.'a.b']\nc = { json = { d = { constant = \"x\\ne=keep\" } } }", "line break"),
            (
                "[tables.'a.b']\nc = { json = { d = { shift = 1, by = 'x' }, e = { shift = 1 } } }",
                "the same `by`",
            ),
            ("keep = ['a.b']", "with its columns"),
            ("[keep]\n'a.b' = true", "with its columns"),
            ("[keep]\n'a.b' = ['c']\n[tables.'a.b']\nc = 'null'", "delete one of them"),
            ("empty = [1]", "by name"),
            ("[table]", "table: the file has only"),
            ("a = ", "line 1"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(message), "{text}: {error}");
        }
    }
}
