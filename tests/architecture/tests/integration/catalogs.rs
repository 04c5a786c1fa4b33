//! Checks that only one source file edits PostgreSQL's catalogs, and that no other file creates objects in
//! `pg_catalog`.

use crate::workspace::files;

const ALLOWED: &str = "crates/host/src/catalog_edits.rs";
/// The words that precede a table's name in a statement that writes to the table.
const WRITES: [&str; 6] = ["update", "update only", "delete from", "insert into", "merge into", "truncate"];
/// The keywords that precede an object's name in a statement that creates the object, as in `CREATE FUNCTION f`. A
/// keyword is ignored if it follows a word in [`USES`], as in `DROP FUNCTION f`.
const KINDS: [&str; 12] = [
    "function",
    "procedure",
    "aggregate",
    "operator",
    "table",
    "view",
    "sequence",
    "type",
    "domain",
    "collation",
    "configuration",
    "not exists",
];
const USES: [&str; 6] = ["execute", "alter", "drop", "add", "on", "lock"];

/// Finds the catalog edits in Rust or SQL source. Comments and unit tests are ignored.
fn edits(text: &str) -> Vec<String> {
    let code = text.split("\nmod tests {").next().unwrap_or_default();
    let lines =
        code.lines().filter(|line| !["//", "--"].iter().any(|start| line.trim_start().starts_with(start)));
    let code = lines
        .collect::<Vec<_>>()
        .join(" ")
        .to_lowercase()
        .replace('"', "")
        // `OPERATOR(pg_catalog.=)` only uses an operator, so it must not be taken for `CREATE OPERATOR`.
        .replace("operator(pg_catalog.", "(");
    let words: Vec<&str> = code
        .split(|c: char| !(c.is_alphanumeric() || c == '_' || c == '.'))
        .filter(|word| !word.is_empty())
        .collect();
    let mut found = Vec::new();
    for (at, word) in words.iter().enumerate() {
        let before = format!(" {}", words[at.saturating_sub(4)..at].join(" "));
        let follows = |phrase: &str| before.ends_with(&format!(" {phrase}"));
        let creates =
            |kind: &&str| follows(kind) && !USES.iter().any(|verb| follows(&format!("{verb} {kind}")));
        let table = word.trim_start_matches("pg_catalog.");
        let is_catalog = table.starts_with("pg_") && table != "pg_catalog" && !table.contains('.');
        if (is_catalog && WRITES.into_iter().any(follows))
            || (word.starts_with("pg_catalog.") && KINDS.iter().any(creates))
            || (*word == "pg_catalog" && follows("set schema"))
            || (*word == "allow_system_table_mods" && words.get(at + 1) != Some(&"off"))
        {
            found.push(format!("{} {word}", before.trim_start()));
        }
    }
    found
}

#[test]
fn only_one_file_edits_postgresqls_catalogs() {
    let mut sources = files("crates", &["rs", "sql"]);
    sources.retain(|(path, _)| path.contains("/src/") && !path.contains("/tests"));
    sources.retain(|(_, text)| !edits(text).is_empty());
    let paths: Vec<&str> = sources.iter().map(|(path, _)| path.as_str()).collect();
    let found: Vec<_> = sources.iter().map(|(_, text)| edits(text)).collect();
    assert_eq!(paths, [ALLOWED], "{found:?}");
}

#[test]
fn edits_of_catalogs_are_recognized() {
    for (sql, is_edit) in [
        ("UPDATE pg_trigger SET tgisinternal = true", true),
        ("\"delete \\\n    from pg_catalog.pg_depend\"", true),
        ("INSERT INTO \"pg_class\" VALUES (1)", true),
        ("SET LOCAL allow_system_table_mods = on", true),
        ("CREATE OR REPLACE FUNCTION pg_catalog.f()", true),
        ("CREATE TABLE IF NOT EXISTS pg_catalog.t ()", true),
        ("ALTER FUNCTION f() SET SCHEMA pg_catalog", true),
        ("(\"allow_system_table_mods\", \"off\")", false),
        ("DROP FUNCTION IF EXISTS pg_catalog.f()", false),
        ("ALTER FUNCTION pg_catalog.f() SET SCHEMA other", false),
        ("INSERT INTO pg_temp.t SELECT FROM pg_class", false),
        ("-- UPDATE pg_proc", false),
    ] {
        assert_eq!(!edits(sql).is_empty(), is_edit, "{sql}");
    }
}
