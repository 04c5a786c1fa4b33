//! Adds the schema to the table names in a dump's statements. Until 2018, pg_dump left the schema out and relied on
//! the `search_path`.

use reeve_database::identifiers::quoted;
use reeve_schema::lexer::Class;

use super::script::Words;
use super::toc::Entry;

/// Returns the entry's `COPY` statement in the form that current versions of pg_dump use, with every name in quotes.
/// Returns an empty string if the entry has no `COPY` statement.
pub(super) fn copy(entry: &Entry) -> String {
    if entry.copy.is_empty() {
        return String::new();
    }
    let words = Words::of(&entry.copy, true);
    let columns = match columns(entry).iter().map(|name| quoted(name)).collect::<Vec<_>>() {
        names if names.is_empty() => String::new(),
        names => format!("({}) ", names.join(", ")),
    };
    let (schema, table) = words.name(1);
    let schema = schema.as_ref().unwrap_or(&entry.schema);
    let schema = if schema.is_empty() { String::new() } else { quoted(schema) + "." };
    format!("COPY {schema}{} {columns}FROM stdin;\n", quoted(&table))
}

/// The columns that the entry's `COPY` statement lists.
pub(super) fn columns(entry: &Entry) -> Vec<String> {
    let words = Words::of(&entry.copy, true);
    let list = words.0.iter().skip_while(|token| !token.is("(")).take_while(|token| !token.is(")"));
    let names = list.filter(|token| matches!(token.class, Class::Word | Class::QuotedName));
    names.map(|token| token.value()).collect()
}

/// Adds the schema to an `INSERT` whose table name is unqualified. Any other text is returned unchanged. It is enough
/// to pass the statement's first line.
pub(super) fn insert(sql: &str, schema: &str) -> String {
    let words = Words::of(sql, true);
    match words.0.get(2) {
        Some(table) if words.starts("insert into") && !words.has_at(3, ".") && !schema.is_empty() => {
            format!("{}{}.{}", &sql[..table.start], quoted(schema), &sql[table.start..])
        }
        _ => sql.to_owned(),
    }
}

/// The entry's definition, preceded by a `SET search_path` so that its unqualified names resolve correctly.
pub(super) fn definition(entry: &Entry) -> String {
    if entry.schema.is_empty() || entry.definition.is_empty() {
        return entry.definition.clone();
    }
    let schema = quoted(&entry.schema);
    format!("SET search_path = {schema}, pg_catalog, public;\n{}", entry.definition)
}
