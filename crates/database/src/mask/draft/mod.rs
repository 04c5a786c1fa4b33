//! Drafts a file of masking rules from the names, types and keys of a schema, without reading any rows.
//!
//! Columns that the draft keeps unmasked are marked for review. If no rule is safe for a column, the user must choose
//! the rule.

mod constraints;
mod names;
mod relations;
mod suggest;

use std::fmt::Write;

use reeve_domain::backup::mask::rules::Rule;
use reeve_domain::machine::frozen_text::TO_REVIEW;
use reeve_schema::Layout;

use self::relations::Relations;
use self::suggest::suggest;
use super::schema::{Attribute, Schema, Table};

const HEADER: &str = r#"# Masking rules, drafted from the columns' names, types and keys. Read every line before you use them.
# A column without a rule stops the copy. NULL stays NULL. The rules are:
#   "keep"   "null"   "hash"   { constant = "text" }   { shift = 180, by = "patient_id", bounded = true }
#   { fake = "name" }, or first_name, last_name, vi_name, vi_first_name, vi_last_name, email, phone, address, city, text
#   { noise = "5%", by = "patient_id" }   { noise = 2, min = 0, max = 100 }
#   { json = { "status" = "keep", "contact.name" = { fake = "name" } } }
"#;
const WHOLE_TABLES: &str = r#"
# Tables to leave empty, such as "public.sessions". Their other rules are then not used.
empty = []

# Tables to keep whole. Each lists its columns, so that a new column stops the copy.
# Judging by names, the tables below hold no personal data. To keep one, remove its # and delete its section below.
[keep]
"#;
/// The history tables of migration tools that Reeve supports only as external commands.
const OTHER_HISTORIES: [&str; 7] = [
    "alembic_version",
    "ar_internal_metadata",
    "django_migrations",
    "knex_migrations",
    "knex_migrations_lock",
    "SequelizeMeta",
    "__EFMigrationsHistory",
];

// Writing to a string cannot fail, so the results of `writeln!` are ignored.
pub fn write(schema: &Schema) -> String {
    let (mut text, relations) = (HEADER.to_owned(), Relations::new(schema));
    let _ = match relations.person {
        Some((table, column)) => writeln!(
            text,
            "\n# Each row of {} is assumed to be a person, identified by {}{TO_REVIEW}this is a guess",
            quoted(table),
            quoted(column)
        ),
        None => writeln!(
            text,
            "\n# No table of people was found{TO_REVIEW}give each shift the person's column as `by`"
        ),
    };
    text += WHOLE_TABLES;
    let tables = || schema.tables.iter().filter(|(_, table)| !table.is_ledger());
    for (name, table) in tables() {
        if relations.impersonal.contains(name.as_str()) && !is_history(table) {
            let columns: Vec<String> = table.stored().map(|stored| quoted(&stored.column.name)).collect();
            let _ = writeln!(text, "# {} = [{}]", quoted(name), columns.join(", "));
        }
    }
    for (name, table) in tables() {
        let _ = writeln!(text, "\n[tables.{}]", quoted(name));
        let subject = relations.subject(name);
        for attribute in table.stored() {
            let column = key(&attribute.column.name);
            let type_name = attribute.column.type_name.replace(char::is_control, "?");
            let line = match is_history(table) {
                // Prisma stores the error of a failed migration in `logs`, and that error may quote a row.
                true if column == "logs" => Some((Rule::Null, String::new())),
                true => Some((Rule::Keep, "; migration history".to_owned())),
                false => suggest(&relations, name, subject, attribute).map(|(rule, doubt)| {
                    let note = note(attribute, &rule, doubt);
                    (rule, note)
                }),
            };
            let _ = match line {
                Some((rule, note)) => writeln!(text, "{column} = {}  # {type_name}{note}", value(&rule)),
                None => writeln!(text, "# {column} = ?  # {type_name}{TO_REVIEW}choose a rule"),
            };
        }
    }
    text
}

fn note(attribute: &Attribute, rule: &Rule, doubt: Option<&str>) -> String {
    let is_limited = attribute.has_check && !matches!(rule, Rule::Keep | Rule::Null);
    let limit = is_limited.then_some("a constraint limits its values");
    match doubt.into_iter().chain(limit).collect::<Vec<_>>().join(", and ") {
        doubts if doubts.is_empty() => doubts,
        doubts => format!("{TO_REVIEW}{doubts}"),
    }
}

fn is_history(table: &Table) -> bool {
    let known = Layout::ALL.into_iter().filter_map(Layout::history_table);
    known.chain(OTHER_HISTORIES).any(|name| name == table.name)
}

fn value(rule: &Rule) -> String {
    let by = rule.by().map(|by| format!(", by = {}", quoted(by)));
    let by = by.unwrap_or_default();
    match (rule, rule.fields()) {
        (Rule::Shift { days, bounded, .. }, _) => format!("{{ shift = {days}{by}, bounded = {bounded} }}"),
        (Rule::Noise { noise, .. }, _) => {
            let amount = match noise.is_percent {
                true => format!("\"{}%\"", noise.amount),
                false => noise.amount.to_string(),
            };
            let bounds = [("min", noise.min), ("max", noise.max)].into_iter();
            let bounds = bounds.filter_map(|(name, bound)| Some(format!(", {name} = {}", bound?)));
            format!("{{ noise = {amount}{}{by} }}", bounds.collect::<String>())
        }
        (_, (word @ ("constant" | "fake"), value, ..)) => format!("{{ {word} = {} }}", quoted(&value)),
        (_, (word, ..)) => quoted(word),
    }
}

fn key(name: &str) -> String {
    match name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        true => name.to_owned(),
        false => quoted(name),
    }
}

/// Formats `text` as a TOML basic string on one line.
fn quoted(text: &str) -> String {
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        c if c.is_control() => format!("\\u{:04X}", u32::from(c)),
        c => c.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}
