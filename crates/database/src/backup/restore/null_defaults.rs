//! Removes the column defaults that `pg_dump` invents.
//!
//! If a partition or a child table lacks a default that its parent has, `pg_dump` writes `DEFAULT NULL` to mean "no
//! default". PostgreSQL stores that clause as a real default if the column's type is a domain or has a modifier, such
//! as `timestamp(3)`. A null default that really exists in the source can be told apart, because it is dumped with a
//! cast, as in `DEFAULT NULL::numeric`.

use reeve_schema::lexer::{Lexer, Token};

use crate::backup::archive::Entry;

/// The SQL that creates the entry's object, without invented defaults.
pub(super) fn create_without(entry: &Entry) -> String {
    let sql = entry.create.as_str();
    match (entry.kind.as_str(), sql.trim_end().strip_suffix(" SET DEFAULT NULL;")) {
        ("DEFAULT", Some(alter_column)) => format!("{alter_column} DROP DEFAULT;"),
        // Keep `DEFAULT NULL` in `CREATE TABLE`, and drop the default afterwards. Without that clause, a child table
        // would inherit its parent's default.
        ("TABLE", _) if sql.contains(" DEFAULT NULL") => format!("{sql}{}", drops(sql).unwrap_or_default()),
        _ => sql.to_owned(),
    }
}

/// The statements that drop the invented defaults of a `CREATE TABLE` statement.
fn drops(create: &str) -> Option<String> {
    let tokens: Vec<Token<'_>> = Lexer::new(create).collect();
    let open = tokens.iter().position(|token| token.is("("))?;
    let keyword = tokens[..open].iter().find(|token| token.is("TABLE"))?;
    let table = create[keyword.end()..tokens[open].start].trim();
    let (mut statements, mut column, mut depth) = (String::new(), "", 0);
    for three in tokens[open..].windows(3) {
        let (token, next) = (&three[0], &three[1]);
        match token.text {
            "(" | "[" => depth += 1,
            ")" | "]" => depth -= 1,
            _ => {}
        }
        match (depth, token.text) {
            (0, _) => break,
            (1, "(" | ",") => column = next.text,
            (1, "DEFAULT") if next.is("NULL") && !three[2].is("::") => {
                statements += &format!("\nALTER TABLE ONLY {table} ALTER COLUMN {column} DROP DEFAULT;");
            }
            _ => {}
        }
    }
    Some(statements)
}
