//! Drafts a rules file from the names, types and keys of a schema. It reads no row.
//!
//! Whatever it keeps is marked for review, and a column for which it has no safe rule is left without one.

use std::fmt::Write;

use reeve_domain::mask::rules::{Fake, Rule};
use reeve_schema::Layout;

use super::schema::{Attribute, Schema, Table};
use super::types::{Kind, Type};

const SHIFT_DAYS: u32 = 180;
const HEADER: &str = r#"# Masking rules, drafted from the columns' names and types. Read every line before you use them.
# A column without a rule stops the copy. NULL stays NULL. The rules are:
#   "keep"   "null"   "hash"   { constant = "text" }   { shift = 180, by = "patient_id" }
#   { fake = "name" }, or first_name, last_name, email, phone, address, city, text

# Tables to leave empty, such as "public.sessions". Delete their sections below.
empty = []
"#;
/// Of tools that Reeve runs only as commands.
const OTHER_HISTORIES: [&str; 7] = [
    "alembic_version",
    "ar_internal_metadata",
    "django_migrations",
    "knex_migrations",
    "knex_migrations_lock",
    "SequelizeMeta",
    "__EFMigrationsHistory",
];
/// The first row with a part that the column's name has counts.
const FAKES: [(&[&str], Fake); 7] = [
    (&["email"], Fake::Email),
    (&["phone", "mobile", "fax"], Fake::Phone),
    (&["firstname", "givenname", "middlename"], Fake::FirstName),
    (&["lastname", "familyname", "surname"], Fake::LastName),
    (&["name"], Fake::Name),
    (&["address", "street"], Fake::Address),
    (&["city", "town"], Fake::City),
];

pub(crate) fn write(schema: &Schema) -> String {
    let mut text = HEADER.to_owned();
    let has_subjects = schema.tables.values().any(|table| subject(table).is_some());
    for (name, table) in schema.tables.iter().filter(|(_, table)| !table.is_ledger()) {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "\n[tables.{}]", quoted(name));
        for attribute in table.stored() {
            let (column, type_name) = (
                key(&attribute.column.name),
                attribute.column.type_name.replace(char::is_control, "?"),
            );
            let _ = match suggest(schema, name, table, attribute) {
                None => writeln!(text, "# {column} = ?  # {type_name}; REVIEW: choose a rule"),
                Some(rule) => {
                    let note = match rule {
                        Rule::Keep if is_history(table) => "; migration history",
                        Rule::Keep => "; REVIEW: it is kept, and may say something about a person",
                        Rule::Null => "",
                        Rule::Shift { by: None, .. } if has_subjects => match attribute.has_check {
                            true => {
                                "; REVIEW: it does not move with a patient's other dates, and a constraint limits its values"
                            }
                            false => "; REVIEW: it does not move with a patient's other dates",
                        },
                        _ if attribute.has_check => "; REVIEW: a constraint limits its values",
                        _ => "",
                    };
                    writeln!(text, "{column} = {}  # {type_name}{note}", value(&rule))
                }
            };
        }
    }
    text
}

fn suggest(schema: &Schema, name: &str, table: &Table, attribute: &Attribute) -> Option<Rule> {
    let column = &attribute.column.name;
    if is_history(table) {
        // Prisma stores the error of a failed migration there, which may quote a row.
        return Some(if column == "logs" { Rule::Null } else { Rule::Keep });
    }
    let of_type = Type::parse(&attribute.column.type_name);
    let is_joined = schema.foreign_keys.iter().any(|key| {
        let mut pairs = key.columns.iter();
        pairs.any(|(own, other)| {
            (key.table == name && own == column) || (key.parent == name && other == column)
        })
    });
    let mut unique_keys = schema.unique_keys.iter();
    let is_key = is_joined
        || unique_keys.any(|key| {
            key.table == name && (key.columns.contains(column) || schema.sources_of(key).contains(&column))
        });
    let plain = plain(column);
    let is_id = plain == "id" || column.ends_with("_id") || column.ends_with("Id");
    let fake = FAKES
        .iter()
        .find(|(parts, _)| parts.iter().any(|part| plain.contains(part)));
    let fake = fake.map(|(_, fake)| *fake).filter(|fake| {
        let stays_unique = matches!(fake, Fake::Email | Fake::Phone);
        !is_joined && !is_id && (stays_unique || !is_key) && of_type.check(&Rule::Fake(*fake)).is_ok()
    });
    let constant = |value: &str| Some(Rule::Constant(value.to_owned()));
    match (of_type.kind, attribute.column.type_name.as_str()) {
        _ if fake.is_some() => fake.map(Rule::Fake),
        (Kind::Date, _) => Some(Rule::Shift {
            days: SHIFT_DAYS,
            by: subject(table).filter(|_| !is_key),
        }),
        (Kind::Uuid, _) => Some(Rule::Hash),
        (Kind::Integer | Kind::Text | Kind::Bytes, _) if is_key || is_id => Some(Rule::Hash),
        (_, type_name) if type_name == "boolean" || attribute.is_enum => Some(Rule::Keep),
        _ if is_key => None,
        _ if !attribute.not_null => Some(Rule::Null),
        _ if of_type.is_array => constant("{}"),
        (Kind::Text, _) => Some(Rule::Fake(Fake::Text)),
        (Kind::Integer, _) => Some(Rule::Hash),
        (_, "json" | "jsonb") => constant("{}"),
        (_, "bytea" | "tsvector") => constant(""),
        (_, "inet" | "cidr") => constant("0.0.0.0"),
        (_, "real" | "double precision" | "money" | "interval") => constant("0"),
        (_, type_name) if type_name.starts_with("numeric") => constant("0"),
        (_, type_name) if type_name.starts_with("time") => constant("00:00"),
        _ => None,
    }
}

fn is_history(table: &Table) -> bool {
    let known = Layout::ALL.into_iter().filter_map(Layout::history_table);
    known.chain(OTHER_HISTORIES).any(|name| name == table.name)
}

/// The column that says whose dates a row has.
fn subject(table: &Table) -> Option<String> {
    let is_patients = ["patient", "patients"].contains(&plain(&table.name).as_str());
    let wanted = if is_patients {
        ["patientid", "id"]
    } else {
        ["patientid"; 2]
    };
    let names = || table.stored().map(|stored| &stored.column.name);
    wanted
        .iter()
        .find_map(|wanted| names().find(|name| plain(name) == *wanted))
        .cloned()
}

fn plain(name: &str) -> String {
    name.to_lowercase().replace(['_', ' ', '-'], "")
}

fn value(rule: &Rule) -> String {
    match rule.fields() {
        ("shift", _, days, "") => format!("{{ shift = {days} }}"),
        ("shift", _, days, by) => format!("{{ shift = {days}, by = {} }}", quoted(by)),
        (word @ ("constant" | "fake"), value, ..) => format!("{{ {word} = {} }}", quoted(value)),
        (word, ..) => quoted(word),
    }
}

fn key(name: &str) -> String {
    match name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    {
        true => name.to_owned(),
        false => quoted(name),
    }
}

/// A basic string of TOML, on one line.
fn quoted(text: &str) -> String {
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        c if c.is_control() => format!("\\u{:04X}", u32::from(c)),
        c => c.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}
