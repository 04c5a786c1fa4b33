//! Reads a file of masking rules.

use std::path::Path;

use reeve_client::v1;
use toml::{Table, Value};

use crate::failure::Failure;

const FORMS: &str = "a rule is \"keep\", \"null\", \"hash\", { constant = \"…\" }, { fake = \"name\" } or \
                     { shift = 30, by = \"patient_id\" }";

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
                        table: name.as_str().ok_or("`empty` lists tables by name")?.to_owned(),
                        empty: true,
                        columns: Vec::new(),
                    });
                }
            }
            ("tables", Value::Table(listed)) => {
                for (name, columns) in listed {
                    tables.push(table(name, &columns)?);
                }
            }
            _ => {
                return Err(format!(
                    "{key}: the file has only `empty = [\"schema.table\"]` and sections [tables.\"schema.table\"]"
                ));
            }
        }
    }
    Ok(v1::MaskRules { tables })
}

fn table(name: String, columns: &Value) -> Result<v1::MaskTable, String> {
    let columns = columns.as_table().filter(|_| name.contains('.'));
    let columns =
        columns.ok_or_else(|| format!("{name}: write a table's section as [tables.\"schema.table\"]"))?;
    let one = |(column, value): (&String, &Value)| match rule(value) {
        Some(rule) => Ok(v1::MaskColumn {
            column: column.clone(),
            ..rule
        }),
        None if column == "empty" && value.is_array() => {
            Err("`empty` must come before the first section".to_owned())
        }
        None => Err(format!("{name}.{column}: {FORMS}")),
    };
    Ok(v1::MaskTable {
        columns: columns.iter().map(one).collect::<Result<_, String>>()?,
        table: name,
        empty: false,
    })
}

fn rule(value: &Value) -> Option<v1::MaskColumn> {
    let mut rule = v1::MaskColumn::default();
    if let Some(word @ ("keep" | "null" | "hash")) = value.as_str() {
        rule.rule = word.to_owned();
        return Some(rule);
    }
    for (key, setting) in value.as_table()? {
        match (key.as_str(), setting) {
            ("by", Value::String(by)) => {
                rule.by = by.clone();
                continue;
            }
            ("constant" | "fake", Value::String(text)) => rule.value = text.clone(),
            ("constant", Value::Integer(number)) => rule.value = number.to_string(),
            ("constant", Value::Float(number)) => rule.value = number.to_string(),
            ("constant", Value::Boolean(flag)) => rule.value = flag.to_string(),
            ("constant", Value::Datetime(time)) => rule.value = time.to_string(),
            ("shift", Value::Integer(days)) => rule.days = u32::try_from(*days).ok()?,
            _ => return None,
        }
        if !std::mem::replace(&mut rule.rule, key.clone()).is_empty() {
            return None;
        }
    }
    (!rule.rule.is_empty()).then_some(rule)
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
            rules.tables[1]
                .columns
                .iter()
                .map(shown)
                .collect::<Vec<_>>()
                .join(","),
            "keep 0,constant 00,fake name0,shift 9a,constant 1.50,constant true0,constant 2000-01-010"
        );
    }

    #[test]
    fn a_mistake_is_named() {
        for (text, message) in [
            ("[tables.'a.b']\nc = 'kep'", "a.b.c: a rule is"),
            (
                "[tables.'a.b']\nc = { fake = 'name', shift = 3 }",
                "a.b.c: a rule is",
            ),
            ("[tables.'a.b']\nc = { shift = -3 }", "a.b.c: a rule is"),
            ("[tables.'a.b']\nc = { by = 'd' }", "a.b.c: a rule is"),
            ("[tables.'a.b']\nc = { fak = 'd' }", "a.b.c: a rule is"),
            ("[tables.'a.b']\nempty = ['a.c']", "before the first section"),
            ("[tables.a.b]\nc = 'keep'", "a: write a table's section as"),
            ("empty = [1]", "by name"),
            ("[table]", "table: the file has only"),
            ("a = ", "line 1"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(message), "{text}: {error}");
        }
    }
}
