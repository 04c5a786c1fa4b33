//! Generates the tables of configuration keys from a program's defaults and the doc comments of its structs.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

struct Field {
    name: String,
    rust_type: String,
    doc: String,
}

type Structs = HashMap<String, Vec<Field>>;

/// Compares the tables "PROGRAM keys" and "PROGRAM tuning" in the configuration reference with the program's `Config`.
///
/// `defaults` is the serialized default `Config`. `sources` are the folders below `crates/` that define the
/// configuration structs. If two folders define a struct of the same name, the first folder wins. A key goes into the
/// second table if it starts with one of `tuning`.
pub fn check_config_keys(program: &str, defaults: &Value, sources: &[&str], tuning: &[&str]) -> Result<()> {
    let mut structs = Structs::new();
    for folder in sources {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(folder);
        read_structs(&folder, &mut structs)?;
    }
    let rows = rows(&structs, "Config", "", "", defaults)?;
    let has_prefix = |row: &str, prefix: &str| row.starts_with(&format!("| `{prefix}"));
    for prefix in tuning {
        ensure!(rows.iter().any(|row| has_prefix(row, prefix)), "no key starts with {prefix}");
    }
    let (tuning_rows, other_rows): (Vec<String>, Vec<String>) =
        rows.into_iter().partition(|row| tuning.iter().any(|prefix| has_prefix(row, prefix)));
    super::check("reference/configuration.md", |page| {
        let page = replace_table(page, &format!("{program} keys"), other_rows)?;
        replace_table(&page, &format!("{program} tuning"), tuning_rows)
    })
}

fn replace_table(page: &str, heading: &str, rows: Vec<String>) -> Result<String> {
    // Empty the table first. `with_rows` would otherwise append a new key at the end, away from its section.
    super::with_rows(&super::with_rows(page, heading, [])?, heading, rows)
}

fn rows(
    structs: &Structs,
    name: &str,
    prefix: &str,
    parent_doc: &str,
    defaults: &Value,
) -> Result<Vec<String>> {
    let fields = structs.get(name).with_context(|| format!("struct {name} was not found"))?;
    for key in defaults.as_object().into_iter().flat_map(|table| table.keys()) {
        ensure!(
            fields.iter().any(|field| field.name == *key),
            "{prefix}{key} is not a public field of {name}"
        );
    }
    let mut result = Vec::new();
    for Field { name, rust_type, doc } in fields {
        let key = format!("{prefix}{name}");
        ensure!(!doc.is_empty(), "{key} has no doc comment");
        let (default, doc) = (&defaults[name], format!("{parent_doc}{doc}"));
        let map_of = rust_type.strip_prefix("BTreeMap<String, ").and_then(|rest| rest.strip_suffix('>'));
        if let Some(entry) = map_of.filter(|entry| structs.contains_key(*entry)) {
            result.push(format!("| `{key}` | table | | {doc} |"));
            result.extend(rows(structs, entry, &format!("{key}.NAME."), "", &Value::Null)?);
        } else if default.is_object() && map_of.is_none() {
            // If several keys share one struct type, the docs of its fields cannot say which key they describe. So
            // put the parent key's doc in front of each field's doc.
            let is_shared = fields.iter().filter(|field| field.rust_type == *rust_type).count() > 1;
            let parent_doc = if is_shared { format!("{doc} ") } else { String::new() };
            result.extend(rows(structs, rust_type, &format!("{key}."), &parent_doc, default)?);
        } else {
            let kind = type_name(name, rust_type, default).with_context(|| key.clone())?;
            result.push(format!("| `{key}` | {kind} | {} | {doc} |", default_text(kind, default)));
        }
    }
    Ok(result)
}

fn type_name(name: &str, rust_type: &str, default: &Value) -> Result<&'static str> {
    let optional = rust_type.strip_prefix("Option<").and_then(|rest| rest.strip_suffix('>'));
    Ok(match optional.unwrap_or(rust_type) {
        "bool" => "boolean",
        "PathBuf" => "path",
        "SocketAddr" => "address",
        "u16" | "u32" | "u64" | "usize" | "NonZeroU32" => match name.rsplit('_').next() {
            Some("ms") => "milliseconds",
            Some("s") if !name.ends_with("per_s") => "seconds",
            Some("mb") => "megabytes",
            _ if name.contains("bytes") => "bytes",
            _ => "integer",
        },
        "String" => "text",
        _ if default.is_string() => "text",
        _ if default.is_array() => "list of text",
        _ if default.is_object() => "table of text",
        other => bail!("the type {other} has no name in the reference"),
    })
}

/// Formats a default as it is written in a configuration file. Also shows the value in a larger unit, such as minutes,
/// if the value is a whole number of that unit. Returns an empty string if the key is unset by default.
fn default_text(kind: &str, default: &Value) -> String {
    let text = default.to_string();
    if matches!(text.as_str(), "null" | "\"\"" | "[]" | "{}") {
        return String::new();
    }
    let units: &[(u64, &str)] = match kind {
        "milliseconds" => &[(86_400_000, "d"), (3_600_000, "h"), (60_000, "min"), (1_000, "s")],
        "seconds" => &[(86_400, "d"), (3_600, "h"), (60, "min")],
        "bytes" => &[(1 << 20, "MB"), (1 << 10, "kB")],
        _ => &[],
    };
    let number = default.as_u64().unwrap_or_default();
    match units.iter().find(|(size, _)| number > 0 && number.is_multiple_of(*size)) {
        Some((size, unit)) => format!("`{text}` ({} {unit})", number / size),
        None => format!("`{}`", text.replace("\",\"", "\", \"")),
    }
}

/// Collects the public structs of every file below `folder`. Relies on rustfmt to put each field on its own line.
fn read_structs(folder: &Path, structs: &mut Structs) -> Result<()> {
    for entry in fs::read_dir(folder).with_context(|| folder.display().to_string())? {
        let path = entry?.path();
        if path.is_dir() {
            read_structs(&path, structs)?;
            continue;
        }
        for item in fs::read_to_string(&path)?.split("\npub struct ").skip(1) {
            let mut lines = item.lines();
            if let Some(name) = lines.next().and_then(|line| line.strip_suffix(" {")) {
                let fields = fields(lines.take_while(|line| *line != "}"));
                structs.entry(name.to_owned()).or_insert(fields);
            }
        }
    }
    Ok(())
}

fn fields<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<Field> {
    let (mut fields, mut doc) = (Vec::new(), Vec::new());
    for line in lines.map(str::trim) {
        if let Some(text) = line.strip_prefix("/// ") {
            doc.push(text);
        } else if let Some((name, rust_type)) =
            line.strip_prefix("pub ").and_then(|rest| rest.split_once(": "))
        {
            fields.push(Field {
                name: name.to_owned(),
                rust_type: rust_type.trim_end_matches(',').to_owned(),
                doc: std::mem::take(&mut doc).join(" "),
            });
        }
    }
    fields
}
